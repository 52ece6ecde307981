//! A slow subscriber that repeatedly stops reading for seconds.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::receiver::Receiver;
use super::subscriber::subscribe;
use super::{Identity, Phase, World};
use crate::client::connection::Link;
use crate::history::{Client, Node, What};

/// The settings of one slow subscriber.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Laggard {
    pub(crate) client: Client,
    pub(crate) node: Node,
    /// Range of the durations of reading and stalling.
    pub(crate) stay_ms: [u64; 2],
}

impl Laggard {
    pub(crate) async fn run(self, world: World) {
        let identity = Identity::new(self.client, true);
        let mut chance = world.chance(self.client);
        while world.phase() != Phase::Over {
            let Some((mut link, connection, _)) = identity.connect(&world, self.node).await else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                continue;
            };
            let client = self.client;
            let receiver = Receiver::new(&world, client, connection);
            let mut outcome = subscribe(&mut link, &receiver, 1, "t/#", 1).await.map(|_| ());
            if outcome.is_ok() {
                world.history.note(What::Lagging { client, connection });
            }
            while outcome.is_ok() && world.phase() != Phase::Over {
                if world.phase() == Phase::Work {
                    let lag = Duration::from_millis(chance.within(self.stay_ms));
                    tokio::select! {
                        () = tokio::time::sleep(lag) => {}
                        () = world.until(Phase::Drain) => {}
                    }
                }
                let reads_until = Instant::now() + Duration::from_millis(chance.within(self.stay_ms));
                outcome = read(&mut link, &receiver, reads_until).await;
            }
            let reason = outcome.err().flatten();
            let by_client = outcome.is_ok();
            world.history.note(What::Closed { client, connection, reason, by_client });
            link.disconnect().await;
        }
    }
}

/// Receives packets until `until` or the end of the run.
async fn read(link: &mut Link, receiver: &Receiver, until: Instant) -> Result<(), Option<u8>> {
    loop {
        let next = tokio::select! {
            next = timeout_at(until, link.next()) => next,
            () = receiver.world.until(Phase::Over) => return Ok(()),
        };
        let Ok(packet) = next else { return Ok(()) };
        receiver.on_packet(link, packet.map_err(|_| None)?).await?;
    }
}

//! A client of another user that repeatedly connects with the regular clients' identifiers.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Identity, Phase, World};
use crate::broker::STRANGER;
use crate::chance::Chance;
use crate::client::codec::{Connect, Packet};
use crate::client::connection::{Link, Refusal};
use crate::history::{Client, Node, What};
use crate::net;

/// The time that a stranger stays connected after being let in.
const STAY: Duration = Duration::from_millis(50);

/// One stranger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stranger {
    pub(crate) number: u16,
    /// The stranger uses the identifiers of the clients below this number.
    pub(crate) names: Client,
}

impl Stranger {
    pub(crate) async fn run(self, world: World) {
        let mut chance = Chance::new(world.seed, &format!("stranger {}", self.number));
        while world.phase() < Phase::Drain {
            world.pause(Duration::from_millis(chance.within([20, 200]))).await;
            let client = chance.below(usize::from(self.names)) as Client;
            let node = chance.below(usize::from(world.nodes)) as Node;
            let own = Identity::new(client, chance.below(2) == 0).request(&world, None);
            // A session started by the stranger ends with the connection, except in MQTT 3.1.1.
            let connect = Connect { user: Some(STRANGER), expiry_s: 0, ..own };
            let asked = world.history.now();
            let opened = Link::open(net::mqtt(node), &connect, Duration::from_secs(4)).await;
            let (reason, present, came, closed) = match opened {
                Ok((mut link, present)) => {
                    let (came, closed) = stay(&mut link).await;
                    link.disconnect().await;
                    (0, present, came, closed)
                }
                Err(Refusal::Reason(reason)) => (reason, false, 0, true),
                Err(Refusal::Failed(_)) => continue,
            };
            world.history.note(What::Trespass { client, node, asked, reason, present, came, closed });
        }
    }
}

/// The messages that come within [`STAY`], and whether the connection ends within it.
async fn stay(link: &mut Link) -> (u32, bool) {
    let (until, mut came) = (Instant::now() + STAY, 0);
    while let Ok(read) = timeout_at(until, link.next()).await {
        let Ok(packet) = read else { return (came, true) };
        came += u32::from(matches!(packet, Packet::Publish(_)));
    }
    (came, false)
}

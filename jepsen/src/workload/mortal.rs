//! A client with a Will that ends each connection either with or without DISCONNECT.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Identity, Phase, World};
use crate::client::codec::{self, Will};
use crate::client::payload;
use crate::history::{Client, Message, Node, What};

/// The settings of one client with a Will.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mortal {
    pub(crate) client: Client,
    pub(crate) node: Node,
    /// Range of the duration of each connection.
    pub(crate) stay_ms: [u64; 2],
}

impl Mortal {
    pub(crate) async fn run(self, world: World) {
        let identity = Identity::new(self.client, true);
        let mut chance = world.chance(self.client);
        let mut count = 0;
        while world.phase() == Phase::Work {
            count += 1;
            let message = Message::new(self.client, count);
            let topic = format!("w/{}", self.client);
            let payload = payload::make(world.run, message, 64);
            let will = Will { topic, payload, qos: 1, retain: false };
            let Some((mut link, connection, _)) =
                identity.connect_with(&world, self.node, Some((will, message))).await
            else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                continue;
            };
            let stay = Duration::from_millis(chance.within(self.stay_ms));
            let reading = async { while link.next().await.is_ok() {} };
            let is_broken = tokio::select! {
                () = reading => true,
                () = sleep(stay) => false,
                // Close now, so that the Will arrives before the subscribers leave.
                () = world.until(Phase::Drain) => false,
            };
            let client = self.client;
            let politely = !is_broken && chance.happens(0.3);
            if !is_broken {
                world.history.note(What::Leaves { connection, politely });
            }
            if politely {
                // Wait for the node to close, which proves that it has read the DISCONNECT.
                let goodbye = async {
                    link.send(&codec::DISCONNECT).await?;
                    while link.next().await.is_ok() {}
                    std::io::Result::Ok(())
                };
                let _ = timeout(Duration::from_secs(2), goodbye).await;
            }
            drop(link);
            world.history.note(What::Closed { client, connection, reason: None, by_client: !is_broken });
            world.pause(Duration::from_millis(chance.within([5, 100]))).await;
        }
    }
}

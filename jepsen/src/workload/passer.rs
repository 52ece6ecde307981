//! A client that connects, subscribes and disconnects in a loop.

use std::time::Duration;

use super::receiver::Receiver;
use super::subscriber::subscribe;
use super::{Identity, Phase, World};
use crate::history::{Client, Node, What};

/// The settings of one short-lived client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passer {
    pub(crate) client: Client,
    pub(crate) node: Node,
}

impl Passer {
    pub(crate) async fn run(self, world: World) {
        let identity = Identity::new(self.client, true);
        let mut chance = world.chance(self.client);
        let filter = format!("s/{}", self.client);
        while world.phase() == Phase::Work {
            let Some((mut link, connection, _)) = identity.connect(&world, self.node).await else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                continue;
            };
            let client = self.client;
            let receiver = Receiver::new(&world, client, connection);
            let outcome = subscribe(&mut link, &receiver, 1, &filter, 1).await;
            let (by_client, reason) = (outcome.is_ok(), outcome.err().flatten());
            world.history.note(What::Closed { client, connection, reason, by_client });
            // Half of the connections end with DISCONNECT.
            if chance.happens(0.5) {
                link.disconnect().await;
            }
        }
    }
}

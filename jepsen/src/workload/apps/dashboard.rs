//! A subscriber without a Will that stays at its node, and subscribes again whenever it is closed.

use super::line::{Line, Lost};
use super::{DASHBOARD_FILTER, pause_before_reconnect};
use crate::history::Node;
use crate::workload::{Identity, World};

pub(super) struct Dashboard {
    pub(super) identity: Identity,
    pub(super) node: Node,
    pub(super) qos: u8,
}

impl Dashboard {
    pub(super) async fn run(self, world: World) {
        let mut chance = world.chance(self.identity.client);
        loop {
            let mut line = Line::open(&world, &self.identity, self.node, &mut chance).await;
            let outcome = self.watch(&mut line).await;
            line.close(outcome);
            pause_before_reconnect(&mut chance).await;
        }
    }

    async fn watch(&self, line: &mut Line) -> Result<(), Lost> {
        loop {
            line.next_message(DASHBOARD_FILTER, self.qos).await?;
        }
    }
}

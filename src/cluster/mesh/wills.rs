//! Drives the Wills that nodes hold for each other: frames to links, publications to the broker.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Instant;

use tracing::info;

use super::Mesh;
use crate::cluster::frame::WillFrame;
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::cluster::wills::{Action, WillReplica, Wills};
use crate::metrics::ReasonLabel;
use crate::net::clock::now;
use crate::session::ClientId;

impl Mesh {
    pub(in crate::cluster) fn on_will_frame(&self, from: NodeId, frame: WillFrame) {
        self.bequest(|wills, out| wills.on_frame(now(), from, frame, out));
    }

    pub(in crate::cluster) fn bequeath(&self, client: &ClientId, bequest: Option<WillReplica>) {
        self.bequest(|wills, out| wills.bequeath(client, bequest, out));
    }

    pub(in crate::cluster) fn note_connected(&self, client: &ClientId, epoch: Stamp) {
        self.bequest(|wills, _| wills.on_claim(now(), client, epoch, self.me()));
        self.move_sessions(|takeover, out| takeover.on_connected(now(), client, epoch, out));
    }

    /// A peer is down.
    pub(super) fn on_wills_down(&self, peer: NodeId) {
        let since = self.last_sign(peer);
        self.bequest(|wills, _| wills.on_down(now(), peer, since));
    }

    fn last_sign(&self, peer: NodeId) -> Instant {
        self.with_peers(|peers| peers.get(peer).map(|peer| peer.last_sign)).unwrap_or_else(now)
    }

    /// Does what is due.
    pub(super) fn keep_wills(&self) {
        let is_idle = self.wills.lock().is_idle();
        if !is_idle {
            let live: BTreeSet<NodeId> = self.with_peers(|peers| peers.present().collect());
            self.bequest(|wills, out| wills.on_timeout(now(), |node| live.contains(&node), out));
        }
        let (held, bytes) = self.wills.lock().held();
        self.metrics.held_wills.set(i64::try_from(held).unwrap_or(i64::MAX));
        self.metrics.held_will_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub(in crate::cluster) fn bequest(&self, act: impl FnOnce(&mut Wills, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        {
            let mut wills = self.wills.lock();
            act(&mut wills, &mut actions);
            // With the lock held: whoever claims the client's session from now on is let in after the Will.
            for action in &actions {
                if let Action::Publish { client, .. } = action {
                    self.begin_parting(client);
                }
            }
        }
        for action in actions {
            self.perform_of_wills(action);
        }
    }

    fn perform_of_wills(&self, action: Action) {
        match action {
            Action::Send { to, frame } => self.send_for_sure(to, frame),
            Action::Place { to, clients, sweep } => {
                let Some(link) = self.known_link(to) else { return };
                let this = Weak::clone(&self.this);
                // Each when its turn comes: what is revoked meanwhile is not entrusted after that.
                let wills = clients.into_iter().filter_map(move |client| {
                    let mesh = this.upgrade()?;
                    let bequest =
                        mesh.with_sessions(|sessions| sessions.will_replica(now(), &client)).flatten()?;
                    mesh.wills.lock().entrust(to, &client, bequest)
                });
                link.courier.send_list(wills.chain(sweep.map(|number| WillFrame::Sweep { number })));
                link.wake_control();
            }
            Action::Publish { client, bytes } => {
                info!(%client, "the Will of a client is published whose node is gone");
                // The registrars send whoever looks for the client here, until all peers have received the Will.
                let epoch = self.stamp();
                self.note_session(&client, epoch);
                self.with_sessions(|sessions| sessions.publish_held_will(now(), &client, &bytes));
                self.forget_session(&client, epoch);
                self.end_parting(&client, 0);
            }
            Action::Disarm { client, epoch } => {
                self.with_sessions(|sessions| sessions.disarm_will(now(), &client, epoch));
            }
            Action::Note { owner, client, epoch } => {
                if let Some(keeper) = self.spool_store() {
                    keeper.note_spent_will(owner, &client, epoch);
                }
            }
            Action::Told { owner, client } => {
                if let Some(keeper) = self.spool_store() {
                    keeper.forget_spent_will(owner, &client);
                }
            }
            Action::Count(fate) => {
                let label = ReasonLabel { reason: fate.as_str() };
                self.metrics.held_will_fates.get_or_create(&label).inc();
            }
        }
    }
}

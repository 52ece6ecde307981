//! Turns a replica into sessions of this node, in slices, and sees to the Wills of their clients.

use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::session_log::{Replica, SessionCopy, WillCopy};
use flockmq_runtime::error;
use flockmq_runtime::net::clock::now;

use super::{Adopter, SESSIONS_PER_SLICE};
use crate::node_id::NodeId;
use crate::standby::StandbyHost;
use crate::standby::driver::replicas::{Provenance, SPILL_STEP_BYTES};
use crate::standby::driver::time_share::TimeShare;
use crate::wills::WillReplica;

/// The node whose replica is installed.
pub(super) struct Origin {
    pub(super) owner: NodeId,
    /// Its last sign of life.
    pub(super) heard_at: Instant,
    /// A node that has left has revoked the replicas of its pending Wills, so those stay with their sessions.
    pub(super) has_left: bool,
    pub(super) provenance: Provenance,
}

impl Adopter {
    /// Creates the sessions. Returns the ticket of their writes.
    pub(super) async fn install(&self, host: &dyn StandbyHost, mut replica: Replica, origin: Origin) -> u64 {
        let Origin { owner, heard_at, has_left, provenance } = origin;
        // The holders have the Wills of a node that has died, unless they have restarted like this node.
        let needs_wills = provenance != Provenance::Stream && !seeded_bugs::has(Bug::StoredWillsDropped);
        let mut wills: Vec<_> =
            replica.take_wills().filter(|_| needs_wills).map(will_without_session).collect();
        let mut ticket = 0;
        let mut share = TimeShare::new(&self.context.settings);
        while 0 < replica.sessions() {
            let now = now();
            let (mut sessions, is_large) = self.take_slice(now, &mut replica, owner, heard_at);
            let mut with_will = Vec::new();
            for session in sessions.iter_mut().filter(|session| !has_left && session.snapshot.will.is_some())
            {
                with_will.push(session.client.clone());
                // This node may be the only one that knows the Will, and may restart before the delay has passed. As a part
                // of the session, the Will is stored and replicated like those of this node's own clients.
                if needs_wills && has_delayed_will(session) {
                    continue;
                }
                wills.extend(needs_wills.then(|| due_will_of(now, session)).flatten());
                session.snapshot.will = None;
            }
            ticket = ticket.max(host.collect(now, owner, sessions));
            self.change(owner, |adoption| adoption.with_will.extend(with_will));
            if is_large {
                self.context.await_disk().await;
            }
            share.after_slice().await;
        }
        // Only now, because the sessions may have subscribed to these Wills.
        while !wills.is_empty() {
            self.wills.hold_stored(owner, wills.split_off(wills.len().saturating_sub(SESSIONS_PER_SLICE)));
            share.after_slice().await;
        }
        ticket
    }

    /// Takes the next sessions out. The flag says whether their messages are enough to keep the disk busy.
    fn take_slice(
        &self,
        now: Instant,
        replica: &mut Replica,
        owner: NodeId,
        heard_at: Instant,
    ) -> (Vec<SessionCopy>, bool) {
        let mut sessions = Vec::new();
        let mut bytes = 0;
        for session in std::iter::from_fn(|| replica.take_session(now, heard_at)).take(SESSIONS_PER_SLICE) {
            match session {
                Ok(session) => {
                    bytes += session.snapshot.message_bytes();
                    sessions.push(session);
                }
                Err(error) => {
                    error!(owner = self.context.name_of(owner), %error, "a session in a replica is lost");
                    self.context.count_rejected("mesh_log");
                }
            }
            if SPILL_STEP_BYTES <= bytes {
                return (sessions, true);
            }
        }
        (sessions, false)
    }
}

/// Whether the session has a Will that is not due yet. A Will is due after its delay, or at the end of its session.
fn has_delayed_will(session: &SessionCopy) -> bool {
    let has_ended = session.snapshot.ends_in.is_some_and(|ends_in| ends_in.is_zero());
    !has_ended && session.snapshot.will.as_ref().is_some_and(|(_, delay)| !delay.is_zero())
}

fn due_will_of(now: Instant, session: &SessionCopy) -> Option<(ClientId, WillReplica)> {
    let (will, _) = session.snapshot.will.as_ref()?;
    let bytes = Snapshot::encode_will(now, will);
    let replica = WillReplica { epoch: session.epoch.into(), wait: Duration::ZERO, is_away: false, bytes };
    Some((session.client.clone(), replica))
}

fn will_without_session(WillCopy { client, epoch, bytes }: WillCopy) -> (ClientId, WillReplica) {
    (client, WillReplica { epoch: epoch.into(), wait: Duration::ZERO, is_away: false, bytes: bytes.into() })
}

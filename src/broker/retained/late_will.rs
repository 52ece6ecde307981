//! Retained Wills that are published after a restart.

use std::time::Instant;

use flockmq_cluster::{Arrival, NodeId, Stamp};
use flockmq_mqtt::message::Publication;

use super::{Retained, Taken};

/// The outcome of retaining a recovered Will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LateWill {
    /// The client has since retained a message on another node, or a peer has published the Will.
    Void,
    /// The Will is retained with this stamp.
    Set(Stamp),
    /// Nothing is known of the topic: it is to be retained like any other message.
    New,
    /// The limits leave no room for it.
    Refused,
}

impl Retained {
    /// Retains the Will of a client that connected to this node at `epoch`. The timestamp is just above the
    /// topic's current one, so writes made since the crash that this node has not seen yet still win.
    pub(crate) fn set_late(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        me: NodeId,
        epoch: Stamp,
    ) -> LateWill {
        let known = {
            let store = self.read();
            let entry = store.messages.get(publication.topic.as_str());
            let is_own = entry.is_some_and(|it| it.message.publisher() == publication.publisher);
            store.stamp(&publication.topic.into()).map(|written| (written, is_own))
        };
        let newest = match known {
            Some((written, true)) if written.node != me && epoch < written => return LateWill::Void,
            Some((written, _)) => epoch.max(written),
            None => epoch,
        };
        let stamp = Stamp { time: newest.time + 1, node: me };
        match self.take(now, publication, stamp, Arrival::Live, false) {
            Taken::Changed => LateWill::Set(stamp),
            Taken::Unchanged if known.is_none() => LateWill::New,
            // A concurrent write to the topic won.
            Taken::Unchanged => LateWill::Void,
            Taken::Refused => LateWill::Refused,
        }
    }
}

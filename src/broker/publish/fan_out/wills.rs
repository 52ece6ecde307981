//! The fan-out of a Will in a cluster, where a second node may publish the same Will after a fault.

use std::slice;
use std::time::Instant;

use flockmq_cluster::{Stamp, WillId};
use flockmq_mqtt::message::{MessageId, Publication};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Copies;

use super::FanOut;
use crate::clients::Burst;
use crate::publish::SessionKinds;
use crate::subscriptions::Target;

impl FanOut {
    /// Delivers a Will to those of the subscribers that have not had it, and forwards it with its ID. Returns the number of
    /// copies for peers.
    #[cold]
    pub(super) fn send_will(
        &self,
        now: Instant,
        run: &mut [Copies<'_>],
        subscribers: &[Target],
        stamp: Option<Stamp>,
        will: WillId,
        burst: &mut Burst,
    ) -> usize {
        let Some((id, &publication)) = run.first().and_then(|first| Some((first.id()?, first.publication())))
        else {
            return 0;
        };
        let recipients = self.recipients_of_will(now, will, id, SessionKinds::ALL, subscribers);
        for target in subscribers.iter().filter(|target| recipients.include(&target.client)) {
            self.copy_run(now, slice::from_ref(target), run, burst);
        }
        let with_id = match (&self.context.cluster, publication.publisher) {
            (Some(cluster), Some(publisher)) => cluster.wills().publisher_with_id(publisher, will),
            _ => None,
        };
        let publisher = with_id.as_deref().or(publication.publisher);
        let for_peers = Copies::new(Publication { publisher, ..publication }, now, 0).named(Some(id));
        self.forward(&[for_peers], stamp, burst)
    }

    /// Returns those of the wanted subscribers that have not had this Will, and remembers them for a repetition.
    pub(super) fn recipients_of_will(
        &self,
        now: Instant,
        will: WillId,
        id: MessageId,
        wanted: SessionKinds,
        subscribers: &[Target],
    ) -> SessionKinds {
        if subscribers.is_empty() || seeded_bugs::has(Bug::WillRepeated) {
            return wanted;
        }
        let recipients = self.delivered_wills.lock().note(now, will, id, wanted);
        if recipients != wanted {
            self.context.counters.wills_deduplicated.inc();
        }
        recipients
    }

    /// Whether no subscriber will get this message of a Will.
    pub(crate) fn is_repeated_will(&self, will: WillId, id: MessageId) -> bool {
        self.delivered_wills.lock().is_repetition(will, id)
    }

    /// Forgets the Wills that were delivered long ago. Call periodically.
    pub(crate) fn expire_delivered_wills(&self, now: Instant) {
        self.delivered_wills.lock().expire(now);
    }
}

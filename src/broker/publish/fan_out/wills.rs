//! The fan-out of a Will in a cluster, where a second node may publish the same Will after a fault.

use std::slice;
use std::time::Instant;

use flockmq_cluster::{Stamp, WillId};
use flockmq_mqtt::message::{MessageId, Publication};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Copies;

use super::{FanOut, Labels};
use crate::capture::Publisher;
use crate::clients::Burst;
use crate::publish::SessionKinds;
use crate::subscriptions::Target;

/// Whether the store of retained messages has seen a Will.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Retention {
    /// The Will is retained like any other message, if it has the flag.
    Pending,
    /// The caller has offered it to the store, which has kept it with this stamp or refused it.
    Done(Option<Stamp>),
}

impl FanOut {
    /// Like [`FanOut::publish_now`], for a Will.
    pub(crate) fn publish_will(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        publisher: Publisher<'_>,
        will: Option<WillId>,
        retention: Retention,
        burst: &mut Burst,
    ) {
        let (id, publication) = self.accept(now, publication);
        let stamp = match retention {
            Retention::Done(stamp) => stamp,
            Retention::Pending if publication.retain => self.retain(now, &publication, publisher),
            Retention::Pending => None,
        };
        self.send_accepted(now, id, &publication, publisher, Labels { stamp, will }, burst);
    }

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
        self.will_messages.note(id, will);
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

    /// Treats a Will as delivered.
    pub(crate) fn cancel_will(&self, now: Instant, will: WillId) {
        self.delivered_wills.lock().cancel(now, will);
    }

    /// Forgets the Wills that were delivered long ago. Call periodically.
    pub(crate) fn expire_delivered_wills(&self, now: Instant) {
        let Some(cluster) = &self.context.cluster else { return };
        if !self.delivered_wills.lock().is_empty() {
            // A member that is cut off may have the same Wills in its spool, however long the partition lasts.
            let may_be_spooled = cluster.membership().misses_member(now);
            self.delivered_wills.lock().expire(now, may_be_spooled);
        }
    }
}

//! The things that can happen to a message, and a buffer of them that needs no lock.

use smallvec::SmallVec;

use super::tag::{TAG_BITS, Tag};

macro_rules! steps {
    ($($variant:ident, $name:literal, $text:literal;)*) => {
        /// One thing that happened to a message or to a copy. The name of a drop is its `reason` in the metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Step {
            $(#[doc = $text] $variant,)*
        }

        const STEPS: &[(Step, &str, &str)] = &[$((Step::$variant, $name, $text),)*];
    };
}

steps! {
    Accepted, "accepted", "accepted from its publisher";
    Received, "received", "received from another node";
    Delayed, "delayed", "stored until its delay has passed";
    Forwarded, "forwarded", "written to the link to another node";
    Spooled, "spooled", "spooled until another node has stored it";
    Stored, "stored", "stored by the other node";
    Adopted, "adopted", "given to the new owner of the other node's sessions";
    Queued, "queued", "queued in the session";
    Arrived, "arrived", "arrived with the session, from another node or from disk";
    Sent, "sent", "sent, awaiting acknowledgement";
    SentAgain, "sent_again", "resent after a reconnect";
    SentAtMostOnce, "sent_at_most_once", "handed to the connection at QoS 0";
    Acknowledged, "acknowledged", "acknowledged by the client";
    Rejected, "rejected", "received, and acknowledged with an error code";
    Moved, "moved", "moved to another node";
    Returned, "returned", "passed on to another member of the shared subscription";
    QueueFull, "queue_full", "the session's queue was full";
    OutboxFull, "outbox_full", "the client read too slowly for QoS 0";
    PacketTooLarge, "packet_too_large", "larger than its receiver accepts";
    Expired, "expired", "its Message Expiry Interval had passed";
    SessionEnded, "session_ended", "the session had ended";
    Doubled, "doubled", "a duplicate of a message in another session of the client";
    Offline, "offline", "the client was offline, and QoS 0 is not queued";
    LinkFull, "link_full", "the link to the other node was full";
    PeerMalformed, "peer_malformed", "malformed when it arrived from the other node";
    RetainedFull, "retained_full", "a limit on retained messages was reached";
    PeerDown, "peer_down", "the other node was declared down";
    RewriteRefused, "rewrite_refused", "a rewrite rule produced an invalid topic";
    TopicRefused, "topic_refused", "clients may not publish to this topic";
    NotAuthorized, "not_authorized", "the ACL denies it";
    DelayedFull, "delayed_full", "a limit on delayed messages was reached";
    NodeStopped, "node_stopped", "the node stopped";
    StorageFailing, "storage_failing", "the data directory was not writable";
    Unreadable, "unreadable", "it could not be read from the disk";
    SpoolFull, "spool_full", "the spool for the other node was full";
    SpoolTooOld, "spool_too_old", "it had waited too long for the other node";
    PeerForgotten, "peer_forgotten", "the other node was forgotten";
    OutOfDate, "out_of_date", "it came from an outdated data directory";
    AuthUnavailable, "auth_unavailable", "the publisher's auth source did not respond";
    BridgeRejected, "bridge_rejected", "the bridge's target or template rejected it";
    BridgeLoop, "bridge_loop", "it had already passed through the same bridge";
    BridgeCondition, "bridge_condition", "the bridge's `when` condition cannot be evaluated for it";
}

impl Step {
    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        STEPS[self as usize].1
    }

    /// A phrase for people.
    #[must_use]
    pub fn text(self) -> &'static str {
        STEPS[self as usize].2
    }

    /// Whether the step ends a copy without delivering it.
    #[inline]
    #[must_use]
    pub fn is_drop(self) -> bool {
        Self::QueueFull <= self
    }

    /// The step of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        STEPS.iter().find(|(_, known, _)| *known == name).map(|(step, ..)| *step)
    }

    /// Reverses `step as u8`.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn numbered(number: u8) -> Option<Self> {
        STEPS.get(usize::from(number)).map(|(step, ..)| *step)
    }

    /// Packs the step of a message into one word.
    #[inline]
    fn pack(self, tag: Tag) -> u64 {
        (self as u64) << TAG_BITS | tag.bits()
    }
}

// The black box keeps two flags in the byte of a step.
const _: () = assert!(STEPS.len() <= 64);

impl serde::Serialize for Step {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> serde::Deserialize<'de> for Step {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Self::named(&name).ok_or_else(|| serde::de::Error::custom(format!("unknown step {name:?}")))
    }
}

/// Capacity of a buffer that has outgrown its inline words: enough for a typical burst.
const BURST_STEPS: usize = 64;
/// Marks a word that stands for all tags after the previous word's, up to its own.
const THROUGH: u64 = 1 << 63;

/// The steps of one session or link that are not recorded yet. Its owner's driver empties it after every change.
/// One step that any number of consecutive messages share takes two words, and so needs no allocation.
#[derive(Debug, Default)]
pub struct Steps(SmallVec<[u64; 2]>);

impl Steps {
    /// Notes a step, unless the message is not recorded.
    #[inline]
    pub fn note(&mut self, tag: Tag, step: Step) {
        if tag.is_none() {
            return;
        }
        let word = step.pack(tag);
        match self.0.last_mut() {
            Some(last) if *last + 1 == word | THROUGH => *last += 1,
            Some(last) if *last + 1 == word => self.push(word | THROUGH),
            _ => self.push(word),
        }
    }

    /// Notes a step of `count` messages with consecutive tags, unless they are not recorded.
    #[inline]
    pub fn note_run(&mut self, first: Tag, count: usize, step: Step) {
        let Some(further) = (count as u64).checked_sub(1).filter(|_| !first.is_none()) else { return };
        self.note(first, step);
        let end = first.plus(further);
        match self.0.last_mut() {
            // The tags wrap around, or there is only one.
            _ if end <= first => (0..further).for_each(|number| self.note(first.plus(number + 1), step)),
            Some(last) if *last & THROUGH != 0 => *last += further,
            _ => self.push(step.pack(end) | THROUGH),
        }
    }

    /// Stays out of line, so that extending a run takes its caller only a few instructions.
    #[inline(never)]
    fn push(&mut self, word: u64) {
        if self.0.len() == self.0.inline_size() {
            self.0.reserve(BURST_STEPS - self.0.len());
        }
        self.0.push(word);
    }

    /// Whether nothing is noted.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The steps in order.
    pub fn iter(&self) -> impl Iterator<Item = (Step, Tag)> {
        self.runs().flat_map(|(step, first, count)| (0..count).map(move |number| (step, first.plus(number))))
    }

    /// The steps in order, each with the first of its consecutive tags and their number.
    #[doc(hidden)]
    #[inline]
    pub fn runs(&self) -> impl Iterator<Item = (Step, Tag, u64)> {
        let mut words = self.0.as_slice();
        std::iter::from_fn(move || {
            let first = *words.split_off_first()?;
            let is_run = words.first().is_some_and(|next| next & THROUGH != 0);
            let last = if is_run { words.split_off_first()? & !THROUGH } else { first };
            Some((Step::numbered((first >> TAG_BITS) as u8)?, Tag::from_bits(first), last - first + 1))
        })
    }
}

impl FromIterator<(Tag, Step)> for Steps {
    fn from_iter<I: IntoIterator<Item = (Tag, Step)>>(steps: I) -> Self {
        let mut all = Self::default();
        steps.into_iter().for_each(|(tag, step)| all.note(tag, step));
        all
    }
}

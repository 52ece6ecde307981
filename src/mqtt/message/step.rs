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
    Delayed, "delayed", "kept until its delay has passed";
    Forwarded, "forwarded", "put on the link to another node";
    Spooled, "spooled", "kept for another node until that node has stored it";
    Stored, "stored", "stored by the other node";
    Adopted, "adopted", "given to the node that adopted the sessions of the other node";
    Queued, "queued", "put into the queue of the session";
    Arrived, "arrived", "came with the session, from another node or from the disk";
    Sent, "sent", "sent, to be acknowledged";
    SentAgain, "sent_again", "sent again after a reconnect";
    SentAtMostOnce, "sent_at_most_once", "handed to the connection at QoS 0";
    Acknowledged, "acknowledged", "acknowledged by the client";
    Rejected, "rejected", "received, and answered with an error code";
    Moved, "moved", "moved to another node";
    Returned, "returned", "passed on to another member of the shared subscription";
    QueueFull, "queue_full", "the queue of the session was full";
    OutboxFull, "outbox_full", "the client read too slowly for QoS 0";
    PacketTooLarge, "packet_too_large", "larger than its receiver accepts";
    Expired, "expired", "its Message Expiry Interval had passed";
    SessionEnded, "session_ended", "the session had ended";
    Doubled, "doubled", "a duplicate of a copy in another session of the client";
    Offline, "offline", "the client was offline, and QoS 0 is not queued";
    LinkFull, "link_full", "the link to the other node was full";
    PeerMalformed, "peer_malformed", "malformed when it came from the other node";
    RetainedFull, "retained_full", "a limit of the retained messages was reached";
    PeerDown, "peer_down", "the other node was declared down";
    RewriteRefused, "rewrite_refused", "a rewrite rule made no valid topic";
    TopicRefused, "topic_refused", "clients may not publish to this topic";
    NotAuthorized, "not_authorized", "the access rules forbid it";
    DelayedFull, "delayed_full", "a limit of the delayed messages was reached";
    NodeStopped, "node_stopped", "the node stopped";
    StorageFailing, "storage_failing", "the data directory accepted no writes";
    Unreadable, "unreadable", "it could not be read from the disk";
    SpoolFull, "spool_full", "the spool for the other node was full";
    SpoolTooOld, "spool_too_old", "it had waited too long for the other node";
    PeerForgotten, "peer_forgotten", "the other node was forgotten";
    OutOfDate, "out_of_date", "it came from an outdated data directory";
    AuthUnavailable, "auth_unavailable", "the source of the publisher's permissions gave no answer";
    BridgeRejected, "bridge_rejected", "the target or a template of the bridge has rejected it";
    BridgeLoop, "bridge_loop", "it had passed the same bridge before";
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

    /// Packs the step of a message into one word.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn pack(self, tag: Tag) -> u64 {
        (self as u64) << TAG_BITS | tag.bits()
    }

    /// Reverses [`Step::pack`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn unpack(word: u64) -> Option<(Self, Tag)> {
        Some((STEPS.get((word >> TAG_BITS) as usize)?.0, Tag::from_bits(word)))
    }
}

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

/// The steps of one session or link that are not recorded yet. Its owner's driver empties it after every change.
#[derive(Debug, Default)]
pub struct Steps(SmallVec<[u64; 2]>);

impl Steps {
    /// Notes a step, unless the message is not recorded.
    #[inline]
    pub fn note(&mut self, tag: Tag, step: Step) {
        if tag.is_none() {
            return;
        }
        if self.0.len() == self.0.inline_size() {
            self.0.reserve(BURST_STEPS - self.0.len());
        }
        self.0.push(step.pack(tag));
    }

    /// Whether nothing is noted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The steps in order.
    pub fn iter(&self) -> impl Iterator<Item = (Step, Tag)> {
        self.0.iter().filter_map(|word| Step::unpack(*word))
    }

    /// The packed steps in order.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn words(&self) -> &[u64] {
        &self.0
    }
}

impl FromIterator<(Tag, Step)> for Steps {
    fn from_iter<I: IntoIterator<Item = (Tag, Step)>>(steps: I) -> Self {
        let mut all = Self::default();
        steps.into_iter().for_each(|(tag, step)| all.note(tag, step));
        all
    }
}

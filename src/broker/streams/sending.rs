//! Turns the records of a segment into deliveries, and advances the reader's cursor under the same lock.

use std::ops::Range;
use std::time::Instant;

use flockmq_mqtt::codec::{Qos, RetainHandling};
use flockmq_mqtt::message::{MessageId, Publication, Tag};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{Copies, Delivery, Subscription};
use flockmq_mqtt::topic::TopicFilter;

use super::segment::{Record, Segment};
use crate::clients::readers::{Reader, ReaderKind, ReaderName, digest};
use crate::clients::{ClientState, is_suspended, is_withheld};

/// The pending output at which a reader stops. A slow client therefore costs little, and live messages find room.
const OUTBOX_BYTES_MAX: usize = 32 << 10;
/// The number of unwanted messages after which a cursor is stored without a delivery.
const UNSTORED_MAX: u64 = 4_096;
/// The age, at the SUBSCRIBE, up to which a stored message may also come live.
const SEAM_US: u64 = 10_000_000;
/// The identifier of a User Property [MQTT5-3.3.2.3.7].
const USER_PROPERTY: u8 = 0x26;

/// The terms on which one reader gets records.
pub(super) struct Sending<'a> {
    name: &'a ReaderName,
    /// The reader's part in the ids of its QoS 2 copies, by which a merge of sessions finds duplicates. Only in a flock.
    origin: Option<u64>,
    /// The position at which the present run ends in the reader's outline.
    pub(super) end: u64,
    /// The positions in the present run whose messages the reader has had from another.
    pub(super) repeats: Vec<Range<u64>>,
    /// Whether the past ends at the time of the SUBSCRIBE, because the live messages since then are not known.
    pub(super) ends_by_time: bool,
    /// The topics that other readers of the subscription send.
    pub(super) others: Vec<TopicFilter>,
    /// The messages that were passed since the cursor was stored.
    unstored: u64,
}

/// The result of one turn.
pub(super) struct Sent {
    pub(super) messages: u64,
    pub(super) missed: u64,
    pub(super) stop: Stop,
}

/// The limit that has ended a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// The end of the segment, or of the past.
    End,
    Outbox,
    Window,
}

impl<'a> Sending<'a> {
    pub(super) fn new(name: &'a ReaderName, is_in_flock: bool) -> Self {
        let origin = is_in_flock.then(|| digest(name.key.filter.as_str().bytes()));
        Self {
            name,
            origin,
            end: u64::MAX,
            repeats: Vec::new(),
            ends_by_time: false,
            others: Vec::new(),
            unstored: 0,
        }
    }

    /// Takes records off a segment while the client has room. Returns `None` if the reader has ended.
    pub(super) fn send(
        &mut self,
        state: &mut ClientState,
        segment: &mut Segment,
        age_max_us: u64,
        (now, now_us): (Instant, u64),
    ) -> Option<Sent> {
        let ClientState { replays: Some(replays), session, outbox, rights, .. } = state else { return None };
        let Subscription { options, id, .. } = session.subscription(&self.name.subscription)?;
        let ((reader, deferred), from) = (replays.readers.with_deferred(&self.name.key)?, segment.extent);
        let (began_us, is_past) = (reader.cursor.began_us, self.name.kind != ReaderKind::Follow);
        let stands_for_retained = is_past && options.retain_handling != RetainHandling::DoNotSend;
        let mut sent = Sent {
            messages: 0,
            missed: reader.cursor.reach(if is_past { from.first.min(self.end) } else { from.first }),
            stop: Stop::End,
        };
        let mut properties = Vec::new();
        let unreadable = segment.consume(|position, record| {
            if self.end <= position {
                return false;
            }
            if self.repeats.iter().any(|it| it.contains(&position)) {
                return true;
            }
            let is_own = options.no_local && record.head.publisher == Some(session.client_id().as_str());
            let is_wanted = |it: &Publication<'_>| !is_own && self.selects(reader, record, it);
            let Some(mut publication) = record.publication(now, now_us).filter(is_wanted) else {
                return true;
            };
            if is_withheld(rights.as_deref(), publication.topic) {
                let must_wait = is_suspended(rights.as_deref(), publication.topic);
                sent.stop = if must_wait { Stop::Window } else { Stop::End };
                return !must_wait;
            }
            let tag = Tag::from_bits(record.head.tag);
            if reader.seam.has_come_live(tag) {
                // The live copy goes now, because the publisher's next message may be only in the stream.
                if let Some(live) =
                    deferred.iter().position(|it| it.tag == tag).and_then(|at| deferred.remove(at))
                {
                    live.send(now, session, outbox);
                } else if reader.goes_first && !session.promote(now, tag, outbox) {
                    sent.stop = Stop::Window;
                    return false;
                }
                if publication.retain && stands_for_retained {
                    reader.seam.on_retained(publication.topic.as_str(), publication.payload);
                }
                return true;
            }
            let ends_us = record.ends_us(age_max_us);
            if ends_us <= now_us {
                sent.missed += u64::from(began_us < ends_us);
                return true;
            }
            if OUTBOX_BYTES_MAX.min(session.outbox_bytes_max() / 2) < outbox.len() {
                sent.stop = Stop::Outbox;
                return false;
            }
            if self.name.kind != ReaderKind::OnSubscribe {
                record.properties.clone_into(&mut properties);
                push_number(&mut properties, "stream-time", record.head.unix_us);
                push_number(&mut properties, "stream-position", position);
                publication.properties = &properties;
            }
            let retain = publication.retain && (stands_for_retained || options.retain_as_published);
            let delivery = Delivery {
                qos_max: options.qos,
                retain,
                subscription_ids: id.as_slice(),
                share: None,
                receipt: None,
            };
            let origin = self.origin.filter(|_| publication.qos.min(options.qos) == Qos::ExactlyOnce);
            let node = origin.map(|it| u128::from(it) << 64 | u128::from(began_us));
            let copy_id = node.map(|node| MessageId { node, incarnation: from.run, seq: position });
            if !session.replay(&mut Copies::new(publication, now, 1).named(copy_id), &delivery, outbox) {
                sent.stop = Stop::Window;
                return false;
            }
            sent.messages += 1;
            if is_past && began_us < record.head.unix_us + SEAM_US {
                reader.seam.on_stored(tag);
            }
            if retain && stands_for_retained {
                reader.seam.on_retained(publication.topic.as_str(), publication.payload);
            }
            true
        });
        sent.missed += unreadable;
        reader.cursor.advance(from.run, segment.extent.first);
        self.unstored += segment.extent.first - from.first;
        let must_store = 0 < sent.messages + sent.missed || UNSTORED_MAX < self.unstored;
        if must_store && !seeded_bugs::has(Bug::StreamPositionStale) {
            replays.readers.touch(&self.name.key);
            self.unstored = 0;
        }
        Some(sent)
    }

    /// Whether a record matches the subscription, and is for this reader to send.
    fn selects(&self, reader: &Reader, Record { head, .. }: &Record<'_>, message: &Publication<'_>) -> bool {
        self.name.topics.matches(message.topic)
            && !self.others.iter().any(|it| it.matches(message.topic))
            && (!self.ends_by_time || head.unix_us < reader.cursor.began_us)
    }
}

/// Appends a User Property with a short name and a decimal value.
fn push_number(properties: &mut Vec<u8>, name: &str, mut number: u64) {
    let mut digits = [0; 20];
    let digits = &mut digits[..=number.checked_ilog10().unwrap_or(0) as usize];
    for digit in digits.iter_mut().rev() {
        (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
    }
    properties.push(USER_PROPERTY);
    for text in [name.as_bytes(), digits] {
        properties.extend_from_slice(&(text.len() as u16).to_be_bytes());
        properties.extend_from_slice(text);
    }
}

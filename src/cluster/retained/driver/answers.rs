//! Answers a peer's questions for retained messages, as far as its link has room.

use std::sync::Arc;

use flockmq_mqtt::message::{Body, Qos, Reading, StoredMessage, Wanted};
use flockmq_runtime::net::clock::now;

use super::RetainedDriver;
use super::link::RetainedLink;
use crate::forwarding::queue::Claim;
use crate::frame::FrameError;
use crate::frame::publish::Publish;
use crate::link::Link;
use crate::retained::frame::{Retain, encode_retain_done};
use crate::retained::{Answer, Missing, RetainedStore};

/// Bytes of an answer that are encoded before the link writes.
const ANSWER_TURN_BYTES: usize = 64 * 1_024;

/// The cost of one scan step, expressed in encoded bytes.
const LOOK_COST: usize = ANSWER_TURN_BYTES / 4;

impl RetainedDriver {
    /// Begins to send an answer, in place of the one that is under way.
    pub(crate) fn start_answer(&self, link: &Link, answer: Answer) {
        link.state::<RetainedLink>().start_answer(answer);
        link.queue.wake();
    }

    /// Whether all of the answer to the peer's last question for repair is in its queue.
    pub(crate) fn has_answered(&self, link: &Link) -> bool {
        link.state::<RetainedLink>().with_answer(|answer| answer.is_none())
    }

    /// Queues more of the answer to a peer's repair request, if the link has room. If it returns true, send
    /// and call again.
    pub(super) fn answer_retained(&self, link: &Link) -> bool {
        let Some(store) = self.store() else { return false };
        link.state::<RetainedLink>().with_answer(|answer| {
            let mut frame = Vec::new();
            let mut work = 0;
            while let Some(current) = answer {
                let next = current.first().and_then(|(_, message)| message.as_ref());
                let next_bytes = next.map_or(0, StoredMessage::bytes);
                if ANSWER_TURN_BYTES <= work || !has_room(link, next_bytes) {
                    current.pause();
                    break;
                }
                frame.clear();
                let body = current.first_body(|wanted| read(store, link, wanted));
                if matches!(body, Some(Body::Awaited)) {
                    break;
                }
                if let Some((missing, _)) = current.first() {
                    self.encode_found(current, missing, body, &mut frame);
                } else if is_over(store, current) {
                    encode_retain_done(current.id(), &mut frame);
                    if link.queue.push_uncounted(&frame, Claim::Answers).is_err() {
                        break; // Publishes have filled the buffer: again after the next acknowledgement.
                    }
                    *answer = None;
                    return true;
                } else {
                    work += LOOK_COST;
                    continue;
                }
                if !frame.is_empty() && link.queue.push_uncounted(&frame, Claim::Answers).is_err() {
                    break;
                }
                work += frame.len();
                current.pop();
            }
            0 < work
        })
    }

    /// Encodes one entry of an answer; leaves `frame` empty when there is nothing to send any longer.
    fn encode_found(&self, answer: &Answer, missing: &Missing, body: Option<Body>, frame: &mut Vec<u8>) {
        let publish = match &body {
            Some(Body::Here(message)) => Publish::new(0, &message.publication(), now),
            // The message was replaced meanwhile or is lost.
            Some(Body::Awaited | Body::Lost) => return,
            None => Ok(Publish {
                seq: 0,
                qos: Qos::AtMostOnce,
                retain: true,
                expiry: None,
                publisher: None,
                topic: missing.topic.as_ref(),
                properties: &[],
                payload: &[],
            }),
        };
        // An expired message is not sent; each node records the expiry itself.
        let Ok(publish) = publish else { return };
        let retain = Retain { stamp: missing.stamp, ask: Some(answer.id()), publish };
        if retain.encode(frame).is_err() {
            frame.clear();
        }
    }

    /// Queues more of the answers to a peer's fetches, if the link has room. If it returns true, send and
    /// call again.
    pub(super) fn answer_fetches(&self, link: &Link) -> bool {
        let Some(store) = self.store() else { return false };
        link.state::<RetainedLink>().with_fetch_answers(|answers| {
            let mut frame = Vec::new();
            let mut work = 0;
            while let Some(answer) = answers.front_mut() {
                if ANSWER_TURN_BYTES <= work || !has_room(link, 0) {
                    answer.pause();
                    break;
                }
                frame.clear();
                let Some((body, stamp)) = answer.first(|wanted| read(store, link, wanted)) else {
                    work += LOOK_COST;
                    if answer.look(store) {
                        continue;
                    }
                    encode_retain_done(answer.id(), &mut frame);
                    if link.queue.push_uncounted(&frame, Claim::Answers).is_err() {
                        break; // Publishes have filled the buffer: again after the next acknowledgement.
                    }
                    answers.pop_front();
                    continue;
                };
                let can_go = match &body {
                    Body::Awaited => false,
                    Body::Here(message) => has_room(link, message.bytes()),
                    Body::Lost => true,
                };
                if !can_go {
                    break;
                }
                // Skip a message that has expired meanwhile.
                if let Body::Here(message) = &body
                    && let Ok(publish) = Publish::new(0, &message.publication(), now)
                {
                    let retain = Retain { stamp, ask: Some(answer.id()), publish };
                    // If encoding fails, the frame stays empty and is skipped.
                    let _: Result<(), FrameError> = retain.encode(&mut frame);
                }
                if !frame.is_empty() && link.queue.push_uncounted(&frame, Claim::Answers).is_err() {
                    break;
                }
                work += frame.len();
                answer.pop();
            }
            0 < work
        })
    }
}

/// Starts a disk read of retained messages, and wakes the link's writer when it completes.
fn read(store: &dyn RetainedStore, link: &Link, wanted: Vec<Wanted>) -> Arc<Reading> {
    let bell = link.queue.bell();
    store.read_messages(wanted, Box::new(move || bell.notify_one()))
}

/// Whether the link has room for this many answer bytes. Checked first, to avoid useless encoding.
fn has_room(link: &Link, bytes: usize) -> bool {
    link.queue.read(|queue| queue.has_room(bytes, Claim::Answers))
}

/// Looks for more of the answer; true when there is no more.
fn is_over(store: &dyn RetainedStore, answer: &mut Answer) -> bool {
    let mut goes_on = false;
    store.look_at(&mut |replica, lookup| goes_on = answer.look(replica, lookup));
    !goes_on
}

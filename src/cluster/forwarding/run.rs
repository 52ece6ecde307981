//! Runs: consecutive messages that differ only in their payloads. Both ends of a link look up, lock and check once for
//! a run. On the wire each message is an ordinary frame. Sans-io.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{MessageId, Publication};
use smallvec::SmallVec;

use super::frame::{Entrust, POSITION_LEN, encode_position};
use crate::frame::publish::Publish;
use crate::frame::{DATA_FRAME_LEN_MAX, HEADER_LEN, LENGTH_LEN, peek};

/// The most messages in a received run, which bounds the time for which a subscriber is locked.
const RUN_LEN_MAX: usize = 128;

/// The payloads of a received run.
pub(crate) type Payloads<'a> = SmallVec<[&'a [u8]; RUN_LEN_MAX]>;

/// Messages with consecutive ids and tags that differ only in their payloads.
#[derive(Clone, Copy)]
pub struct PublishRun<'a> {
    /// The id of the first message.
    pub first: MessageId,
    /// The first message.
    pub publication: &'a Publication<'a>,
    /// The payloads of all messages, that of the first included.
    pub payloads: &'a [&'a [u8]],
}

impl<'a> PublishRun<'a> {
    /// A run of one message.
    #[inline]
    #[must_use]
    pub fn single(first: MessageId, publication: &'a Publication<'a>) -> Self {
        Self { first, publication, payloads: std::slice::from_ref(&publication.payload) }
    }

    /// The messages in their order.
    #[inline]
    pub fn messages(self) -> impl ExactSizeIterator<Item = (MessageId, Publication<'a>)> {
        (0..self.payloads.len()).map(move |index| self.message(index))
    }

    #[inline]
    pub(crate) fn message(&self, index: usize) -> (MessageId, Publication<'a>) {
        let (first_tag, steps) = (self.publication.tag, index as u64);
        let tag = if first_tag.is_none() { first_tag } else { first_tag.plus(steps) };
        (
            MessageId { seq: self.first.seq.wrapping_add(steps), ..self.first },
            Publication { payload: self.payloads[index], tag, ..*self.publication },
        )
    }
}

/// Collects the run that begins with `frame`, which decodes to `first`, and continues in `rest`. `position` is given for
/// an ENTRUST frame. Returns the bytes used of `rest`.
///
/// A further frame needs no parsing, since all but its numbers and its payload equals bytes that were checked. Any
/// other frame ends the run, and is left to the decoder.
pub(crate) fn read_run<'a>(
    frame: &[u8],
    first: &Publish<'a>,
    mut position: Option<LogPosition>,
    rest: &'a [u8],
    payloads: &mut Payloads<'a>,
) -> usize {
    let head = &frame[..frame.len() - first.payload.len()];
    let flags_at = HEADER_LEN + position.map_or(0, |_| Entrust::HEAD_LEN);
    let (seq_at, texts_at) = (flags_at + 1, flags_at + 1 + size_of::<u64>());
    let (mut seq, mut used) = (first.seq, 0);
    let mut next_payload = || {
        let len = peek(&rest[used..], DATA_FRAME_LEN_MAX).ok()??;
        let (next, payload) = rest[used..].get(..len)?.split_at_checked(head.len())?;
        seq = seq.checked_add(1)?;
        let mut follows = next[LENGTH_LEN..HEADER_LEN] == head[LENGTH_LEN..HEADER_LEN]
            && next[flags_at] == head[flags_at]
            && next[seq_at..texts_at] == seq.to_be_bytes()
            && next[texts_at..] == head[texts_at..];
        if let Some(position) = &mut position {
            const BEFORE_AT: usize = HEADER_LEN + POSITION_LEN;
            const AUDIENCE_AT: usize = BEFORE_AT + POSITION_LEN;
            follows &= next[BEFORE_AT..AUDIENCE_AT] == encode_position(*position);
            position.seq = position.seq.checked_add(1)?;
            follows &= next[HEADER_LEN..BEFORE_AT] == encode_position(*position)
                && next[AUDIENCE_AT..flags_at] == head[AUDIENCE_AT..flags_at];
        }
        follows.then(|| {
            used += len;
            payload
        })
    };
    payloads.push(first.payload);
    while payloads.len() < RUN_LEN_MAX
        && let Some(payload) = next_payload()
    {
        payloads.push(payload);
    }
    used
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::Qos;
    use flockmq_mqtt::topic::TopicRef;

    use super::*;

    fn publish(seq: u64, payload: &[u8]) -> Publish<'_> {
        Publish {
            seq,
            qos: Qos::AtLeastOnce,
            retain: false,
            expiry: Some(9),
            publisher: Some("p"),
            topic: TopicRef::parse("a/b").unwrap(),
            properties: &[1, 1],
            payload,
        }
    }

    fn place(seq: u64) -> LogPosition {
        LogPosition { incarnation: 3, seq }
    }

    fn frame(is_spooled: bool, seq: u64, payload: &[u8]) -> Vec<u8> {
        let (publish, mut out) = (publish(seq, payload), Vec::new());
        let (position, before) = (place(seq), place(seq.wrapping_sub(1)));
        match is_spooled {
            true => Entrust { position, before, is_late: false, stamp: None, publish }.encode(&mut out),
            false => publish.encode(&mut out),
        }
        .unwrap();
        out
    }

    /// Returns the payloads that follow the message `seq`, and the bytes used.
    fn followers(is_spooled: bool, seq: u64, rest: &[u8]) -> (Vec<&[u8]>, usize) {
        let (first, mut payloads) = (frame(is_spooled, seq, b"first"), Payloads::new());
        let position = is_spooled.then_some(place(seq));
        let used = read_run(&first, &publish(seq, b"first"), position, rest, &mut payloads);
        assert_eq!(payloads[0], b"first");
        (payloads[1..].to_vec(), used)
    }

    #[test]
    fn run_has_payloads_of_any_length_and_ends_at_a_gap_or_at_its_limit() {
        for is_spooled in [false, true] {
            let run = [frame(is_spooled, 2, b""), frame(is_spooled, 3, b"a longer one")].concat();
            let rest = [run.clone(), frame(is_spooled, 5, b"x")].concat();
            assert_eq!(followers(is_spooled, 1, &rest), (vec![&b""[..], &b"a longer one"[..]], run.len()));
            let many: Vec<u8> = (2..300).flat_map(|seq| frame(is_spooled, seq, b"x")).collect();
            assert_eq!(followers(is_spooled, 1, &many).0.len(), RUN_LEN_MAX - 1);
            assert_eq!(followers(is_spooled, u64::MAX, &frame(is_spooled, 0, b"x")).1, 0);
        }
    }

    #[test]
    fn frame_that_is_cut_or_differs_in_any_bit_of_its_head_is_left_to_the_decoder() {
        for is_spooled in [false, true] {
            let next = frame(is_spooled, 2, b"");
            assert_eq!(followers(is_spooled, 1, &next).1, next.len());
            for at in 0..next.len() {
                assert_eq!(followers(is_spooled, 1, &next[..at]), (Vec::new(), 0), "cut at {at}");
                for bit in 0..8 {
                    let mut other = next.clone();
                    other[at] ^= 1 << bit;
                    assert_eq!(followers(is_spooled, 1, &other), (Vec::new(), 0), "byte {at}, bit {bit}");
                }
            }
        }
    }
}

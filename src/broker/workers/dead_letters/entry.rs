//! The stored form of a dead letter. See docs/internals/storage-format.md.

use bytes::Bytes;
use flockmq_runtime::workers::DeadLetter;
use serde::{Deserialize, Serialize};

use crate::capture::envelope;

const VERSION: u8 = 1;

/// The fields before the envelope.
#[derive(Serialize, Deserialize)]
struct Head<'a> {
    version: u8,
    failed_ns: u64,
    digest: u64,
    is_incoming: bool,
    key: Option<&'a [u8]>,
    error: &'a str,
}

pub(super) fn encode(letter: &DeadLetter) -> Vec<u8> {
    let DeadLetter { ref event, is_incoming, ref key, ref error, failed_ns, digest } = *letter;
    let head = Head { version: VERSION, failed_ns, digest, is_incoming, key: key.as_deref(), error };
    let mut bytes =
        postcard::to_extend(&head, Vec::new()).expect("texts and numbers can be appended to a vector");
    bytes.extend(envelope::encode(event));
    bytes
}

/// Returns `None` for bytes that are no entry of a known version.
pub(super) fn decode(bytes: &[u8]) -> Option<DeadLetter> {
    let (head, rest) =
        postcard::take_from_bytes::<Head<'_>>(bytes).ok().filter(|it| it.0.version == VERSION)?;
    Some(DeadLetter {
        event: envelope::decode(&Bytes::copy_from_slice(rest))?,
        is_incoming: head.is_incoming,
        key: head.key.map(Bytes::copy_from_slice),
        error: head.error.to_owned(),
        failed_ns: head.failed_ns,
        digest: head.digest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_bytes_do_not_change() {
        let (key, error) = (Some("k".into()), "no".to_owned());
        let letter =
            DeadLetter { is_incoming: true, key, error, failed_ns: 7, digest: 9, ..DeadLetter::default() };
        let stored = [&b"\x01\x07\x09\x01\x01\x01k\x02no"[..], &envelope::encode(&letter.event)].concat();
        assert_eq!(encode(&letter), stored);
        assert_eq!(decode(&stored), Some(letter));
        assert_eq!(decode(&[&[2], &stored[1..]].concat()), None);
    }
}

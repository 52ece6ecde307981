//! Finds the record size that a client asks for in its ClientHello, which rustls ignores.
//!
//! Nothing is refused here. Bytes that are no ClientHello go to rustls at once, which answers them.

/// The type of a handshake's record, and that of the ClientHello inside it.
pub(super) const HANDSHAKE: u8 = 0x16;
const CLIENT_HELLO: u8 = 1;
pub(super) const RECORD_HEADER_BYTES: usize = 5;
/// Most plaintext of one record.
pub(super) const RECORD_BYTES: usize = 16 << 10;
const MESSAGE_HEADER_BYTES: usize = 4;
const VERSION_AND_RANDOM_BYTES: usize = 34;
/// The extensions of RFC 6066, section 4, and of RFC 8449.
const MAX_FRAGMENT_LENGTH: &[u8] = &[0, 1];
const RECORD_SIZE_LIMIT: &[u8] = &[0, 28];
const RECORD_SIZE_LIMIT_MIN: usize = 64;

/// The complete records of a ClientHello so far. Each is visited once, however slowly the bytes come.
#[derive(Default)]
pub(super) struct HelloProgress {
    record_bytes: u32,
    message_bytes: u32,
}

impl HelloProgress {
    /// Whether `bytes`, which are all that the client has sent, are an unfinished ClientHello.
    pub(super) fn needs_more(&mut self, bytes: &[u8]) -> bool {
        for fragment in fragments(&bytes[self.record_bytes as usize..]) {
            self.record_bytes += (RECORD_HEADER_BYTES + fragment.len()) as u32;
            self.message_bytes += fragment.len() as u32;
        }
        let next_header = bytes[self.record_bytes as usize..].first_chunk();
        if next_header.is_some_and(|header| fragment_len(*header).is_none()) {
            return false;
        }
        let mut message = fragments(bytes).flatten().copied();
        match [(); MESSAGE_HEADER_BYTES].map(|()| message.next()) {
            [Some(CLIENT_HELLO), Some(0), Some(high), Some(low)] => {
                (self.message_bytes as usize) < MESSAGE_HEADER_BYTES + number(&[high, low])
            }
            [.., last] => last.is_none(),
        }
    }
}

/// Returns the most plaintext that the client takes in one record, if it names a valid limit.
pub(super) fn record_bytes_max(bytes: &[u8]) -> Option<usize> {
    let message = fragments(bytes).collect::<Vec<_>>().concat();
    let mut rest = message.get(MESSAGE_HEADER_BYTES + VERSION_AND_RANDOM_BYTES..)?;
    let _session = vector(&mut rest, 1)?;
    let _cipher_suites = vector(&mut rest, 2)?;
    let _compression = vector(&mut rest, 1)?;
    let mut rest = vector(&mut rest, 2)?;
    let extensions = std::iter::from_fn(|| Some((rest.split_off(..2)?, vector(&mut rest, 2)?)));
    let limits = extensions.filter_map(|extension| match extension {
        (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => Some(256 << code),
        // In TLS 1.3 this limit includes the byte of the content type.
        (RECORD_SIZE_LIMIT, limit @ [_, _]) if RECORD_SIZE_LIMIT_MIN <= number(limit) => {
            Some(number(limit) - 1)
        }
        _ => None,
    });
    limits.min()
}

/// Returns the contents of the complete handshake records that `bytes` begin with.
fn fragments(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (header, rest) = bytes.split_first_chunk()?;
        let (fragment, rest) = rest.split_at_checked(fragment_len(*header)?)?;
        bytes = rest;
        Some(fragment)
    })
}

fn fragment_len(header: [u8; RECORD_HEADER_BYTES]) -> Option<usize> {
    let [HANDSHAKE, 3, _, high, low] = header else { return None };
    Some(number(&[high, low])).filter(|len| (1..=RECORD_BYTES).contains(len))
}

/// Takes off a field whose length stands in its first `len_bytes`.
fn vector<'a>(bytes: &mut &'a [u8], len_bytes: usize) -> Option<&'a [u8]> {
    let len = number(bytes.split_off(..len_bytes)?);
    bytes.split_off(..len)
}

fn number(big_endian: &[u8]) -> usize {
    big_endian.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A ClientHello with padding and then `extensions`, in records of `fragment` bytes.
    fn hello(extensions: &[u8], fragment: usize) -> Vec<u8> {
        let with_len = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
        let extensions = with_len(&[&[0, 21, 0, 5, 0, 1, 0, 1, 1], extensions].concat());
        let body = [&[3; 34][..], &[1, 9], &[0, 2, 0x13, 1], &[1, 0], &extensions].concat();
        let message = [vec![CLIENT_HELLO, 0], with_len(&body)].concat();
        message.chunks(fragment).flat_map(|it| [vec![HANDSHAKE, 3, 1], with_len(it)].concat()).collect()
    }

    #[test]
    fn smallest_valid_limit_counts_however_the_hello_is_divided() {
        let cases: [(&[u8], _); 9] = [
            (&[], None),
            (&[0, 1, 0, 1, 1], Some(512)),
            (&[0, 1, 0, 1, 4], Some(4_096)),
            (&[0, 1, 0, 1, 0], None),
            (&[0, 1, 0, 1, 200], None),
            (&[0, 1, 0, 9, 1], None),
            (&[0, 28, 0, 2, 0, 64], Some(63)),
            (&[0, 28, 0, 2, 0, 0], None),
            (&[0, 28, 0, 2, 64, 1, 0, 1, 0, 1, 2], Some(1_024)),
        ];
        for (extensions, wanted) in cases {
            for fragment in 1..80 {
                let (bytes, mut progress) = (hello(extensions, fragment), HelloProgress::default());
                let complete = (0..=bytes.len()).find(|len| !progress.needs_more(&bytes[..*len]));
                assert_eq!(
                    (complete, record_bytes_max(&bytes)),
                    (Some(bytes.len()), wanted),
                    "{extensions:?}"
                );
            }
        }
    }

    #[test]
    fn other_bytes_than_a_hello_are_not_waited_for() {
        let cases: [&[u8]; 5] = [
            &[HANDSHAKE, 3, 1, 0, 0],
            &[HANDSHAKE, 3, 1, 0xff, 0xff],
            &[HANDSHAKE, 3, 1, 0, 4, 2, 0, 0, 9],
            &[HANDSHAKE, 3, 1, 0, 4, CLIENT_HELLO, 1, 0, 0],
            &[HANDSHAKE, 3, 1, 0, 1, CLIENT_HELLO, 0x17, 3, 3, 0, 9],
        ];
        for bytes in cases {
            assert!(!HelloProgress::default().needs_more(bytes), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn damaged_hello_gives_no_limit_that_rustls_refuses(changes in vec((0..70_usize, any::<u8>()), 1..5)) {
            let mut bytes = hello(&[0, 28, 0, 2, 0, 70, 0, 1, 0, 1, 2], 99);
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            HelloProgress::default().needs_more(&bytes);
            prop_assert!(record_bytes_max(&bytes).is_none_or(|limit| 63 <= limit));
        }
    }
}

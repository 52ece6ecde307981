//! Message payloads: a message number followed by bytes derived from it, so that corruption and mix-ups are
//! detected.

use crate::history::Message;

/// Size of the header before the filler bytes.
const HEAD: usize = 16;

/// The payload of a message, of this size or a little more. `run` tells messages of different runs apart.
pub(crate) fn make(run: u64, message: Message, size: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size.max(HEAD));
    bytes.extend(message.0.to_be_bytes());
    bytes.extend(run.to_be_bytes());
    bytes.extend((HEAD..size).map(|place| filling(message, place)));
    bytes
}

/// Returns a payload's message number and whether all bytes are intact. `None` if the payload is not from
/// this run.
pub(crate) fn read(run: u64, bytes: &[u8]) -> Option<(Message, bool)> {
    let (head, rest) = bytes.split_at_checked(HEAD)?;
    let (number, of_run) = head.split_at(8);
    if of_run != run.to_be_bytes() {
        return None;
    }
    let message = Message(u64::from_be_bytes(number.try_into().ok()?));
    let sound = rest.iter().enumerate().all(|(place, byte)| *byte == filling(message, place + HEAD));
    Some((message, sound))
}

fn filling(message: Message, place: usize) -> u8 {
    (message.0 as u8).wrapping_mul(31).wrapping_add(place as u8)
}

#[cfg(test)]
mod tests {
    use crate::history::Message;

    #[test]
    fn a_payload_tells_its_message_and_whether_it_is_whole() {
        let message = Message::new(3, 77);
        for size in [0, 16, 17, 500] {
            let mut bytes = super::make(9, message, size);
            assert_eq!(super::read(9, &bytes), Some((message, true)));
            assert_eq!(super::read(8, &bytes), None, "another run's");
            if let Some(last) = bytes.get_mut(16) {
                *last ^= 1;
                assert_eq!(super::read(9, &bytes), Some((message, false)));
            }
        }
        assert_eq!(super::read(9, b"short"), None);
        assert_eq!(message.publisher(), 3);
    }
}

//! The ID by which nodes recognise a Will that more than one of them has published.
//!
//! Between nodes the ID follows the Client Identifier in a message's publisher field. That field is part of every data frame and
//! of every stored message, so the ID survives a spool, a restart and a failover. No client can produce the separator, because
//! MQTT forbids U+0000 in its strings.

use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::ClientId;

use crate::hash::{FNV_OFFSET, fnv, mix};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

const SEPARATOR: char = '\0';
const HEX_DIGITS: usize = 16;
const SUFFIX_LEN: usize = SEPARATOR.len_utf8() + HEX_DIGITS;

/// Identifies the Will of one connection in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WillId(u64);

impl WillId {
    /// The ID of the Will of the connection that the client has made to `owner` with this epoch.
    #[must_use]
    pub fn new(owner: NodeId, client: &ClientId, epoch: Stamp) -> Self {
        let parts: [&[u8]; 4] = [
            &owner.as_u128().to_be_bytes(),
            &epoch.time.to_be_bytes(),
            &epoch.node.as_u128().to_be_bytes(),
            client.as_str().as_bytes(),
        ];
        Self(mix(parts.into_iter().fold(FNV_OFFSET, fnv)))
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// Returns the publisher field with this ID, or `None` if that would be too long for a frame.
    pub(super) fn append_to(self, publisher: &str) -> Option<String> {
        let fits = publisher.len() + SUFFIX_LEN <= usize::from(u16::MAX);
        fits.then(|| format!("{publisher}{SEPARATOR}{:0HEX_DIGITS$x}", self.0))
    }

    /// Whether a message from a peer may have an ID. Only the separator is checked; [`Self::split_off`] parses the ID.
    #[inline]
    #[must_use]
    pub fn is_in(publication: &Publication<'_>) -> bool {
        let suffix = publication.publisher.and_then(|text| text.as_bytes().last_chunk::<SUFFIX_LEN>());
        suffix.is_some_and(|suffix| char::from(suffix[0]) == SEPARATOR)
    }

    /// Separates a message from a peer into the message as it was published, and its ID if it is a Will.
    #[must_use]
    pub fn split_off<'a>(publication: &Publication<'a>) -> (Publication<'a>, Option<Self>) {
        let with_id = publication.publisher.filter(|_| Self::is_in(publication));
        match with_id.and_then(|text| text.rsplit_once(SEPARATOR)) {
            Some((publisher, digits)) => {
                let id = u64::from_str_radix(digits, 16).ok().map(Self);
                (Publication { publisher: Some(publisher), ..*publication }, id)
            }
            None => (*publication, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::{Qos, Tag};
    use flockmq_mqtt::topic::TopicRef;

    use super::*;

    fn id(owner: u128, client: &str, time: u64) -> WillId {
        let epoch = Stamp { time, node: NodeId::new(1) };
        WillId::new(NodeId::new(owner), &ClientId::parse(client, 64).unwrap(), epoch)
    }

    fn message_of(publisher: &str) -> Publication<'_> {
        Publication {
            topic: TopicRef::parse("status").unwrap(),
            payload: b"offline",
            qos: Qos::AtMostOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: Some(publisher),
            tag: Tag::NONE,
        }
    }

    #[test]
    fn each_connection_has_its_own_id() {
        let first = id(1, "pump", 7);
        assert_eq!(first, id(1, "pump", 7));
        for other in [id(2, "pump", 7), id(1, "valve", 7), id(1, "pump", 8)] {
            assert_ne!(first, other);
        }
    }

    #[test]
    fn the_id_is_split_off_again() {
        for publisher in ["p", "pümp/😀", "exactly-17-bytes!", &"x".repeat(65_535 - SUFFIX_LEN)] {
            let plain = message_of(publisher);
            assert!(!WillId::is_in(&plain));
            assert!(WillId::split_off(&plain) == (plain, None));
            for id in [WillId(0), WillId(u64::MAX)] {
                let field = id.append_to(publisher).unwrap();
                assert!(WillId::is_in(&message_of(&field)));
                assert!(WillId::split_off(&message_of(&field)) == (plain, Some(id)));
            }
        }
    }

    #[test]
    fn the_longest_client_identifiers_leave_no_room_for_an_id() {
        assert_eq!(WillId(1).append_to(&"x".repeat(65_536 - SUFFIX_LEN)), None);
    }
}

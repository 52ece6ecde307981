//! The gossip keys that a node advertises, and their text form. Keys are overwritten and never deleted.
//! Sans-io.
//!
//! | key | value |
//! |---|---|
//! | `name`, `mesh`, `http` | label; mesh address; HTTP address or empty |
//! | `ver` | version of the broker, followed by `+fenced` while the node is fenced |
//! | `rt` | digest of the node's routes: incarnation, sequence, count, hash in hex, separated by `:` |
//! | `vv` | positions in other nodes' route logs: 32 bytes each (id, incarnation, sequence, big-endian), base64 |
//! | `d0`..`d3` | ring of the newest deltas, base64 |
//! | `bye` | `1` when the node leaves gracefully, else empty |
//! | `x1` | address for MQTT clients, or `-` while the node is draining |
//! | `x2` | hash of all positions, in hex |
//! | `x3` | the record of adopted nodes, base64 |
//! | `x0` | forgotten nodes: 24 bytes each (id, last refused incarnation, big-endian), base64 |

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use flockmq_mqtt::log_position::LogPosition;

use super::validate::VALUE_BYTES_MAX;
use super::{ADDRESS_BYTES_MAX, Advertised, NAME_BYTES_MAX, RECENT_BYTES_MAX, RECENT_MAX};
use crate::membership::forgotten::Floor;
use crate::node_id::NodeId;
use crate::routing::table::Digest;

/// The ring of newest deltas.
pub(super) const RING_KEYS: [&str; RECENT_MAX] = ["d0", "d1", "d2", "d3"];
/// Positions that fit into `vv`.
pub(super) const HAVE_MAX: usize = 6;
/// One position: Node Id, incarnation, sequence.
const HAVE_BYTES: usize = 16 + 8 + 8;
/// Forgotten nodes that fit into `x0`.
const FORGOTTEN_SHOWN: usize = 3;
/// Replaces the client address while the node is draining.
const DRAINING: &str = "-";
/// Follows the version while the node is fenced. Earlier releases refuse new keys, and do not read this one.
const FENCED: &str = "+fenced";
/// One forgotten node: Node Id, incarnation.
const FLOOR_BYTES: usize = 16 + 8;

/// The values that a node advertises from startup.
pub(super) fn initial(name: &str, mesh_address: &str) -> Vec<(String, String)> {
    [("name", name), ("mesh", mesh_address), ("ver", env!("CARGO_PKG_VERSION"))]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// The key and value that announce a graceful leave.
pub(super) fn leaving() -> (&'static str, String) {
    ("bye", "1".to_owned())
}

/// All values except the ring. Lists that are too long are advertised in rotating slices, selected by the
/// counter `round`.
pub(super) fn values(advertised: &Advertised, round: usize) -> Vec<(&'static str, String)> {
    let have = slice(&advertised.have, HAVE_MAX, round).flat_map(|(id, position)| {
        [
            id.as_u128().to_be_bytes().as_slice(),
            &position.incarnation.to_be_bytes(),
            &position.seq.to_be_bytes(),
        ]
        .concat()
    });
    let forgotten = slice(&advertised.forgotten, FORGOTTEN_SHOWN, round)
        .flat_map(|(id, floor)| [id.as_u128().to_be_bytes().as_slice(), &floor.to_be_bytes()].concat());
    let mut values = vec![
        ("ver", [env!("CARGO_PKG_VERSION"), if advertised.fenced { FENCED } else { "" }].concat()),
        ("vv", BASE64.encode(have.collect::<Vec<u8>>())),
        ("http", advertised.http.clone().filter(|http| http.len() <= ADDRESS_BYTES_MAX).unwrap_or_default()),
    ];
    // Omit the key when no node is forgotten, as the previous release does.
    if !advertised.forgotten.is_empty() {
        values.push(("x0", BASE64.encode(forgotten.collect::<Vec<u8>>())));
    }
    // Omit this key, too, when it has no value.
    if advertised.draining {
        values.push(("x1", DRAINING.to_owned()));
    } else if let Some(clients) = advertised.clients.as_ref().filter(|it| it.len() <= ADDRESS_BYTES_MAX) {
        values.push(("x1", clients.clone()));
    }
    values.extend(advertised.digest.map(|digest| ("rt", digest_text(digest))));
    values.extend(advertised.summary.map(|summary| ("x2", format!("{summary:x}"))));
    values.extend(advertised.adoptions.as_ref().map(|bytes| ("x3", BASE64.encode(bytes))));
    if advertised.leaving {
        values.push(leaving());
    }
    values
}

/// The entries to advertise in this round, at most `shown_max`.
fn slice<T>(entries: &[T], shown_max: usize, round: usize) -> impl Iterator<Item = &T> {
    let start = if entries.len() <= shown_max { 0 } else { round.wrapping_mul(shown_max) % entries.len() };
    entries.iter().cycle().skip(start).take(entries.len().min(shown_max))
}

/// The deltas that may go into the ring; one that is too long travels over the mesh only.
pub(super) fn ring_values(recent: &[Vec<u8>]) -> Vec<String> {
    let newest = &recent[recent.len().saturating_sub(RECENT_MAX)..];
    newest.iter().filter(|delta| delta.len() <= RECENT_BYTES_MAX).map(|delta| BASE64.encode(delta)).collect()
}

fn digest_text(digest: Digest) -> String {
    let Digest { position: LogPosition { incarnation, seq }, count, hash } = digest;
    format!("{incarnation:x}:{seq:x}:{count:x}:{hash:x}")
}

/// The parsed gossip values of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parsed {
    pub(super) name: Option<String>,
    pub(super) mesh_address: Option<String>,
    pub(super) advertised: Advertised,
    /// A known key had an invalid value, which is treated as absent.
    pub(super) malformed: bool,
}

/// Parses a node's values. Ignores keys added by later versions.
pub(super) fn parse(values: &[(String, String)]) -> Parsed {
    let mut parsed = Parsed::default();
    for (key, value) in values {
        let is_well_formed = parsed.read(key, value);
        parsed.malformed |= !is_well_formed;
    }
    parsed
}

impl Parsed {
    /// False when the value is malformed.
    fn read(&mut self, key: &str, value: &str) -> bool {
        let advertised = &mut self.advertised;
        match key {
            "name" => keep(&mut self.name, Some(value).filter(|name| is_name(name)).map(str::to_owned)),
            "mesh" => keep(&mut self.mesh_address, address(value)),
            "http" => value.is_empty() || keep(&mut advertised.http, address(value)),
            "rt" => keep(&mut advertised.digest, parse_digest(value)),
            "vv" => match parse_have(value) {
                Some(have) => {
                    advertised.have = have;
                    true
                }
                None => false,
            },
            "x0" => match parse_forgotten(value) {
                Some(forgotten) => {
                    advertised.forgotten = forgotten;
                    true
                }
                None => false,
            },
            "ver" => {
                advertised.fenced = value.ends_with(FENCED);
                true
            }
            "x1" if value == DRAINING => {
                advertised.draining = true;
                true
            }
            "x1" => keep(&mut advertised.clients, address(value)),
            "x2" => keep(&mut advertised.summary, u64::from_str_radix(value, 16).ok()),
            "x3" => keep(&mut advertised.adoptions, decode(value)),
            "bye" => {
                advertised.leaving = value == "1";
                advertised.leaving || value.is_empty()
            }
            _ if RING_KEYS.contains(&key) => match decode(value) {
                Some(delta) => {
                    advertised.recent.push(delta);
                    true
                }
                None => false,
            },
            _ => true,
        }
    }
}

fn keep<T>(place: &mut Option<T>, value: Option<T>) -> bool {
    *place = value;
    place.is_some()
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Validates the syntax of `host:port` without resolving it. The host may be a name or an IP address.
fn address(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    let is_host = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte));
    let is_port = port.parse::<u16>().is_ok_and(|port| port != 0);
    (is_host && is_port && text.len() <= ADDRESS_BYTES_MAX).then(|| text.to_owned())
}

fn parse_digest(text: &str) -> Option<Digest> {
    let mut fields = text.split(':').map(|field| u64::from_str_radix(field, 16).ok());
    let mut next = || fields.next().flatten();
    let position = LogPosition { incarnation: next()?, seq: next()? };
    let digest = Digest { position, count: next()?, hash: next()? };
    fields.next().is_none().then_some(digest)
}

fn parse_have(text: &str) -> Option<Vec<(NodeId, LogPosition)>> {
    let bytes = decode(text)?;
    let (entries, rest) = bytes.as_chunks::<HAVE_BYTES>();
    let have = entries.iter().map(|entry| {
        let (id, position) = entry.split_at(16);
        let (incarnation, seq) = position.split_at(8);
        let id = NodeId::new(u128::from_be_bytes(id.try_into().ok()?));
        let incarnation = u64::from_be_bytes(incarnation.try_into().ok()?);
        Some((id, LogPosition { incarnation, seq: u64::from_be_bytes(seq.try_into().ok()?) }))
    });
    if rest.is_empty() { have.collect() } else { None }
}

fn parse_forgotten(text: &str) -> Option<Vec<Floor>> {
    let bytes = decode(text)?;
    let (entries, rest) = bytes.as_chunks::<FLOOR_BYTES>();
    let floors = entries.iter().map(|entry| {
        let (id, floor) = entry.split_at(16);
        let id = NodeId::new(u128::from_be_bytes(id.try_into().ok()?));
        Some((id, u64::from_be_bytes(floor.try_into().ok()?)))
    });
    if rest.is_empty() { floors.collect() } else { None }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    if text.len() > VALUE_BYTES_MAX { None } else { BASE64.decode(text).ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(n: u64) -> LogPosition {
        LogPosition { incarnation: 1_700_000_000_000 + n, seq: n }
    }

    fn full(peers: u128) -> Advertised {
        Advertised {
            digest: Some(Digest { position: position(9), count: u64::MAX, hash: u64::MAX }),
            have: (0..peers).map(|n| (NodeId::new(n << 96), position(n as u64))).collect(),
            summary: Some(u64::MAX),
            recent: vec![vec![7; RECENT_BYTES_MAX]; RECENT_MAX],
            http: Some("127.0.0.1:8080".to_owned()),
            clients: Some("[2001:db8::1]:1883".to_owned()),
            draining: false,
            leaving: false,
            fenced: true,
            adoptions: Some(vec![0, 0]),
            forgotten: (0..peers).map(|n| (NodeId::new(n << 64), u64::MAX - n as u64)).collect(),
        }
    }

    /// The values as a peer reads them, in chitchat's order.
    fn published(advertised: &Advertised, round: usize) -> Vec<(String, String)> {
        let mut published = initial("node1", "[2001:db8::1%eth0]:7946");
        let values = values(advertised, round);
        let ring = RING_KEYS.into_iter().zip(ring_values(&advertised.recent));
        published.extend(values.into_iter().chain(ring).map(|(key, value)| (key.to_owned(), value)));
        published.sort();
        published
    }

    #[test]
    fn gossip_values_round_trip() {
        for advertised in [
            full(3),
            Advertised::default(),
            Advertised { leaving: true, draining: true, clients: None, ..full(FORGOTTEN_SHOWN as u128) },
        ] {
            let parsed = parse(&published(&advertised, 0));
            assert_eq!(parsed.advertised, advertised);
            assert_eq!(parsed.name.as_deref(), Some("node1"));
            assert_eq!(parsed.mesh_address.as_deref(), Some("[2001:db8::1%eth0]:7946"));
            assert!(!parsed.malformed);
        }
    }

    #[test]
    fn gossip_state_of_a_node_stays_small() {
        let published = published(&full(500), 3);
        let bytes: usize = published.iter().map(|(key, value)| key.len() + value.len()).sum();
        assert!(bytes <= 1_400, "{bytes} bytes");
        assert!(published.iter().all(|(_, value)| value.len() <= VALUE_BYTES_MAX));
        assert!(ring_values(&full(0).recent).iter().all(|value| value.len() <= 200));
    }

    #[test]
    fn long_lists_rotate_over_gossip_rounds() {
        let advertised = full(2 * HAVE_MAX as u128 + 1);
        let (mut have, mut forgotten) = (Vec::new(), Vec::new());
        for round in usize::MAX - 2..=usize::MAX {
            let advertised = parse(&published(&advertised, round)).advertised;
            have.extend(advertised.have);
            forgotten.extend(advertised.forgotten);
        }
        for round in 0..5 {
            forgotten.extend(parse(&published(&advertised, round)).advertised.forgotten);
        }
        for entry in &advertised.have {
            assert!(have.contains(entry), "{entry:?}");
        }
        for entry in &advertised.forgotten {
            assert!(forgotten.contains(entry), "{entry:?}");
        }
    }

    #[test]
    fn a_delta_too_long_for_the_ring_stays_out() {
        let recent = [vec![1; RECENT_BYTES_MAX + 1], vec![2; RECENT_BYTES_MAX]];
        assert_eq!(ring_values(&recent), [BASE64.encode(&recent[1])]);
        let many: Vec<Vec<u8>> = (0..9).map(|n| vec![n]).collect();
        assert_eq!(ring_values(&many), ["BQ", "Bg", "Bw", "CA"]);
    }

    #[test]
    fn a_malformed_value_counts_as_absent() {
        let control = "line\nbreak".to_owned();
        for (key, value) in [
            ("name", String::new()),
            ("name", control),
            ("name", "n".repeat(NAME_BYTES_MAX + 1)),
            ("mesh", String::new()),
            ("mesh", "host".to_owned()),
            ("mesh", "host:0".to_owned()),
            ("mesh", "host:65536".to_owned()),
            ("mesh", "ho st:1".to_owned()),
            ("mesh", ":1".to_owned()),
            ("mesh", format!("{}:1", "h".repeat(ADDRESS_BYTES_MAX))),
            ("http", "é:1".to_owned()),
            ("rt", String::new()),
            ("rt", "1:2:3".to_owned()),
            ("rt", "1:2:3:4:5".to_owned()),
            ("rt", "1:2:3:g".to_owned()),
            ("rt", "1:2:3:10000000000000000".to_owned()),
            ("x2", "10000000000000000".to_owned()),
            ("vv", "AAAA".to_owned()),
            ("x0", "AAAA".to_owned()),
            ("x0", "!".to_owned()),
            ("vv", "!".to_owned()),
            ("d3", "A".to_owned()),
            ("x1", String::new()),
            ("x1", "--".to_owned()),
            ("x3", "!".to_owned()),
            ("bye", "yes".to_owned()),
        ] {
            let parsed = parse(&[(key.to_owned(), value.clone())]);
            assert_eq!(parsed, Parsed { malformed: true, ..Parsed::default() }, "{key} = {value:?}");
        }
    }

    #[test]
    fn keys_of_a_later_version_do_no_harm() {
        assert_eq!(parse(&[("x4".to_owned(), "\u{1f426}".to_owned())]), Parsed::default());
    }
}

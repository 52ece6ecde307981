//! The journal of connections: the latest connects, disconnects and refusals of this node's clients.
//!
//! The journal is one ring of records of a fixed size, so recording allocates nothing and a client owns no memory in
//! it. A record names its client by a [`Fingerprint`] and links to the previous record of its hash bucket.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Most records in all.
const RECORDS_MAX: usize = 100_000;
/// Most records of one client. A client that reconnects all the time overwrites its own and not those of others.
const CLIENT_RECORDS_MAX: usize = 16;
const BUCKETS: usize = 1 << 15;
/// Most records visited in a bucket, however many names were chosen to fall into it.
const VISITS_MAX: usize = 256;
/// Most connects that wait for [`Journal::take_connects`].
const CONNECTS_MAX: usize = 1 << 16;

/// A hash of a Client Identifier. Nodes exchange it, so the function must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// The FNV-1a hash of the name.
    #[must_use]
    pub fn of(client: &str) -> Self {
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        Self(client.bytes().fold(0xcbf2_9ce4_8422_2325, step))
    }

    fn bucket(self) -> usize {
        (self.0 ^ self.0 >> 32) as usize % BUCKETS
    }
}

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A CONNECT was accepted.
    Connected,
    /// A connection has ended.
    Disconnected,
    /// A CONNECT was refused.
    Refused,
}

/// One record of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalEntry {
    /// The time, to the millisecond.
    pub at: Instant,
    /// The kind of record.
    pub change: Change,
    /// The reason for a disconnect or a refusal; otherwise empty.
    pub reason: &'static str,
    /// The client's address, if it was recorded.
    pub address: Option<SocketAddr>,
}

/// The latest connects, disconnects and refusals of a node.
#[derive(Debug, Default)]
pub struct Journal(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    /// The time of the first record.
    began: Option<Instant>,
    /// The time of the latest record. Threads read the clock before they take the lock, so later times are raised to it.
    latest_ms: u64,
    /// Record `n`, counted from 1, is at `(n - 1) % RECORDS_MAX`.
    records: Vec<Record>,
    written: u64,
    /// The reasons that have occurred, of which the program has a few dozen.
    reasons: Vec<&'static str>,
    /// The number of each bucket's newest record; 0 for none.
    newest: Vec<u64>,
    /// The connects since the last [`Journal::take_connects`]; `None` before the first call.
    connects: Option<Vec<(Fingerprint, Instant)>>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    client: Fingerprint,
    /// The number of the bucket's previous record; 0 for none.
    previous: u64,
    content: Content,
}

#[derive(Clone, Copy, Debug)]
struct Content {
    at_ms: u64,
    /// An index into [`Ring::reasons`].
    reason: u16,
    address: Option<(Ipv6Addr, u16)>,
    change: Change,
}

impl Journal {
    /// Records an accepted CONNECT. `may_return` is false for an assigned identifier, which no other node will see.
    pub fn on_connected(&self, now: Instant, client: &str, address: Option<SocketAddr>, may_return: bool) {
        let (client, mut ring) = (Fingerprint::of(client), self.0.lock());
        ring.add(client, JournalEntry { at: now, change: Change::Connected, reason: "", address });
        if let Some(connects) = ring.connects.as_mut().filter(|it| may_return && it.len() < CONNECTS_MAX) {
            connects.push((client, now));
        }
    }

    /// Drops all records and frees their memory.
    pub fn clear(&self) {
        *self.0.lock() = Ring::default();
    }

    /// Records the end of a connection.
    pub fn on_disconnected(&self, now: Instant, client: &str, reason: &'static str) {
        let entry = JournalEntry { at: now, change: Change::Disconnected, reason, address: None };
        let client = Fingerprint::of(client);
        self.0.lock().add(client, entry);
    }

    /// Records a refused CONNECT.
    pub fn on_refused(&self, now: Instant, client: &str, address: Option<SocketAddr>, reason: &'static str) {
        if !client.is_empty() {
            let client = Fingerprint::of(client);
            self.0.lock().add(client, JournalEntry { at: now, change: Change::Refused, reason, address });
        }
    }

    /// The client's records, oldest first.
    #[must_use]
    pub fn of(&self, client: &str) -> Vec<JournalEntry> {
        let (client, ring) = (Fingerprint::of(client), self.0.lock());
        let Some(began) = ring.began else { return Vec::new() };
        let entry = |place: usize| {
            let Content { at_ms, reason, address, change } = ring.records[place].content;
            let address = address.map(|(ip, port)| SocketAddr::new(ip.to_canonical(), port));
            let reason = ring.reasons[usize::from(reason)];
            JournalEntry { at: began + Duration::from_millis(at_ms), change, reason, address }
        };
        let mut entries: Vec<JournalEntry> = ring.places_of(client).map(entry).collect();
        entries.reverse();
        entries
    }

    /// Takes the connects since the last call. The first call begins their collection.
    #[must_use]
    pub fn take_connects(&self) -> Vec<(Fingerprint, Instant)> {
        self.0.lock().connects.replace(Vec::new()).unwrap_or_default()
    }
}

impl Ring {
    fn add(&mut self, client: Fingerprint, entry: JournalEntry) {
        let JournalEntry { at, change, reason, address } = entry;
        if self.began.is_none() {
            self.records.reserve_exact(RECORDS_MAX);
            self.newest = vec![0; BUCKETS];
        }
        let since = at.saturating_duration_since(*self.began.get_or_insert(at));
        self.latest_ms = self.latest_ms.max(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        let address = address.map(|address| match address.ip() {
            IpAddr::V4(ip) => (ip.to_ipv6_mapped(), address.port()),
            IpAddr::V6(ip) => (ip, address.port()),
        });
        let reason = self.index_of(reason);
        let mut content = Content { at_ms: self.latest_ms, reason, address, change };

        let (mut own, mut count) = ([0; CLIENT_RECORDS_MAX], 0);
        for place in self.places_of(client) {
            own[count] = place;
            count += 1;
        }
        if count == CLIENT_RECORDS_MAX {
            // Each content moves to the client's next older record, and the oldest drops out.
            own.iter().for_each(|place| std::mem::swap(&mut self.records[*place].content, &mut content));
            return;
        }
        self.written += 1;
        let previous = std::mem::replace(&mut self.newest[client.bucket()], self.written);
        let record = Record { client, previous, content };
        match self.records.get_mut(place_of(self.written)) {
            Some(oldest) => *oldest = record,
            None => self.records.push(record),
        }
    }

    fn index_of(&mut self, reason: &'static str) -> u16 {
        let index = self.reasons.iter().position(|known| *known == reason).unwrap_or_else(|| {
            self.reasons.push(reason);
            self.reasons.len() - 1
        });
        index as u16
    }

    /// The places of a client's records, newest first.
    fn places_of(&self, client: Fingerprint) -> impl Iterator<Item = usize> {
        let overwritten = self.written.saturating_sub(RECORDS_MAX as u64);
        let place = move |number: u64| (overwritten < number).then(|| place_of(number));
        let first = self.newest.get(client.bucket()).copied().and_then(place);
        let bucket = std::iter::successors(first, move |at| place(self.records[*at].previous));
        bucket.take(VISITS_MAX).filter(move |at| self.records[*at].client == client).take(CLIENT_RECORDS_MAX)
    }
}

fn place_of(number: u64) -> usize {
    ((number - 1) % RECORDS_MAX as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::clock;

    #[test]
    fn a_restless_client_overwrites_only_its_own_records() {
        let (journal, start) = (Journal::default(), clock::now());
        let address = Some(SocketAddr::from(([10, 0, 0, 7], 50_000)));
        journal.on_connected(start, "lamp", address, true);
        let at = |ms: usize| start + Duration::from_millis(ms as u64);
        (0..RECORDS_MAX + 10).for_each(|ms| journal.on_refused(at(ms), "restless", None, "Banned"));
        let lamp = JournalEntry { at: start, change: Change::Connected, reason: "", address };
        assert_eq!(journal.of("lamp"), [lamp]);
        let times: Vec<Instant> = journal.of("restless").iter().map(|entry| entry.at).collect();
        let latest: Vec<Instant> =
            (RECORDS_MAX + 10 - CLIENT_RECORDS_MAX..RECORDS_MAX + 10).map(at).collect();
        assert_eq!(times, latest);
    }

    #[test]
    fn the_oldest_records_give_way() {
        let (journal, now) = (Journal::default(), clock::now());
        (0..=RECORDS_MAX).for_each(|number| journal.on_disconnected(now, &number.to_string(), "disconnect"));
        let count = |number: usize| journal.of(&number.to_string()).len();
        assert_eq!([0, 1, RECORDS_MAX].map(count), [0, 1, 1]);
        assert_eq!(journal.0.lock().records.len(), RECORDS_MAX);
    }

    #[test]
    fn the_fingerprint_is_part_of_the_protocol() {
        assert_eq!(Fingerprint::of("a"), Fingerprint(0xaf63_dc4c_8601_ec8c));
    }
}

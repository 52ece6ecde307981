//! The nodes at which clients have lately connected.
//!
//! Each node tells its peers the fingerprints of the clients that connect to it. A node therefore knows where a
//! newcomer was before, also if its session was clean or has died with that node. The table serves only displays.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_cluster::NodeId;
use flockmq_mqtt::hashing::HashMap;
use flockmq_runtime::incidents::Fingerprint;

/// Most clients in each of the table's two generations.
const GENERATION_MAX: usize = 100_000;
/// Most connects that are kept for peers, and most of them in one report.
const LOGGED_MAX: usize = 100_000;
const REPORTED_MAX: usize = 20_000;
/// Most node ids that the table knows. A node without a data directory has a new one after each start.
const NODES_MAX: usize = 4_096;
/// Bits of a [`Visit`] that are the node's index.
const NODE_BITS: u32 = 16;

/// A connect: its time in Unix milliseconds, above the index of its node. Visits sort by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Visit(NonZeroU64);

impl Visit {
    fn new(at_ms: u64, node: usize) -> Self {
        Self(NonZeroU64::new(at_ms.max(1) << NODE_BITS | node as u64).unwrap_or(NonZeroU64::MAX))
    }

    fn node(self) -> usize {
        (self.0.get() % (1 << NODE_BITS)) as usize
    }
}

/// A client's latest connect, and its latest one at another node.
#[derive(Clone, Copy, Debug)]
struct Visits {
    latest: Visit,
    before: Option<Visit>,
}

/// The table of clients, and the log of this node's connects.
#[derive(Debug)]
pub(crate) struct Whereabouts {
    /// The nodes by their indexes; this node is the first.
    nodes: Vec<NodeId>,
    /// A full `young` replaces `old`, so the clients that have not connected for the longest time are forgotten.
    young: HashMap<Fingerprint, Visits>,
    old: HashMap<Fingerprint, Visits>,
    log: VecDeque<(Fingerprint, u64)>,
    /// The number of connects that were ever logged.
    logged: u64,
}

impl Whereabouts {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            nodes: vec![me],
            young: HashMap::default(),
            old: HashMap::default(),
            log: VecDeque::new(),
            logged: 0,
        }
    }

    /// Notes a connect at this node. Returns the node that the client has come from, if it is known by now.
    pub(crate) fn on_own(&mut self, client: Fingerprint, at_ms: u64) -> Option<NodeId> {
        if LOGGED_MAX <= self.log.len() {
            self.log.pop_front();
        }
        self.log.push_back((client, at_ms));
        self.logged += 1;
        self.note(client, Visit::new(at_ms, 0))
    }

    /// Notes the connects in a peer's report, whose clock is `behind_ms`. Returns the number of those clients that
    /// have come here since and were not known to be from elsewhere.
    pub(crate) fn on_report(&mut self, peer: NodeId, connects: &str, behind_ms: i64) -> u32 {
        let bytes = STANDARD.decode(connects).unwrap_or_default();
        let (numbers, _) = bytes.as_chunks::<8>();
        if numbers.is_empty() {
            return 0;
        }
        let (node, mut arrivals) = (self.index_of(peer), 0);
        for [client, at_ms] in numbers.as_chunks::<2>().0 {
            let at_ms = u64::from_be_bytes(*at_ms).saturating_add_signed(behind_ms);
            let visit = Visit::new(at_ms, node);
            arrivals += u32::from(self.note(Fingerprint(u64::from_be_bytes(*client)), visit).is_some());
        }
        arrivals
    }

    /// Encodes the connects after the first `known`. Returns them, and the number that the peer then knows.
    pub(crate) fn report(&self, known: u64) -> (String, u64) {
        let dropped = self.logged - self.log.len() as u64;
        let first = known.clamp(dropped, self.logged);
        let connects = self.log.range((first - dropped) as usize..).take(REPORTED_MAX);
        let count = connects.len() as u64;
        let mut bytes = Vec::with_capacity(16 * connects.len());
        for (client, at_ms) in connects {
            bytes.extend_from_slice(&client.0.to_be_bytes());
            bytes.extend_from_slice(&at_ms.to_be_bytes());
        }
        (STANDARD.encode(bytes), first + count)
    }

    /// The node and time of the client's latest connects at up to two nodes.
    pub(crate) fn of(&self, client: Fingerprint) -> Vec<(NodeId, u64)> {
        let Some(visits) = self.young.get(&client).or_else(|| self.old.get(&client)) else {
            return Vec::new();
        };
        let both = visits.before.into_iter().chain([visits.latest]);
        both.filter_map(|visit| Some((*self.nodes.get(visit.node())?, visit.0.get() >> NODE_BITS))).collect()
    }

    /// Enters a connect. Returns the other node if this shows, for the first time, that the client has moved here.
    fn note(&mut self, client: Fingerprint, visit: Visit) -> Option<NodeId> {
        let known = self.young.get(&client).copied().or_else(|| self.old.remove(&client));
        let mut visits = known.unwrap_or(Visits { latest: visit, before: None });
        let mut from = None;
        if visit.node() == visits.latest.node() {
            visits.latest = visits.latest.max(visit);
        } else if visits.latest < visit {
            from = Some(visits.latest);
            visits = Visits { latest: visit, before: from };
        } else {
            // The news of the earlier connect has come later.
            from = visits.before.is_none().then_some(visit);
            visits.before = visits.before.max(Some(visit));
        }
        if GENERATION_MAX <= self.young.len() {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(client, visits);
        self.nodes.get(from.filter(|_| visits.latest.node() == 0)?.node()).copied()
    }

    fn index_of(&mut self, node: NodeId) -> usize {
        if let Some(index) = self.nodes.iter().position(|known| *known == node) {
            return index;
        }
        if NODES_MAX <= self.nodes.len() {
            self.nodes.truncate(1);
            self.young.clear();
            self.old.clear();
        }
        self.nodes.push(node);
        self.nodes.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_counted_once_whichever_news_comes_first() {
        let (wren, heron) = (NodeId::new(1), NodeId::new(2));
        let [early, late, native] = ["early", "late", "native"].map(Fingerprint::of);
        let (mut there, mut here) = (Whereabouts::new(wren), Whereabouts::new(heron));
        there.on_own(early, 1_000);
        let (connects, known) = there.report(0);
        assert_eq!((here.on_report(wren, &connects, 0), known), (0, 1));
        there.on_own(late, 2_000);
        there.on_own(late, 2_500);
        assert_eq!(
            [early, early, late, native].map(|it| here.on_own(it, 3_000)),
            [Some(wren), None, None, None]
        );
        assert_eq!(here.on_report(wren, &there.report(known).0, 100), 1);
        assert_eq!(here.of(late), [(wren, 2_600), (heron, 3_000)]);
        assert_eq!(here.on_report(wren, "not Base64", 0), 0);
        assert_eq!(there.report(u64::MAX), (String::new(), 3));
    }
}

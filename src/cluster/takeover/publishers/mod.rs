//! Tracks clients whose last publishes may still be in flight from this node to its peers. Sans-io.
//!
//! A client that reconnects to another node is admitted there once every live peer has received what it
//! published here, including its Will. No subscriber therefore gets an old message after a newer one. Single
//! publishes are not tracked: the node makes *checkpoints*, each recording the last queued publish on every
//! link. A publish is covered by the next checkpoint, and all peers have it once that checkpoint is reached
//! on every link.

pub mod driver;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use flockmq_mqtt::session::ClientId;

use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Maximum number of disconnected clients that are tracked. The oldest are evicted first.
const PARTED_MAX: usize = 1 << 16;
/// Maximum number of pending checkpoints. Dropping some is safe, because later ones cover them.
const CHECKPOINTS_MAX: usize = 64;

/// Runs when all peers have received a client's publishes, or on timeout.
pub(crate) type Done = Box<dyn FnOnce() + Send>;

/// The progress of the publishes to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkProgress {
    /// Names the numbering of the link's publishes.
    pub(crate) numbering: u64,
    /// The number of the last entry in the peer's queue.
    pub(crate) last: u64,
    /// The peer has received every entry up to this number.
    pub(crate) received: u64,
}

/// Publishes to one peer that a checkpoint covers and that the peer has not received.
#[derive(Debug)]
struct Awaited {
    numbering: u64,
    through: u64,
}

#[derive(Debug)]
struct Checkpoint {
    number: u64,
    awaited: BTreeMap<NodeId, Awaited>,
}

/// A client whose connection or session here has ended, or is ending.
#[derive(Debug, Default)]
struct Parted {
    /// The checkpoint that covers its last publish.
    covered_by: u64,
    /// Number of threads that may still publish for the client, for example its Will.
    publishing: usize,
    /// The epoch of the client's ended session, if it has yet to be unregistered.
    ended: Option<Stamp>,
}

struct Waiting {
    client: ClientId,
    deadline: Instant,
    done: Done,
}

/// The result of checking the links.
#[derive(Default)]
pub(crate) struct Progress {
    /// Callbacks to run without a lock.
    pub(crate) done: Vec<Done>,
    /// Sessions to remove from the session registry.
    pub(crate) ended: Vec<(ClientId, Stamp)>,
}

/// The recently disconnected clients, and the waiters for their publishes.
#[derive(Default)]
pub(crate) struct Publishers {
    checkpoints: VecDeque<Checkpoint>,
    /// All peers have received what this checkpoint covers, and all before it.
    reached: u64,
    parted: BTreeMap<ClientId, Parted>,
    /// The clients for which nothing more will be published, ordered by checkpoint.
    settled: BTreeSet<(u64, ClientId)>,
    /// The checkpoint that covers the last publishes of all evicted clients.
    forgotten: u64,
    waiting: Vec<Waiting>,
}

impl Awaited {
    fn new(link: &LinkProgress) -> Option<Self> {
        (link.received < link.last).then_some(Self { numbering: link.numbering, through: link.last })
    }

    fn has_come(&self, link: Option<LinkProgress>) -> bool {
        let Some(link) = link.filter(|link| link.numbering == self.numbering) else { return true };
        self.through <= link.received
    }
}

impl Publishers {
    /// Marks the start of a client's disconnection or session end. More may be published for it until
    /// [`Publishers::end`].
    pub(crate) fn begin(&mut self, client: &ClientId) {
        self.change(client, |known| known.publishing += 1);
    }

    /// Something was published for the client.
    pub(crate) fn note(&mut self, client: &ClientId, covered_by: u64) {
        self.change(client, |known| known.covered_by = known.covered_by.max(covered_by));
    }

    /// Pairs with [`Publishers::begin`]. Checkpoint `covered_by` covers the client's own publishes; 0 means
    /// none. Returns sessions to remove from the session registry.
    pub(crate) fn end(&mut self, client: &ClientId, covered_by: u64) -> Vec<(ClientId, Stamp)> {
        self.change(client, |known| {
            known.covered_by = known.covered_by.max(covered_by);
            known.publishing = known.publishing.saturating_sub(1);
        });
        let mut ended = self.settle();
        while PARTED_MAX < self.settled.len()
            && let Some((covered_by, client)) = self.settled.pop_first()
        {
            self.forgotten = self.forgotten.max(covered_by);
            ended.extend(self.forget(&client));
        }
        ended
    }

    fn change(&mut self, client: &ClientId, change: impl FnOnce(&mut Parted)) {
        let known = self.parted.entry(client.clone()).or_default();
        let before = known.covered_by;
        change(known);
        let (covered_by, is_settled) = (known.covered_by, known.publishing == 0);
        self.settled.remove(&(before, client.clone()));
        if is_settled {
            self.settled.insert((covered_by, client.clone()));
        }
    }

    /// Handles the end of the client's session. Returns false if it can be unregistered immediately.
    /// Otherwise a later call returns it, so claims keep reaching this node until then.
    pub(crate) fn end_later(&mut self, client: &ClientId, epoch: Stamp) -> bool {
        let Some(known) = self.parted.get_mut(client) else { return false };
        known.ended = known.ended.max(Some(epoch));
        true
    }

    /// The ended sessions that stay registered until their clients' publishes have been received.
    fn ended(&self) -> Vec<(ClientId, Stamp)> {
        self.parted.iter().filter_map(|(client, parted)| Some((client.clone(), parted.ended?))).collect()
    }

    fn forget(&mut self, client: &ClientId) -> Option<(ClientId, Stamp)> {
        let ended = self.parted.remove(client)?.ended?;
        Some((client.clone(), ended))
    }

    /// Forgets the clients whose publishes were all received.
    fn settle(&mut self) -> Vec<(ClientId, Stamp)> {
        let reached = self.reached;
        let mut ended = Vec::new();
        while self.settled.first().is_some_and(|(covered_by, _)| *covered_by <= reached)
            && let Some((_, client)) = self.settled.pop_first()
        {
            ended.extend(self.forget(&client));
        }
        ended
    }

    /// Calls `done` from a later [`Publishers::look`], when all peers have received what the client has published here, or
    /// at the deadline.
    pub(crate) fn wait(&mut self, client: ClientId, deadline: Instant, done: Done) {
        self.waiting.push(Waiting { client, deadline, done });
    }

    /// Whether somebody waits.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether there are neither tracked clients nor waiters.
    pub(crate) fn is_empty(&self) -> bool {
        self.parted.is_empty() && self.waiting.is_empty()
    }

    /// Whether all peers have received what this checkpoint covers.
    pub(crate) fn has_reached(&self, number: u64) -> bool {
        number <= self.reached
    }

    /// Whether all peers are known to have what the client has published here.
    fn has_received(&self, client: &ClientId) -> bool {
        match self.parted.get(client) {
            Some(known) => known.publishing == 0 && known.covered_by <= self.reached,
            None => self.forgotten <= self.reached,
        }
    }

    /// Whether somebody waits for a publish that no checkpoint covers yet.
    pub(crate) fn needs_checkpoint(&self, newest: u64) -> bool {
        self.waiting.iter().any(|waiting| {
            let known = self.parted.get(&waiting.client);
            let covered_by = known.map_or(self.forgotten, |known| known.covered_by);
            newest < covered_by && known.is_none_or(|known| known.publishing == 0)
        })
    }

    /// A new checkpoint. Its number was taken before the links were looked at.
    pub(crate) fn add_checkpoint(
        &mut self,
        number: u64,
        links: impl IntoIterator<Item = (NodeId, LinkProgress)>,
    ) {
        let awaited = |(peer, link): (NodeId, LinkProgress)| Some((peer, Awaited::new(&link)?));
        let checkpoint = Checkpoint { number, awaited: links.into_iter().filter_map(awaited).collect() };
        if CHECKPOINTS_MAX <= self.checkpoints.len() {
            let mut at = 0;
            self.checkpoints.retain(|_| {
                at += 1;
                at % 2 == 0
            });
        }
        // Two threads may make one at the same time.
        let place = self.checkpoints.partition_point(|known| known.number < number);
        self.checkpoints.insert(place, checkpoint);
    }

    /// Peers that have not received everything that some checkpoint covers.
    pub(crate) fn awaited_peers(&self) -> BTreeSet<NodeId> {
        self.checkpoints.iter().flat_map(|checkpoint| checkpoint.awaited.keys()).copied().collect()
    }

    /// Advances the checkpoints. `links` has the progress of each of [`Publishers::awaited_peers`], or `None`
    /// for a peer that is not waited for.
    pub(crate) fn look(&mut self, now: Instant, links: &BTreeMap<NodeId, Option<LinkProgress>>) -> Progress {
        while let Some(first) = self.checkpoints.front_mut() {
            first.awaited.retain(|peer, awaited| links.get(peer).is_none_or(|link| !awaited.has_come(*link)));
            if !first.awaited.is_empty() {
                break;
            }
            self.reached = self.reached.max(first.number);
            self.checkpoints.pop_front();
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        let over = waiting.extract_if(.., |it| it.deadline <= now || self.has_received(&it.client));
        let done = over.map(|it| it.done).collect();
        self.waiting = waiting;
        Progress { done, ended: self.settle() }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use flockmq_runtime::net::clock;

    use super::*;

    fn client(name: &str) -> ClientId {
        ClientId::parse(name, 64).unwrap()
    }

    /// This node, with links to two others.
    struct Node {
        publishers: Publishers,
        newest: u64,
        links: RefCell<BTreeMap<NodeId, LinkProgress>>,
        now: Instant,
    }

    impl Node {
        fn new() -> Self {
            let link = |id| {
                let link = LinkProgress { numbering: 7, last: 0, received: 0 };
                (NodeId::new(id), link)
            };
            let links = RefCell::new([1, 2].map(link).into());
            Self { publishers: Publishers::default(), newest: 0, links, now: clock::now() }
        }

        fn with_link(&self, peer: u128, act: impl FnOnce(&mut LinkProgress)) {
            act(self.links.borrow_mut().get_mut(&NodeId::new(peer)).unwrap());
        }

        /// Puts a publish on the links and returns the checkpoint that covers it.
        fn publish(&self) -> u64 {
            self.links.borrow_mut().values_mut().for_each(|link| link.last += 1);
            self.newest + 1
        }

        /// Disconnects a client whose last publish is covered by this checkpoint.
        fn part(&mut self, name: &str, covered_by: u64) {
            self.publishers.begin(&client(name));
            assert!(self.publishers.end(&client(name), covered_by).is_empty());
        }

        fn make_checkpoint(&mut self) {
            self.newest += 1;
            let links: Vec<_> = self.links.borrow().iter().map(|(peer, link)| (*peer, *link)).collect();
            self.publishers.add_checkpoint(self.newest, links);
        }

        fn look(&mut self) -> Vec<(ClientId, Stamp)> {
            if self.publishers.needs_checkpoint(self.newest) {
                self.make_checkpoint();
            }
            let awaited = self.publishers.awaited_peers().into_iter();
            let links = awaited.map(|peer| (peer, self.links.borrow().get(&peer).copied())).collect();
            let Progress { done, ended } = self.publishers.look(self.now, &links);
            done.into_iter().for_each(|done| done());
            ended
        }

        /// Another node asks for the client.
        fn ask_for(&mut self, name: &str) -> Arc<AtomicBool> {
            let is_answered = Arc::new(AtomicBool::new(false));
            let answer = Arc::clone(&is_answered);
            let done = Box::new(move || answer.store(true, Ordering::Relaxed));
            self.publishers.wait(client(name), self.now + Duration::from_secs(1), done);
            is_answered
        }

        #[track_caller]
        fn check(&mut self, is_answered: &AtomicBool, expected: bool) {
            self.look();
            assert_eq!(is_answered.load(Ordering::Relaxed), expected);
        }
    }

    #[test]
    fn takeover_waits_until_peers_have_received_the_clients_publishes() {
        let mut node = Node::new();
        let covered_by = node.publish();
        node.part("device", covered_by);
        let answer = node.ask_for("device");
        node.check(&answer, false);
        // Later publishes of other clients are not waited for.
        node.publish();
        node.with_link(1, |link| link.received = 1);
        node.check(&answer, false);
        node.with_link(2, |link| link.received = 1);
        node.check(&answer, true);
        assert!(node.publishers.is_empty());
    }

    #[test]
    fn takeover_of_an_idle_client_does_not_wait() {
        let mut node = Node::new();
        let old = node.publish();
        node.with_link(1, |link| link.received = 1);
        node.with_link(2, |link| link.received = 1);
        node.make_checkpoint();
        node.look();
        node.publish();
        for (name, covered_by) in [("silent", 0), ("old", old)] {
            node.part(name, covered_by);
            let answer = node.ask_for(name);
            node.check(&answer, true);
        }
        let answer = node.ask_for("stranger");
        node.check(&answer, true);
    }

    #[test]
    fn takeover_waits_for_a_will_being_published() {
        let mut node = Node::new();
        node.publishers.begin(&client("device"));
        let answer = node.ask_for("device");
        node.check(&answer, false);
        let covered_by = node.publish();
        node.publishers.note(&client("device"), covered_by);
        assert!(node.publishers.end(&client("device"), 0).is_empty());
        node.check(&answer, false);
        node.with_link(1, |link| link.received = 1);
        node.with_link(2, |link| link.received = 1);
        node.check(&answer, true);
    }

    #[test]
    fn checkpoint_wait_skips_unlinked_peers_and_times_out_on_slow_ones() {
        for is_gone in [true, false] {
            let mut node = Node::new();
            let covered_by = node.publish();
            node.part("device", covered_by);
            node.with_link(1, |link| link.received = 1);
            let answer = node.ask_for("device");
            node.check(&answer, false);
            if is_gone {
                node.links.borrow_mut().remove(&NodeId::new(2));
            } else {
                node.now += Duration::from_secs(1);
            }
            node.check(&answer, true);
        }
        // A different numbering means that the link was replaced.
        let mut node = Node::new();
        let covered_by = node.publish();
        node.part("device", covered_by);
        let answer = node.ask_for("device");
        node.check(&answer, false);
        for peer in [1, 2] {
            node.with_link(peer, |link| *link = LinkProgress { numbering: 8, last: 1, received: 0 });
        }
        node.check(&answer, true);
    }

    #[test]
    fn checkpoint_covers_unsent_spooled_messages() {
        let mut node = Node::new();
        node.with_link(1, |link| link.last = 3);
        node.part("device", 1);
        let answer = node.ask_for("device");
        node.check(&answer, false);
        // All of them are on the link, with a later one behind them.
        node.with_link(1, |link| (link.last, link.received) = (4, 2));
        node.check(&answer, false);
        node.with_link(1, |link| link.received = 3);
        node.check(&answer, true);
    }

    /// Otherwise no claim would reach this node, since claims ask only the nodes in the session registry.
    #[test]
    fn session_stays_in_the_registry_until_its_publishes_are_received() {
        let stamp = |time| Stamp { time, node: NodeId::new(9) };
        let mut node = Node::new();
        assert!(!node.publishers.end_later(&client("device"), stamp(1)));
        node.publishers.begin(&client("device"));
        assert!(node.publishers.end_later(&client("device"), stamp(1)));
        assert_eq!(
            node.publishers.end(&client("device"), 0),
            [(client("device"), stamp(1))],
            "nothing is under way"
        );

        let covered_by = node.publish();
        node.publishers.begin(&client("device"));
        assert!(node.publishers.end_later(&client("device"), stamp(2)));
        assert!(node.publishers.end(&client("device"), covered_by).is_empty());
        node.make_checkpoint();
        assert!(node.look().is_empty());
        node.with_link(1, |link| link.received = 1);
        node.with_link(2, |link| link.received = 1);
        assert_eq!(node.look(), [(client("device"), stamp(2))]);
    }

    #[test]
    fn evicted_clients_are_covered_by_a_common_checkpoint() {
        let mut node = Node::new();
        let covered_by = node.publish();
        for number in 0..=PARTED_MAX {
            node.part(&number.to_string(), covered_by);
        }
        assert_eq!(node.publishers.parted.len(), PARTED_MAX);
        let first = node.publishers.settled.first().cloned();
        assert!(first.is_some_and(|(_, first)| first != client("0")), "the first in their order have gone");
        let answer = node.ask_for("0");
        node.check(&answer, false);
        node.with_link(1, |link| link.received = 1);
        node.with_link(2, |link| link.received = 1);
        node.check(&answer, true);
    }

    /// The number of checkpoints is bounded, and none counts as reached before its publishes are received.
    #[test]
    fn checkpoints_that_are_left_out_are_covered_by_later_ones() {
        let mut node = Node::new();
        let covered: Vec<u64> = (0..1_000)
            .map(|_| {
                let covered_by = node.publish();
                node.make_checkpoint();
                covered_by
            })
            .collect();
        assert!(node.publishers.checkpoints.len() <= CHECKPOINTS_MAX + 1);
        for received in 0..=1_000_usize {
            node.with_link(1, |link| link.received = 1_000);
            node.with_link(2, |link| link.received = received as u64);
            node.look();
            let reached = covered.iter().take_while(|covered_by| node.publishers.has_reached(**covered_by));
            assert!(reached.count() <= received, "{received}");
        }
        assert!(node.publishers.has_reached(covered[999]));
    }
}

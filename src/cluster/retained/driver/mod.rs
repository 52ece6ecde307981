//! Drives the replication of retained messages: compares digests with peers, requests missing entries,
//! answers requests, and collects tombstones that every node has seen.

mod answers;
mod link;
mod stream;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::TopicFilter;
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::{debug, info, warn};
use parking_lot::Mutex;

use self::link::RetainedLink;
use super::frame::{FINGERPRINTS_MAX, PrivateFetch, PrivateSubscribe, RetainedDigest};
use super::{Answer, Ask, BUCKETS, Hashes, Repair, RetainedStore, RetainingClient};
use crate::context::Context;
use crate::frame::feature_bits::FEATURE_DISK;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::PeerState;
use crate::node_id::{NodeId, first_number};
use crate::stamp::Stamp;

/// Maximum number of local entries that one repair request covers. Each is a fingerprint in the frame.
const ASK_ENTRIES_MAX: usize = 16_384;
const _: () = assert!(ASK_ENTRIES_MAX <= FINGERPRINTS_MAX);
/// Set in the request numbers of fetches for new subscriptions.
const FETCH_BIT: u64 = 1 << 63;
/// Operator advice for a peer with a different retained mode.
const RETAINED_MODE_ADVICE: &str = "it uses a different retained mode from this node, so new subscribers miss some \
     messages: give all nodes the same retained.mode";

/// Whether this request number belongs to a fetch.
fn is_fetch(ask: u64) -> bool {
    ask & FETCH_BIT != 0
}

/// Replicates retained messages, or fetches them from the nodes that keep them.
pub struct RetainedDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    /// Never held together with another lock.
    repair: Mutex<Repair>,
    /// Sequence counter for fetches of retained messages.
    fetch_seq: AtomicU64,
    /// Rounds so far.
    rounds: AtomicU64,
}

impl RetainedDriver {
    pub(crate) fn new(context: &Arc<Context>, membership: &Arc<MembershipDriver>) -> Arc<Self> {
        let first = first_number(context.identity.incarnation);
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            repair: Mutex::new(Repair::new(first, ASK_ENTRIES_MAX)),
            fetch_seq: AtomicU64::new(first),
            rounds: AtomicU64::default(),
        })
    }

    /// In fetch mode, requests the retained messages that match a new subscription from every linked peer.
    /// `begun` gets the request number before any answer can arrive. Returns the peers that were asked.
    ///
    /// Unlinked peers are skipped; they have not been sent the subscription's route either.
    pub fn fetch_retained(&self, filter: &TopicFilter, begun: impl FnOnce(u64)) -> BTreeSet<NodeId> {
        let id = FETCH_BIT | self.fetch_seq.fetch_add(1, Ordering::Relaxed);
        begun(id);
        let linked: Vec<NodeId> = self
            .membership
            .with_peers(|peers| peers.iter().filter(|(_, peer)| peer.link_up).map(|(id, _)| id).collect());
        let mut asked = BTreeSet::new();
        for link in linked.into_iter().filter_map(|peer| self.context.links.get(peer)) {
            if link.keeps_own_retained() {
                link.state::<RetainedLink>().fetch(PrivateFetch { id, filter: filter.clone() });
                link.wake_control();
                asked.insert(link.peer);
            }
        }
        asked
    }

    /// Whether the peer keeps only the retained messages that were published there.
    #[must_use]
    pub fn keeps_own_retained(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.keeps_own_retained())
    }

    /// Whether a live peer's latest digest showed that it has all of this node's retained messages.
    #[must_use]
    pub fn retained_is_elsewhere(&self) -> bool {
        self.membership.open_peers(|id, _| id).into_iter().any(|id| self.retained_agrees(id) == Some(true))
    }

    /// Whether this node has just paused, so that input from its clients may be stale.
    #[must_use]
    pub fn has_just_paused(&self) -> bool {
        self.context.pauses.watch().suspects_any(now(), self.context.stamp())
    }

    /// Whether a retained PUBLISH must wait, because its connection began at `epoch`, before a recent pause ended.
    #[must_use]
    pub fn suspects(&self, epoch: Stamp) -> bool {
        self.context.pauses.watch().suspects(now(), self.context.stamp(), epoch)
    }

    /// The stamp for a retained PUBLISH; an old one if the packet may be stale. `elsewhere` is the stamp of the topic's
    /// message, if the same client has written it at another node.
    #[must_use]
    pub fn stamp_publish(&self, writer: RetainingClient, elsewhere: Option<Stamp>) -> Stamp {
        let mut pause = self.context.pauses.watch();
        let fresh = self.context.stamp();
        match writer.has_copies {
            true => pause.stamp_copied(now(), fresh, writer.epoch, self.context.is_frozen()),
            false => pause.stamp(now(), fresh, writer.epoch, elsewhere),
        }
    }

    fn store(&self) -> Option<&dyn RetainedStore> {
        self.context.inbound()?.retained()
    }

    /// This node's digest of retained messages, for a peer.
    fn retained_digest(&self) -> Option<RetainedDigest> {
        let mut digest = None;
        if self.context.settings.retained_fetch {
            return None; // In fetch mode, nodes store different messages.
        }
        self.store()?.look_at(&mut |replica, _| {
            // Take the timestamp under the lock, so the hashes include all earlier local writes.
            let time = self.context.pauses.watch().settled_time(now(), self.context.stamp());
            digest = Some((time, Box::new(replica.hashes())));
        });
        let (time, hashes) = digest?;
        let is_ready = self.membership.has_been_ready() && !self.membership.is_leaving();
        Some(RetainedDigest { is_ready, time, hashes })
    }

    /// Handles a peer's digest of retained messages.
    fn on_retained_digest(&self, peer: NodeId, digest: &RetainedDigest) {
        let Some(store) = self.store() else { return };
        // A peer whose clock is too far ahead is neither asked for entries nor waited for.
        let is_kept = self.context.observe(peer, Stamp { time: digest.time, node: peer });
        if self.context.settings.retained_fetch {
            return;
        }
        let mut ours: Option<Hashes> = None;
        store.note(&mut |replica| {
            if is_kept {
                replica.compare(peer, digest.time, &digest.hashes);
            }
            ours = Some(replica.hashes());
        });
        let Some(ours) = ours else { return };
        let theirs = if is_kept { &*digest.hashes } else { &ours };
        self.repair.lock().on_digest(peer, digest.is_ready, theirs, &ours);
        self.ask_for_retained(now());
    }

    /// Sends the next repair request, if any.
    fn ask_for_retained(&self, now: Instant) {
        let Some(store) = self.store().filter(|_| self.repair.lock().may_ask()) else { return };
        let mut own: Option<(Hashes, Vec<usize>)> = None;
        store.look_at(&mut |replica, _| {
            let lens = (0..=u8::MAX).map(|bucket| replica.bucket_len(bucket)).collect();
            own = Some((replica.hashes(), lens));
        });
        let Some((ours, lens)) = own else { return };
        if seeded_bugs::has(Bug::RetainedUnasked) {
            return;
        }
        let ask = self.repair.lock().next(now, &ours, |bucket| lens[usize::from(bucket)]);
        let Some(ask) = ask else { return };
        debug!(
            peer = self.context.name_of(ask.peer),
            buckets = ask.buckets.len(),
            "retained messages differ"
        );
        self.context.counters.cluster_repairs.get_or_create(&ReasonLabel { reason: "retained" }).inc();
        if let Some(link) = self.context.links.get(ask.peer) {
            link.state::<RetainedLink>().ask(ask);
            link.wake_control();
        }
    }

    /// Builds the frame of a repair request from this node's current fingerprints.
    fn private_subscribe(&self, ask: &Ask) -> Option<PrivateSubscribe> {
        let mut buckets = Vec::with_capacity(ask.buckets.len());
        self.store()?.look_at(&mut |replica, _| {
            let mut left = FINGERPRINTS_MAX;
            for bucket in &ask.buckets {
                // Without fingerprints the peer sends the whole bucket.
                let fits = replica.bucket_len(*bucket) <= left;
                let have = if fits { replica.fingerprints(*bucket) } else { Vec::new() };
                left -= have.len();
                buckets.push((*bucket, have));
            }
        });
        Some(PrivateSubscribe { id: ask.id, buckets })
    }

    /// A part of an answer to this node has arrived.
    fn on_retain_progress(&self, ask: u64) {
        let now = now();
        self.repair.lock().on_progress(now, ask);
        if !self.membership.has_been_ready() {
            self.context.prolong_join(now);
        }
    }

    /// Extends the timeouts of requests to this peer while a long frame from it is arriving.
    fn on_arriving(&self, now: Instant, peer: NodeId) {
        self.repair.lock().on_arriving(now, peer);
        if let Some(inbound) = self.context.inbound() {
            inbound.on_arriving(now, peer);
        }
    }

    /// An answer to this node is complete.
    fn on_retain_done(&self, ask: u64) {
        let Some(store) = self.store() else { return };
        let mut ours: Option<Hashes> = None;
        store.look_at(&mut |replica, _| ours = Some(replica.hashes()));
        if let Some(ours) = ours {
            self.repair.lock().on_done(now(), ask, &ours);
            self.ask_for_retained(now());
        }
    }

    /// There is no link to the peer.
    pub(crate) fn on_link_gone(&self, peer: NodeId) {
        self.repair.lock().on_gone(peer);
        if let Some(link) = self.context.links.get(peer) {
            link.state::<RetainedLink>().take_ask();
            link.state::<RetainedLink>().take_fetches();
        }
        if let Some(inbound) = self.context.inbound() {
            inbound.on_fetched(now(), peer, None);
        }
    }

    /// Logs a mismatch of retained modes, which makes nodes miss some of each other's messages.
    fn compare_retained_modes(&self, peer: NodeId) {
        let Some(link) = self.context.links.get(peer) else { return };
        let differs = link.is_greeted() && link.keeps_own_retained() != self.context.settings.retained_fetch;
        if !link.state::<RetainedLink>().note_retained_mode(differs) {
            return;
        }
        if differs {
            warn!(peer = self.context.name_of(peer), "{RETAINED_MODE_ADVICE}");
        } else {
            info!(peer = self.context.name_of(peer), "the peer now uses the same retained mode as this node");
        }
    }

    /// Operator advice if the peer's retained mode differs; otherwise empty.
    pub(crate) fn retained_mode_advice(&self, peer: NodeId) -> &'static str {
        match self.context.links.get(peer) {
            Some(link) if link.state::<RetainedLink>().differs_in_retained() => RETAINED_MODE_ADVICE,
            Some(_) | None => "",
        }
    }

    /// Handles a new incarnation of the peer.
    pub(crate) fn on_peer_restarted(&self, peer: NodeId) {
        self.repair.lock().on_gone(peer);
        if let Some(link) = self.context.links.get(peer) {
            link.state::<RetainedLink>().with_answer(|answer| *answer = None);
            link.state::<RetainedLink>().with_fetch_answers(|answers| answers.clear());
        }
        if let Some(store) = self.store() {
            store.note(&mut |replica| {
                replica.on_restarted(peer);
                replica.recall_deletions(now());
            });
        }
    }

    /// Times out repair requests, sends the next one, and collects the tombstones of one bucket.
    pub(crate) fn on_round(&self, now: Instant) {
        let Some(store) = self.store() else { return };
        self.repair.lock().on_timeout(now);
        self.follow_owners();
        self.ask_for_retained(now);
        // Include peers that have left: they may return with old messages on their disks.
        let peers: Vec<NodeId> = self.membership.with_peers(|peers| peers.iter().map(|(id, _)| id).collect());
        let round = self.rounds.fetch_add(1, Ordering::Relaxed);
        let bucket = (round % BUCKETS as u64) as u8;
        store.note(&mut |replica| {
            replica.collect(now, bucket, &peers);
            self.context.counters.retained_tombstones.set(replica.tombstones() as i64);
        });
    }

    /// Whether this node has the retained messages of one node that is ready, or has waited long enough for them.
    pub(crate) fn has_retained(&self, grace_is_over: bool) -> bool {
        if self.context.is_join_over() || self.store().is_none() || self.context.settings.retained_fetch {
            return true;
        }
        let live: Vec<NodeId> = self.membership.with_peers(|peers| {
            peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live).map(|(id, _)| id).collect()
        });
        let takes_part = |peer: &NodeId| {
            self.context.links.get(*peer).is_some_and(|link| link.is_greeted() && !link.keeps_own_retained())
        };
        let live: Vec<NodeId> = live.into_iter().filter(takes_part).collect();
        let repair = self.repair.lock();
        let all_have_spoken = live.into_iter().all(|peer| repair.agrees(peer).is_some());
        (all_have_spoken || grace_is_over) && repair.is_in_step()
    }

    /// Whether a linked peer has said in its digest that it is ready.
    pub(crate) fn has_ready_peer(&self) -> bool {
        self.repair.lock().has_ready_peer()
    }

    /// Whether the peer's latest retained digest matched this node's.
    pub(crate) fn retained_agrees(&self, peer: NodeId) -> Option<bool> {
        self.repair.lock().agrees(peer)
    }
}

/// The stream of the peer's log for which this node has asked for its messages; 0 if there is none.
#[derive(Default)]
struct CopiedStream(AtomicU64);

/// Second copies in fetch mode. A standby keeps its owner's retained messages aside, and adopts them if the owner will
/// not bring them back.
impl RetainedDriver {
    /// Whether this node is a standby of the peer.
    #[must_use]
    pub fn keeps_copies_for(&self, peer: NodeId) -> bool {
        self.context.queues.get(peer).is_some_and(|queue| queue.log_stream.load(Ordering::Relaxed) != 0)
    }

    /// Requests the peer's tombstones, and as its standby also its messages. Nothing else is compared in fetch mode.
    fn ask_in_fetch_mode(&self, peer: NodeId) {
        let Some(link) = self.context.links.get(peer) else { return };
        if self.context.settings.retained_fetch && link.keeps_own_retained() {
            let id = self.next_number() | if self.keeps_copies_for(peer) { 0 } else { FETCH_BIT };
            link.state::<RetainedLink>().ask(Ask { id, peer, buckets: (0..=u8::MAX).collect() });
            link.wake_control();
        }
    }

    /// Requests the messages of peers that have made this node their standby, and drops those of former owners.
    fn follow_owners(&self) {
        let Some(store) = self.store().filter(|_| self.context.settings.retained_fetch) else { return };
        for link in self.context.links.all() {
            let stream = link.queue.log_stream.load(Ordering::Relaxed);
            match link.state::<CopiedStream>().0.swap(stream, Ordering::Relaxed) {
                known if known == stream => {}
                _ if stream == 0 => store.drop_copies(link.peer),
                _ => self.ask_in_fetch_mode(link.peer),
            }
        }
    }

    /// Handles a peer that is down or has left. One with a disk is expected to return with its messages.
    pub(crate) fn on_peer_away(&self, peer: NodeId) {
        if self.context.links.get(peer).is_some_and(|link| !link.has(FEATURE_DISK)) {
            self.adopt_copies(peer);
        }
    }

    /// Makes a peer's messages this node's own, and sends them to this node's standbys.
    pub(crate) fn adopt_copies(&self, owner: NodeId) {
        let messages = self.store().map_or(0, |store| store.adopt_copies(now(), owner));
        if messages == 0 {
            return;
        }
        info!(owner = self.context.name_of(owner), messages, "retained messages taken over in a failover");
        for link in self.context.links.all() {
            if link.peer != owner && link.queue.is_standby.load(Ordering::Relaxed) {
                let everything = (0..=u8::MAX).map(|bucket| (bucket, Vec::new())).collect();
                self.start_answer(&link, Answer::new(self.next_number(), everything));
            }
        }
    }

    fn next_number(&self) -> u64 {
        self.fetch_seq.fetch_add(1, Ordering::Relaxed) & !FETCH_BIT
    }
}

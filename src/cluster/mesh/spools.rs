//! Drives the messages that peers have to keep for persistent sessions: into the row of each peer, onto its link as there is
//! room, and onto this node's disk when the peer does not keep them in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Mesh;
use crate::cluster::absent::OfflineInterest;
use crate::cluster::congestion::Congestion;
use crate::cluster::depot::{PeerQueue, SpoolStore};
use crate::cluster::frame::{Entrust, EntrustShared, Kept, Publish};
use crate::cluster::link::Link;
use crate::cluster::node_id::NodeId;
use crate::cluster::outbox::{Claim, Share};
use crate::cluster::routes::{Change, Delta, RouteKey, Scanned, Snapshot};
use crate::cluster::spool::{Gone, Next, Purpose, Spool, SpooledMessage};
use crate::log_position::LogPosition;
use crate::message::{DurabilityWait, Keep, Message, MessageId, Qos};
use crate::metrics::{Account, Arrival, Departure, DropReason, PeerLabel, Place};
use crate::net::clock::now;
use crate::topic::SubscriptionFilter;

/// Such messages have their own share of a link's buffer: others do not wait long behind them, nor they for a pause between those.
const LASTING: Claim = Claim::Share(Share::Lasting);
/// How many looks a message that is not kept in time has within that time.
const LOOKS_PER_TIMEOUT: u32 = 5;
/// The shortest pause between two looks.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(10);
/// How long a part of a table waits for the connection with the rest.
const PART_KEPT: Duration = Duration::from_secs(60);
/// How often it is looked for messages that are too old.
const SWEEP_PAUSE: Duration = Duration::from_secs(5);

impl Mesh {
    /// What is between this node and a peer, whether there is a link or not.
    pub(in crate::cluster) fn depot(&self, peer: NodeId) -> Arc<PeerQueue> {
        let mut depots = self.depots.lock();
        let depot = depots.entry(peer).or_insert_with(|| {
            let spool = Spool::new(self.identity.incarnation, self.settings.spool_bytes_max);
            let congestion = Congestion::new(self.settings.spool_bytes_max, Arc::clone(&self.congested));
            Arc::new(PeerQueue::new(peer, spool, Account::new(&self.metrics, Place::Spools), congestion))
        });
        Arc::clone(depot)
    }

    /// Whether what is acknowledged has to outlive this node.
    pub(super) fn awaits_disk(&self) -> bool {
        self.spool_store().is_some_and(|keeper| keeper.is_waited_for())
    }

    /// Whether messages that this node has to keep are to wait at their senders: its disk is full.
    pub(in crate::cluster) fn is_disk_full(&self) -> bool {
        self.spool_store().is_some_and(|keeper| keeper.is_full())
    }

    pub(super) fn spool_store(&self) -> Option<&dyn SpoolStore> {
        self.inbound.get().and_then(|inbound| inbound.spool_store())
    }

    /// Puts a message into a peer's row. With a disk, what the acknowledgement to the publisher has to wait for is either
    /// written in this turn, or added to `durability_wait`. `claim` is `None` for a peer that is away. False when there is no room.
    pub(in crate::cluster) fn entrust(
        &self,
        link: &Link,
        id: MessageId,
        purpose: Purpose,
        message: &Arc<Message>,
        claim: Option<Claim>,
        durability_wait: &mut DurabilityWait,
    ) -> bool {
        let (depot, keeper) = (&link.depot, self.spool_store());
        let (is_down, keeps_any) = (claim.is_none(), 0 < self.settings.spool_bytes_max);
        let is_promised = claim == Some(Claim::Promised) && keeps_any && !depot.congestion.is_stuck();
        let gone = {
            let mut spool = depot.spool();
            // With the lock held, so that times and numbers are in the order of the row.
            let (now, number) = (now(), self.entrusted_seq.fetch_add(1, Ordering::Relaxed) + 1);
            let mark = LogPosition { incarnation: id.incarnation, seq: number };
            let until = now.checked_add(self.settings.spool_age_max).unwrap_or(now);
            let entrusted =
                SpooledMessage { mark, seq: id.seq, purpose, until, message: Arc::clone(message) };
            if is_promised {
                spool.append_promised(now, entrusted, is_down);
            } else if spool.append(now, entrusted, is_down).is_err() {
                return false;
            }
            depot.on_added(&spool, Arrival::Published, 1);
            match keeper {
                Some(keeper) if is_down || spool.has_stored() || is_for_own_disk(keeper, message) => {
                    self.store(keeper, depot, &mut spool, now);
                }
                Some(keeper) if keeper.is_waited_for() && message.qos() != Qos::AtMostOnce => {
                    durability_wait.add(Arc::clone(&depot.safe) as Arc<dyn Keep>, number);
                }
                _ => {}
            }
            self.send_entrusted(link, &mut spool, now);
            self.settle(depot, &mut spool)
        };
        self.see_off(depot, gone);
        true
    }

    /// Puts what comes next onto the link, as far as there is room. True when there was something.
    fn send_entrusted(&self, link: &Link, spool: &mut Spool, now: Instant) -> bool {
        // An earlier release takes them as any others, and has nothing more to say of them.
        let is_told = link.knows_entrusting();
        let mut frame = Vec::new();
        let mut has_sent = false;
        while let Some(Next { message, before, is_late }) = spool.next(now) {
            let SpooledMessage { mark, seq, purpose, message, .. } = message;
            let is_new = mark.incarnation == self.identity.incarnation;
            let is_awaited = |keeper| is_for_own_disk(keeper, message);
            if is_new && !link.depot.safe.has_kept(mark.seq) && self.spool_store().is_some_and(is_awaited) {
                break;
            }
            let publication = message.publication();
            // It has not expired, or it would not come next.
            let Ok(publish) = Publish::new(*seq, &publication, || now) else { break };
            let mark = *mark;
            if !link.outbox.with(|buffer| buffer.has_room(publish.encoded_len(), LASTING)) {
                break; // Its writer goes on when the peer has taken some.
            }
            frame.clear();
            let is_encoded = match purpose {
                Purpose::Share(_) if !link.keeps_for_groups() => false,
                Purpose::Share(share) => share.share().is_some_and(|name| {
                    let (share, filter) = (name.clone(), share.filter.clone());
                    EntrustShared { mark, before, share, filter, publish }.encode(&mut frame).is_ok()
                }),
                _ if !is_told => publish.encode(&mut frame).is_ok(),
                Purpose::Deliver | Purpose::Retain(_) => {
                    let stamp = purpose.stamp();
                    Entrust { mark, before, is_late, stamp, publish }.encode(&mut frame).is_ok()
                }
            };
            match is_encoded && link.outbox.push_filler(&frame, LASTING).is_ok() {
                true => spool.on_sent(),
                false if is_encoded => break,
                // It is nothing that the peer understands.
                false => {
                    spool.skip();
                    link.depot.on_removed(spool, Departure::Dropped, 1);
                    self.metrics.dropped(DropReason::LinkFull).inc();
                }
            }
            if !is_told {
                let kept = spool.on_kept(mark);
                link.depot.on_removed(spool, Departure::Delivered, kept);
            }
            has_sent = true;
        }
        has_sent
    }

    /// Goes on with what waits for a peer, and answers its fences when nothing does. True when there was something.
    pub(in crate::cluster) fn go_on_entrusting(&self, link: &Link) -> bool {
        if !link.depot.is_behind() {
            self.answer_fences(link);
            return false;
        }
        let (has_sent, gone) = {
            let mut spool = link.depot.spool();
            let has_sent = self.send_entrusted(link, &mut spool, now());
            (has_sent, self.settle(&link.depot, &mut spool))
        };
        self.see_off(&link.depot, gone);
        self.answer_fences(link);
        has_sent
    }

    /// The peer says how far it has got; `is_first` on a new connection.
    pub(in crate::cluster) fn on_kept(&self, link: &Link, kept: Kept, is_first: bool) {
        let gone = {
            let mut spool = link.depot.spool();
            if is_first {
                spool.open(kept.taken);
            }
            let kept = spool.on_kept(kept.kept);
            link.depot.on_removed(&spool, Departure::Delivered, kept);
            self.settle(&link.depot, &mut spool)
        };
        self.see_off(&link.depot, gone);
        if is_first {
            self.answer_fences(link);
            link.outbox.wake();
        }
    }

    /// What was taken from the peer so far has this ticket: the peer is told when it is written.
    pub(in crate::cluster) fn await_kept(&self, depot: &Arc<PeerQueue>, ticket: u64) {
        if let Some(inbound) = self.inbound.get().map(Arc::clone) {
            depot.on_taken(ticket, Arc::new(move |ticket, then| inbound.when_written(ticket, then)));
        }
    }

    /// The connection to the peer has ended.
    pub(in crate::cluster) fn stop_entrusting(&self, link: &Link) {
        let mut spool = link.depot.spool();
        spool.close();
        link.depot.note_standing(&spool);
    }

    /// What was on its way to the peer is lost.
    pub(super) fn on_entrusted_lost(&self, link: &Link) {
        let mut spool = link.depot.spool();
        spool.on_lost();
        link.depot.note_standing(&spool);
    }

    /// Writes down what came until `since` and is not written yet. What waits for that is sent then.
    fn store(&self, keeper: &dyn SpoolStore, depot: &Arc<PeerQueue>, spool: &mut Spool, since: Instant) {
        // With the lock held, so that nothing is let go before it is written.
        let lasting = spool.store(since).filter(|entrusted| entrusted.message.qos() != Qos::AtMostOnce);
        let ticket = lasting.map(|entrusted| keeper.keep(depot.peer, entrusted)).max();
        let (Some(ticket), Some(inbound)) = (ticket, self.inbound.get()) else { return };
        let (through, depot, link) = (spool.stored_through(), Arc::clone(depot), self.known_link(depot.peer));
        let written = move || {
            depot.safe.reach(through);
            link.iter().for_each(|link| link.outbox.wake());
        };
        inbound.when_written(ticket, Box::new(written));
    }

    /// The end of every change of a row, before its lock is let go.
    pub(super) fn settle(&self, depot: &PeerQueue, spool: &mut Spool) -> (Gone, u64) {
        let gone = spool.take_gone();
        depot.on_removed(spool, Departure::Dropped, (gone.expired + gone.too_old) as usize);
        depot.note_standing(spool);
        (gone, spool.gone_through())
    }

    pub(super) fn see_off(&self, depot: &PeerQueue, (gone, through): (Gone, u64)) {
        self.relieve_depot(depot);
        let Gone { expired, too_old, stored } = gone;
        if 0 < expired {
            self.metrics.dropped(DropReason::Expired).inc_by(expired);
        }
        if 0 < too_old {
            warn!(peer = %depot.peer.short(), messages = too_old, "messages have waited too long for a peer");
            self.metrics.dropped(DropReason::SpoolTooOld).inc_by(too_old);
        }
        if let Some(keeper) = self.spool_store()
            && !stored.is_empty()
        {
            keeper.let_go(depot.peer, &stored);
        }
        depot.safe.reach(through);
    }

    /// The peer has left, with persistent sessions that come back with it: their messages are kept until then.
    pub(super) fn begin_absence(&self, peer: NodeId) {
        if !self.link(peer).keeps_sessions() {
            self.forget_wanted(peer, LogPosition::MAX);
            return;
        }
        let Some(mut scan) = self.routes.read().start_scan(peer) else { return };
        while self.routes.read().scan(&mut scan) == Scanned::More {}
        let keys = scan.take_snapshot().keys;
        let wanted: Vec<SubscriptionFilter> = keys.iter().filter_map(wanted_by_sessions).collect();
        self.absent.rcu(|absent| {
            let mut absent = OfflineInterest::clone(absent);
            absent.insert(peer, wanted.iter().cloned());
            absent
        });
    }

    /// The peer's own routes say what it wants, or nobody waits for it.
    pub(super) fn end_absence(&self, peer: NodeId) {
        if self.absent.load().contains(peer) {
            self.absent.rcu(|absent| {
                let mut absent = OfflineInterest::clone(absent);
                absent.remove(peer);
                absent
            });
        }
    }

    /// Notes on the disk what the persistent sessions of a peer want: this node may be started anew while the peer is away.
    pub(super) fn note_wanted(&self, delta: &Delta) {
        let Some(keeper) = self.keeper_for(delta.owner) else { return };
        if delta.since.seq == 0 {
            keeper.forget_wanted(delta.owner, delta.since);
        }
        let wanted = |change: &Change| {
            let filter = wanted_by_sessions(change.key())?;
            Some((filter, matches!(change, Change::Advertise(_))))
        };
        let changes: Vec<_> = delta.changes.iter().filter_map(wanted).collect();
        if !changes.is_empty() {
            keeper.note_wanted(delta.owner, delta.end(), changes);
        }
    }

    /// The same for a part of a whole table.
    pub(super) fn note_all_wanted(&self, snapshot: &Snapshot, keys: &[RouteKey]) {
        let Some(keeper) = self.keeper_for(snapshot.owner) else { return };
        let wanted = keys.iter().filter_map(wanted_by_sessions).map(|filter| (filter, true));
        keeper.note_wanted(snapshot.owner, snapshot.position, wanted.collect());
    }

    pub(super) fn forget_wanted(&self, peer: NodeId, before: LogPosition) {
        if let Some(keeper) = self.spool_store() {
            keeper.forget_wanted(peer, before);
        }
    }

    /// The disk, unless the peer is known to have none: then its sessions do not come back.
    fn keeper_for(&self, peer: NodeId) -> Option<&dyn SpoolStore> {
        let is_lost = |link: Arc<Link>| link.version().is_some() && !link.keeps_sessions();
        self.spool_store().filter(|_| !self.known_link(peer).is_some_and(is_lost))
    }

    /// What an earlier life of this node has noted. It holds until the peers say themselves what they want.
    pub(in crate::cluster) fn recover_wanted(&self, wanted: BTreeMap<NodeId, Vec<SubscriptionFilter>>) {
        let mut absent = OfflineInterest::default();
        wanted.into_iter().for_each(|(peer, filters)| absent.insert(peer, filters));
        self.absent.store(Arc::new(absent));
    }

    /// Peers whose persistent sessions come back with them, as far as this node knows.
    pub(super) fn returning(&self) -> BTreeSet<NodeId> {
        let mut returning: BTreeSet<NodeId> = self.absent.load().ids().collect();
        returning.extend(self.links_that(Link::keeps_sessions));
        // Of those that this node has never met others know it, or they would have dropped their routes.
        let unmet = self.links_that(|link| link.version().is_none());
        let routes = self.routes.read();
        returning.extend(unmet.into_iter().filter(|peer| 0 < routes.routes_of(*peer)));
        returning
    }

    /// Gives up nodes that were not met in all the time after which others are cleaned away.
    fn give_up_absent(&self) {
        let Some(autoclean) = self.settings.autoclean.filter(|autoclean| *autoclean <= self.age()) else {
            return;
        };
        let absent: Vec<NodeId> = self.absent.load().ids().collect();
        let unmet = |peer: &NodeId| self.with_peers(|peers| peers.get(*peer).is_none());
        for peer in absent.into_iter().filter(unmet) {
            info!(peer = %peer.short(), after = ?autoclean, "peer not met since the start: nothing is kept for it");
            self.on_ended(peer);
        }
    }

    /// Nobody waits for this peer any more.
    pub(super) fn forget_depot(&self, peer: NodeId) {
        let depot = {
            let mut depots = self.depots.lock();
            // Should it return, what it has entrusted to this node is known for longer.
            match depots.get(&peer).is_some_and(|depot| depot.standing().0 == LogPosition::default()) {
                true => depots.remove(&peer),
                false => depots.get(&peer).map(Arc::clone),
            }
        };
        depot.inspect(|depot| self.empty_depot(depot, DropReason::PeerForgotten));
    }

    /// The persistent sessions of a peer are gone with its life, unless it has a disk: then they want what is here. What an
    /// earlier life of this node has left for a peer that was not met yet is for such sessions.
    pub(in crate::cluster) fn on_life_over(&self, link: &Link) {
        let may_return = link.version().is_none() && self.spool_store().is_some();
        if !link.keeps_sessions() && !may_return {
            self.empty_depot(&link.depot, DropReason::PeerDown);
        }
    }

    /// The peer is down.
    pub(super) fn on_depot_down(&self, link: &Link) {
        let (dropped, gone) = {
            let mut spool = link.depot.spool();
            let dropped = spool.on_down();
            link.depot.on_removed(&spool, Departure::Dropped, dropped as usize);
            (dropped, self.settle(&link.depot, &mut spool))
        };
        self.see_off(&link.depot, gone);
        self.metrics.dropped(DropReason::PeerDown).inc_by(dropped);
    }

    /// This life of this node is over for the others. Its next one sends what is on the disk.
    pub(super) fn on_parted(&self, peer: NodeId) {
        if self.spool_store().is_none() {
            self.empty_depot(&self.depot(peer), DropReason::PeerDown);
        }
    }

    /// Drops what waits for a peer, which will not take it.
    fn empty_depot(&self, depot: &PeerQueue, reason: DropReason) {
        let (dropped, gone) = {
            let mut spool = depot.spool();
            let dropped = spool.clear();
            depot.on_removed(&spool, Departure::Dropped, dropped as usize);
            (dropped, self.settle(depot, &mut spool))
        };
        self.see_off(depot, gone);
        if 0 < dropped {
            warn!(peer = %depot.peer.short(), messages = dropped, "messages that waited for a peer given up");
            self.metrics.dropped(reason).inc_by(dropped);
        }
    }

    /// Has what a peer does not keep in time written to the disk, until the cluster stops.
    pub(in crate::cluster) async fn run_depots(&self) {
        let timeout = self.settings.forward_timeout;
        let pause = (timeout / LOOKS_PER_TIMEOUT).max(LOOK_PAUSE_MIN);
        // What comes just after a look is seen by the next one.
        let looks_max = (timeout.as_millis() / pause.as_millis()).saturating_sub(1) as usize;
        let looks_per_part = (PART_KEPT.as_millis() / pause.as_millis()) as u32;
        let mut swept_at = now();
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.stop.cancelled() => return,
            }
            let now = now();
            let is_time = swept_at + SWEEP_PAUSE <= now;
            if is_time {
                swept_at = now;
                self.give_up_absent();
            }
            self.look_after_depots(now, now.checked_sub(timeout), is_time);
            // Also of peers that this node has no link to.
            let depots: Vec<Arc<PeerQueue>> = self.depots.lock().values().map(Arc::clone).collect();
            depots.iter().for_each(|depot| self.look_at_depot_congestion(now, depot, pause));
            let links: Vec<Arc<Link>> = self.links.lock().values().map(Arc::clone).collect();
            for link in links {
                link.end_waits(looks_max);
                self.look_at_congestion(now, &link, pause);
                link.age_tables(looks_per_part);
            }
        }
    }

    fn look_after_depots(&self, now: Instant, since: Option<Instant>, sweeps: bool) {
        let depots: Vec<Arc<PeerQueue>> = self.depots.lock().values().map(Arc::clone).collect();
        for depot in depots {
            let gone = {
                let mut spool = depot.spool();
                if sweeps {
                    spool.sweep(now);
                }
                if let Some((keeper, since)) = self.spool_store().zip(since) {
                    self.store(keeper, &depot, &mut spool, since);
                }
                self.settle(&depot, &mut spool)
            };
            self.see_off(&depot, gone);
            // What it waited for may be over without a word, as when the disk refuses.
            if depot.is_behind()
                && let Some(link) = self.known_link(depot.peer)
            {
                link.outbox.wake();
            }
        }
    }

    /// The node stops: what peers do not keep yet is left on the disk, or lost.
    pub(in crate::cluster) fn leave_depots(&self) {
        let now = now();
        self.look_after_depots(now, Some(now), true);
        if self.spool_store().is_some() {
            return;
        }
        let depots = self.depots.lock();
        let lost: usize = depots.values().map(|depot| depot.spool().size().0).sum();
        if 0 < lost {
            warn!(messages = lost, "messages for peers that are away are lost: there is no data directory");
            self.metrics.dropped(DropReason::NodeStopped).inc_by(lost as u64);
        }
    }

    /// What an earlier life has left for peers, in its order.
    pub(in crate::cluster) fn recover_spool(&self, messages: Vec<(NodeId, SpooledMessage)>) {
        let now = now();
        if !messages.is_empty() {
            info!(messages = messages.len(), "messages wait for peers");
        }
        for (peer, message) in messages {
            let depot = self.depot(peer);
            let mut spool = depot.spool();
            spool.recover(now, message);
            depot.on_added(&spool, Arrival::Recovered, 1);
            depot.note_standing(&spool);
        }
    }

    pub(in crate::cluster) fn plan_spool_anew(
        &self,
        plan: &dyn Fn(Instant) -> Instant,
        redate: &dyn Fn(&Arc<Message>) -> Arc<Message>,
    ) {
        let depots: Vec<Arc<PeerQueue>> = self.depots.lock().values().map(Arc::clone).collect();
        depots.iter().for_each(|depot| depot.spool().plan_anew(plan, redate));
    }

    /// How far an earlier life has got with what this peer has entrusted to it.
    pub(in crate::cluster) fn recover_taken(&self, peer: NodeId, taken: LogPosition) {
        self.depot(peer).recover(taken);
    }

    /// Messages for a peer that wait on this node.
    pub(in crate::cluster) fn unsent(&self, peer: NodeId) -> u64 {
        let depot = self.depots.lock().get(&peer).map(Arc::clone);
        depot.map_or(0, |depot| depot.spool().unsent() as u64)
    }

    /// Messages that wait for a peer to keep them, and their memory.
    pub(in crate::cluster) fn spool_size(&self, peer: NodeId) -> (usize, usize) {
        let depot = self.depots.lock().get(&peer).map(Arc::clone);
        depot.map_or((0, 0), |depot| depot.spool().size())
    }

    /// Whether one more message with so many bytes of topic finds no room among those that wait for a peer.
    pub(in crate::cluster) fn is_spool_full(&self, peer: NodeId, topic_len: usize) -> bool {
        let depot = self.depots.lock().get(&peer).map(Arc::clone);
        depot.is_some_and(|depot| depot.spool().is_full_for(topic_len))
    }

    pub(super) fn show_depots(&self) {
        let depots: Vec<Arc<PeerQueue>> = self.depots.lock().values().map(Arc::clone).collect();
        for depot in depots {
            let (label, (messages, bytes)) = (PeerLabel { peer: depot.peer.short() }, depot.spool().size());
            if messages == 0 && self.known_link(depot.peer).is_none() {
                self.metrics.cluster_spool_messages.remove(&label);
                self.metrics.cluster_spool_bytes.remove(&label);
                continue;
            }
            self.metrics.cluster_spool_messages.get_or_create(&label).set(messages as i64);
            self.metrics.cluster_spool_bytes.get_or_create(&label).set(bytes as i64);
        }
    }
}

/// What this node has taken at QoS 2 it takes no second time, once that is on its disk. So the message has to be there with
/// it; and it must not have gone anywhere before, for it comes anew if this node dies too early. While the disk refuses,
/// nothing is held up for it.
fn is_for_own_disk(keeper: &dyn SpoolStore, message: &Message) -> bool {
    message.qos() == Qos::ExactlyOnce && keeper.is_waited_for() && !keeper.is_failing()
}

/// For which subscription a message waits for persistent sessions that are away, by this route.
fn wanted_by_sessions(key: &RouteKey) -> Option<SubscriptionFilter> {
    key.durable.then(|| SubscriptionFilter::new(key.share.clone(), key.filter.clone()))
}

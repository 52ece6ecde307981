//! Delayed messages: a publish to `$delayed/{seconds}/{topic}` is held until it is due. The store is sans-io:
//! it takes the time as an argument and returns the due messages.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::{DurabilityWait, MessageId, Publication, Step};
use flockmq_mqtt::session_log::{Entry, Log as _};
use flockmq_mqtt::topic::{DELAY_PREFIX, TopicRef};
use flockmq_runtime::metrics::{self, Account, Arrival, Departure, DropReason};
use flockmq_runtime::warn;
use flockmq_storage::{Later, Store, Write};
use parking_lot::Mutex;

use super::fan_out::FanOut;
use super::{Origin, PublishAdmission};
use crate::capture::Publisher;
use crate::clients::Burst;
use crate::clock_jump::Jump;
use crate::context::Context;
use crate::persistence::WallClock;
use crate::settings::DelayedSettings;
use crate::topics::Delay;

/// Maximum messages published per call, so that client packets are served in between.
const BATCH: usize = 1_000;

/// Memory overhead of one entry. B-tree nodes are at least half full.
const PLACE_BYTES: usize = 2 * size_of::<(DueKey, Later)>();

/// Why a message is not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NotKept {
    /// The limits leave no room.
    Full,
    /// The message would expire before it is due.
    Expired,
}

/// When a message is due, and its number.
pub(crate) type DueKey = (Instant, u64);

/// All messages that wait for their time.
#[derive(Default)]
struct DelayQueue {
    /// Ordered by due time, then by arrival.
    waiting: BTreeMap<DueKey, Later>,
    next_serial: u64,
    /// Messages up to this serial number were loaded from disk.
    read_through: u64,
    /// Total memory of the messages.
    bytes: usize,
    /// The node stops: nothing more is kept.
    is_closed: bool,
    /// The messages that waited when the node began to stop. A standby that is chosen after that needs them too.
    left_behind: BTreeMap<DueKey, Later>,
}

impl DelayQueue {
    /// Returns the total memory of the messages.
    fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps a message until `after` has passed.
    fn keep(
        &mut self,
        now: Instant,
        after: Duration,
        later: Later,
        settings: &DelayedSettings,
    ) -> Result<DueKey, NotKept> {
        // A due time that overflows the clock would never be reached.
        let due = now.checked_add(after).ok_or(NotKept::Expired)?;
        if later.message.expires_at().is_some_and(|at| at <= due) {
            return Err(NotKept::Expired);
        }
        let bytes = self.bytes.saturating_add(cost(&later));
        let fits = self.waiting.len() < settings.messages_max && bytes <= settings.bytes_max;
        if self.is_closed || !fits {
            return Err(NotKept::Full);
        }
        self.bytes = bytes;
        self.next_serial += 1;
        self.waiting.insert((due, self.next_serial), later);
        Ok((due, self.next_serial))
    }

    /// Takes out the next message that is due at `now`, but none that was due before `from`.
    fn pop(&mut self, now: Instant, from: Option<Instant>) -> Option<(DueKey, Later)> {
        let Some(from) = from else { return self.is_due(now).then(|| self.take_first()).flatten() };
        let place = self.waiting.range((from, 0)..).next().map(|(place, _)| *place);
        let place = place.filter(|(at, _)| *at <= now)?;
        let later = self.waiting.remove(&place)?;
        self.bytes -= cost(&later);
        Some((place, later))
    }

    /// Reschedules the messages loaded from disk after a wall clock jump.
    fn on_jump(&mut self, jump: Jump) {
        let is_read = |(_, serial): &DueKey| *serial <= self.read_through;
        if !self.waiting.keys().any(is_read) {
            return;
        }
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.waiting = waiting
            .map(|(place, later)| match is_read(&place) {
                true => {
                    let message = jump.redate(&later.message);
                    ((jump.plan(place.0), place.1), Later { message, ..later })
                }
                false => (place, later),
            })
            .collect();
    }

    /// Removes the message that is due first and returns it with its key.
    fn take_first(&mut self) -> Option<(DueKey, Later)> {
        let (place, later) = self.waiting.pop_first()?;
        self.bytes -= cost(&later);
        Some((place, later))
    }

    /// Reinserts a message, ignoring the limits.
    fn put_back(&mut self, place: DueKey, later: Later) {
        self.bytes += cost(&later);
        self.next_serial = self.next_serial.max(place.1);
        self.waiting.insert(place, later);
    }

    fn is_due(&self, now: Instant) -> bool {
        self.first_due(now).is_some()
    }

    fn first_due(&self, now: Instant) -> Option<&Later> {
        self.waiting.first_key_value().filter(|((at, _), _)| *at <= now).map(|(_, later)| later)
    }

    /// Sets all messages aside and keeps nothing more. Returns how many there were.
    fn close(&mut self) -> usize {
        let count = self.waiting.len();
        self.left_behind.append(&mut self.waiting);
        (self.is_closed, self.bytes) = (true, 0);
        count
    }

    /// The messages that a new standby must get.
    fn for_standby(&self) -> &BTreeMap<DueKey, Later> {
        if self.is_closed { &self.left_behind } else { &self.waiting }
    }
}

fn cost(later: &Later) -> usize {
    later.message.bytes() + later.author.as_ref().map_or(0, |author| author.len()) + PLACE_BYTES
}

/// Keeps delayed messages and publishes them when they are due.
pub(crate) struct DelayedMessages {
    context: Context,
    wall_clock: Arc<WallClock>,
    admission: Arc<PublishAdmission>,
    fan_out: Arc<FanOut>,
    settings: ArcSwap<DelayedSettings>,
    /// Held while due messages are between `queue` and their subscribers. Locked before `queue`.
    publishing: Mutex<()>,
    queue: Mutex<DelayQueue>,
    /// Accounts for the messages in `queue`. Locked only while holding that lock.
    account: Mutex<Account>,
}

impl DelayedMessages {
    pub(crate) fn new(
        context: &Context,
        wall_clock: &Arc<WallClock>,
        admission: &Arc<PublishAdmission>,
        fan_out: &Arc<FanOut>,
        settings: DelayedSettings,
    ) -> Self {
        Self {
            context: context.clone(),
            wall_clock: Arc::clone(wall_clock),
            admission: Arc::clone(admission),
            fan_out: Arc::clone(fan_out),
            settings: ArcSwap::from_pointee(settings),
            publishing: Mutex::default(),
            queue: Mutex::default(),
            account: Mutex::new(Account::new(&context.metrics, metrics::Place::Delayed)),
        }
    }

    /// Replaces the limits. Messages that are waiting stay.
    pub(crate) fn renew(&self, settings: DelayedSettings) {
        self.settings.store(Arc::new(settings));
    }

    /// Takes a message for later; `author` as in [`Later`]. Returns the code to acknowledge it with.
    pub(crate) fn delay(
        &self,
        now: Instant,
        delay: &Delay<'_>,
        publication: &Publication<'_>,
        author: Option<Arc<str>>,
    ) -> ReasonCode {
        let publication = self.context.record(
            now,
            None,
            Step::Delayed,
            &Publication { topic: delay.topic, ..*publication },
        );
        let later = Later { message: publication.to_message(), author };
        let kept = self.with_delayed(|delayed, account| {
            let kept = delayed.keep(now, delay.after, later.clone(), &self.settings.load());
            account.add(Arrival::Published, usize::from(kept.is_ok()));
            if let (Ok((due, serial)), Some(store)) = (kept, &self.context.store) {
                // Push under the lock: the message may be due at once, and its removal must be written after
                // it.
                store.push(Write::Delayed { serial, due, later });
                self.context.note_unrepeatable();
            }
            kept
        });
        match kept {
            Ok(_) => ReasonCode::Success,
            Err(NotKept::Expired) => {
                self.context.drop_message(now, &publication, DropReason::Expired);
                ReasonCode::Success // As for a message that expires in a queue.
            }
            Err(NotKept::Full) => {
                self.context.drop_message(now, &publication, DropReason::DelayedFull);
                ReasonCode::QuotaExceeded
            }
        }
    }

    /// Accepts a delayed message from a draining peer; the topic's prefix holds the remaining delay. Returns
    /// false for any other message.
    pub(crate) fn take_from_peer(&self, now: Instant, publication: &Publication<'_>) -> bool {
        let Some(asked) = publication.topic.as_str().strip_prefix(DELAY_PREFIX) else { return false };
        // The maximum delay applies only to clients; the capacity limits apply here too.
        match Delay::parse_asked(asked, u32::MAX) {
            Some(delay) => _ = self.delay(now, &delay, publication, None),
            None => _ = self.context.metrics.dropped(DropReason::PeerMalformed).inc(),
        }
        true
    }

    /// Hands over up to one batch of messages, earliest first. `give` receives each with the remaining delay
    /// in its topic and returns whether it was accepted. Stops at the first refusal.
    pub(crate) fn hand_over(&self, now: Instant, mut give: impl FnMut(&Publication<'_>) -> bool) {
        for _ in 0..BATCH {
            // The message leaves the delayed ones and enters a spool in one commit.
            let _transaction = self.context.transaction();
            let first = self.with_delayed(|delayed, account| {
                let first = delayed.take_first();
                account.remove(Departure::Moved, usize::from(first.is_some()));
                first
            });
            let Some((place, later)) = first else { break };
            let publication = later.message.publication();
            // Round up: the message may be up to a second late, but never early.
            let left = place.0.saturating_duration_since(now);
            let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            let topic = format!("{DELAY_PREFIX}{seconds}/{}", publication.topic.as_str());
            let is_given =
                TopicRef::parse(&topic).is_ok_and(|topic| give(&Publication { topic, ..publication }));
            if !is_given {
                self.with_delayed(|delayed, account| {
                    delayed.put_back(place, later.clone());
                    account.add(Arrival::Moved, 1);
                });
                break;
            }
            self.context.record(now, None, Step::Moved, &publication);
            self.forget_delayed(place);
            self.context.note_unrepeatable();
        }
    }

    /// Publishes a batch of due messages in order. Returns true if more are due.
    pub(crate) fn publish_due(&self, now: Instant, burst: &mut Burst) -> bool {
        let _publishing = self.publishing.lock();
        burst.links().promise_room();
        let from = self.wall_clock.doubted_before(now);
        for _ in 0..BATCH {
            if self.must_due_wait(now) {
                return false;
            }
            let due = self.with_delayed(|delayed, account| {
                let (place, later) = delayed.pop(now, from)?;
                let obstacle = self.obstacle_to_delayed(now, &later);
                let departure = if obstacle.is_some() { Departure::Dropped } else { Departure::Delivered };
                account.remove(departure, 1);
                Some((place, later, obstacle))
            });
            let Some((place, later, obstacle)) = due else { return false };
            if let Some(obstacle) = obstacle {
                self.context.drop_message(now, &later.message.publication(), obstacle);
                self.forget_delayed(place);
                continue;
            }
            self.fan_out.publish_now(
                now,
                &later.message.publication(),
                Publisher::Absent(later.author.as_ref()),
                burst,
            );
            if let Some(store) = &self.context.store {
                forget_when_kept(Arc::clone(store), burst.links().take_durability_wait(), place);
                self.context.note_unrepeatable();
            }
        }
        from.is_none() && self.queue.lock().is_due(now)
    }

    /// Returns the reason to drop a due message, if any.
    fn obstacle_to_delayed(&self, now: Instant, later: &Later) -> Option<DropReason> {
        // Between its time and this tick a message may have expired; it must not be retained then.
        if matches!(later.message.remaining_expiry(now), Some(Err(_))) {
            return Some(DropReason::Expired);
        }
        let origin = Origin::Due(later.author.as_ref());
        self.admission
            .decide(now, origin, &mut later.message.publication(), &mut None)
            .err()
            .map(|it| it.reason())
    }

    /// Whether the next message would go to a peer whose link is too full: then it waits as its publisher would.
    fn must_due_wait(&self, now: Instant) -> bool {
        let Some(cluster) =
            self.context.cluster.as_ref().filter(|cluster| cluster.forwarding().is_congested())
        else {
            return false;
        };
        let first = self.queue.lock().first_due(now).map(|later| Arc::clone(&later.message));
        first.is_some_and(|it| {
            cluster.forwarding().congested(it.topic().as_ref(), it.qos(), it.retain()).is_some()
        })
    }

    /// Changes the messages that wait, and counts them.
    fn with_delayed<T>(&self, act: impl FnOnce(&mut DelayQueue, &mut Account) -> T) -> T {
        let mut delayed = self.queue.lock();
        let mut account = self.account.lock();
        let result = act(&mut delayed, &mut account);
        account.settle(delayed.waiting.len());
        self.context.metrics.delayed.set(delayed.waiting.len() as i64);
        result
    }

    fn forget_delayed(&self, place: DueKey) {
        if let Some(store) = &self.context.store {
            forget_when_kept(Arc::clone(store), DurabilityWait::default(), place);
        }
    }

    /// Restores the delayed messages loaded from disk.
    pub(crate) fn recover(&self, messages: Vec<(u64, Instant, Later)>) {
        self.with_delayed(|delayed, account| {
            account.add(Arrival::Recovered, messages.len());
            for (serial, due, later) in messages {
                delayed.put_back((due, serial), later);
            }
            delayed.read_through = delayed.next_serial;
        });
    }

    /// Restates about `bytes_max` of the messages behind `after` in the log. Returns the last one; `None` if there was
    /// none.
    pub(crate) fn restate(&self, after: Option<DueKey>, bytes_max: usize) -> Option<DueKey> {
        let (store, delayed) = (self.context.store.as_ref()?, self.queue.lock());
        let (mut last, mut bytes) = (None, 0);
        for (&(due, serial), later) in
            delayed.for_standby().range((after.map_or(Unbounded, Excluded), Unbounded))
        {
            store.append(Entry::Delayed(serial, due, later.clone()));
            (last, bytes) = (Some((due, serial)), bytes + cost(later));
            if bytes_max <= bytes {
                break;
            }
        }
        last
    }

    /// Returns the waiting messages with their due times. In a cluster, also returns an id that is above those of all
    /// published messages, and below those that the waiting ones will get.
    pub(crate) fn snapshot(&self) -> (Vec<(Instant, Later)>, Option<MessageId>) {
        let _publishing = self.publishing.lock();
        let waiting =
            self.queue.lock().waiting.iter().map(|((due, _), later)| (*due, later.clone())).collect();
        (waiting, self.context.cluster.as_ref().map(|cluster| cluster.context().name_message()))
    }

    pub(crate) fn settings(&self) -> Arc<DelayedSettings> {
        self.settings.load_full()
    }

    /// Takes the messages of an adopted node, whatever the limits: they have been acknowledged.
    pub(crate) fn adopt(&self, messages: Vec<(Instant, Later)>) -> Vec<DueKey> {
        self.with_delayed(|delayed, account| {
            account.add(Arrival::Moved, messages.len());
            let keep = |(due, later): (Instant, Later)| {
                let serial = delayed.next_serial + 1;
                delayed.put_back((due, serial), later.clone());
                self.context.store.as_ref().map(|store| store.push(Write::Delayed { serial, due, later }));
                (due, serial)
            };
            messages.into_iter().map(keep).collect()
        })
    }

    /// Drops adopted messages that still wait, because another node has them too.
    pub(crate) fn give_back(&self, places: &[DueKey]) {
        self.with_delayed(|delayed, account| {
            for place in places {
                let Some(later) = delayed.waiting.remove(place) else { continue };
                delayed.bytes -= cost(&later);
                account.remove(Departure::Moved, 1);
                self.forget_delayed(*place);
            }
        });
    }

    /// Drops all messages, because an adopter has them.
    pub(crate) fn give_up(&self) {
        let places: Vec<DueKey> = self.queue.lock().waiting.keys().copied().collect();
        self.give_back(&places);
    }

    /// Drops the messages due by `until`, which an earlier incarnation of this node has published. Returns
    /// their number.
    pub(crate) fn drop_until(&self, until: Instant) -> usize {
        let mut dropped = 0;
        loop {
            let due = self.with_delayed(|delayed, account| {
                let due = delayed.pop(until, None);
                account.remove(Departure::Dropped, usize::from(due.is_some()));
                due
            });
            let Some((place, _)) = due else { return dropped };
            self.forget_delayed(place);
            dropped += 1;
        }
    }

    /// Discards the delayed messages at shutdown. Without a data directory they are lost.
    pub(crate) fn shutdown(&self) {
        let is_kept = self.context.is_outlived();
        let lost = self.with_delayed(|delayed, account| {
            let left = delayed.close();
            // The next incarnation recovers the persisted messages.
            account.remove(if is_kept { Departure::Moved } else { Departure::Dropped }, left);
            if is_kept { 0 } else { left }
        });
        if lost > 0 {
            warn!(messages = lost, "delayed messages are lost because the node is stopping");
            self.context.metrics.dropped(DropReason::NodeStopped).inc_by(lost as u64);
        }
    }

    /// Memory of the waiting messages.
    pub(crate) fn bytes(&self) -> usize {
        self.queue.lock().bytes()
    }

    /// Moves the times that were read from the disk by a jump of the wall clock.
    pub(crate) fn on_jump(&self, jump: Jump) {
        self.queue.lock().on_jump(jump);
    }
}

/// Takes a message off the disk once other nodes have their copies of it.
fn forget_when_kept(store: Arc<Store>, durability_wait: DurabilityWait, (at, serial): DueKey) {
    if durability_wait.is_kept() {
        store.push(Write::Undelayed { serial });
        return;
    }
    let then = durability_wait.clone();
    durability_wait.on_news(Box::new(move || forget_when_kept(store, then, (at, serial))));
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::codec::Qos;
    use flockmq_runtime::net::clock;

    use super::*;

    const SETTINGS: DelayedSettings =
        DelayedSettings { messages_max: 3, bytes_max: 10_000, seconds_max: 100 };

    fn check_parse(text: &str, expected: Option<Option<(&str, u64)>>) {
        let parsed = Delay::parse(TopicRef::parse(text).unwrap(), &SETTINGS);
        let parts = parsed.map(|it| it.ok().map(|it| (it.topic.as_str(), it.after.as_secs())));
        assert_eq!(parts, expected, "{text:?}");
    }

    #[test]
    fn delayed_topic_is_parsed_into_delay_and_target() {
        check_parse("$delayed/5/a", Some(Some(("a", 5))));
        check_parse("$delayed/0/a/b", Some(Some(("a/b", 0))));
        check_parse("$delayed/007/a", Some(Some(("a", 7))));
        check_parse("$delayed/100//", Some(Some(("/", 100))));
        check_parse("$delayed/1/a/$b", Some(Some(("a/$b", 1))));
        check_parse("$delayed/1/delayed/1/a", Some(Some(("delayed/1/a", 1))));
    }

    #[test]
    fn topic_without_the_exact_prefix_is_not_delayed() {
        for text in ["a", "delayed/1/a", "/$delayed/1/a", "$delayed", "$DELAYED/1/a", "$delayed1/a", "$SYS/x"]
        {
            check_parse(text, None);
        }
    }

    #[test]
    fn delayed_topic_with_invalid_seconds_or_target_is_refused() {
        for seconds in ["", "x", "1x", "-1", "1.5", " 1", "1e1", "101", "4294967296", "99999999999999999999"]
        {
            check_parse(&format!("$delayed/{seconds}/a"), Some(None));
        }
        for text in ["$delayed/", "$delayed/5", "$delayed/5/", "$delayed//a", "$delayed//", "$delayed/٣/a"] {
            check_parse(text, Some(None));
        }
        for topic in ["$SYS/x", "$delayed/1/a", "$share/g/a", "$exclusive/a", "$"] {
            check_parse(&format!("$delayed/1/{topic}"), Some(None));
        }
    }

    #[test]
    fn zero_message_limit_disables_delayed_messages() {
        let off = DelayedSettings { messages_max: 0, ..SETTINGS };
        assert_eq!(Delay::parse(TopicRef::parse("$delayed/5/a").unwrap(), &off), None);
        assert_eq!(Delay::parse(TopicRef::parse("$delayed/x").unwrap(), &off), None);
    }

    /// A store of delayed messages with a fixed start time.
    struct Bench {
        settings: DelayedSettings,
        delayed: DelayQueue,
        start: Instant,
    }

    impl Bench {
        fn new(settings: DelayedSettings) -> Self {
            Self { settings, delayed: DelayQueue::default(), start: clock::now() }
        }

        fn at_ms(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        /// At `ms`, for `seconds` later, expiring `expiry` seconds later.
        fn keep(&mut self, ms: u64, seconds: u64, payload: &str, expiry: Option<u64>) -> Result<(), NotKept> {
            let now = self.at_ms(ms);
            let publication = Publication {
                topic: TopicRef::parse("a").unwrap(),
                payload: payload.as_bytes(),
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: &[],
                expires_at: expiry.map(|seconds| now + Duration::from_secs(seconds)),
                publisher: Some("fin"),
                tag: flockmq_mqtt::message::Tag::NONE,
            };
            let after = Duration::from_secs(seconds);
            let later = Later { message: publication.to_message(), author: None };
            self.delayed.keep(now, after, later, &self.settings).map(|_| ())
        }

        fn due(&mut self, ms: u64) -> Vec<String> {
            let now = self.at_ms(ms);
            let messages = std::iter::from_fn(|| self.delayed.pop(now, None));
            let payloads =
                messages.map(|it| String::from_utf8(it.1.message.payload().to_vec()).unwrap()).collect();
            assert!(!self.delayed.is_due(now));
            payloads
        }
    }

    #[test]
    fn delayed_messages_are_due_on_time_and_never_early() {
        let mut bench = Bench::new(SETTINGS);
        bench.keep(0, 2, "late", None).unwrap();
        bench.keep(500, 1, "soon", None).unwrap();
        bench.keep(900, 0, "now", None).unwrap();
        assert_eq!(bench.due(899), [""; 0]);
        assert_eq!(bench.due(900), ["now"]);
        assert_eq!(bench.due(1_499), [""; 0]);
        assert_eq!(bench.due(1_500), ["soon"]);
        assert_eq!(bench.due(1_999), [""; 0]);
        assert_eq!(bench.due(2_000), ["late"]);
        assert_eq!(bench.due(1_000_000), [""; 0]);
    }

    #[test]
    fn delayed_messages_are_ordered_by_due_time_then_arrival() {
        let mut bench = Bench::new(DelayedSettings { messages_max: 100, ..SETTINGS });
        for number in 0..10 {
            bench.keep(0, 5, &format!("same {number}"), None).unwrap();
            bench.keep(0, 50 - number, &format!("other {}", 50 - number), None).unwrap();
        }
        let expected: Vec<String> = (0..10).map(|number| format!("same {number}")).collect();
        assert_eq!(bench.due(5_000), expected);
        let expected: Vec<String> = (41..=50).map(|seconds| format!("other {seconds}")).collect();
        assert_eq!(bench.due(50_000), expected);
    }

    #[test]
    fn a_message_that_expires_first_is_not_kept() {
        let mut bench = Bench::new(SETTINGS);
        assert_eq!(bench.keep(0, 10, "before", Some(9)), Err(NotKept::Expired));
        assert_eq!(bench.keep(0, 10, "then", Some(10)), Err(NotKept::Expired));
        assert_eq!(bench.keep(0, 0, "at once", Some(0)), Err(NotKept::Expired));
        bench.keep(0, 10, "after", Some(11)).unwrap();
        assert_eq!(bench.due(10_000), ["after"]);
    }

    #[test]
    fn delayed_limits_hold_and_due_messages_free_capacity() {
        let mut bench = Bench::new(SETTINGS);
        for seconds in 1..=3 {
            bench.keep(0, seconds, "x", None).unwrap();
        }
        assert_eq!(bench.keep(0, 1, "x", None), Err(NotKept::Full));
        assert_eq!(bench.due(1_000).len(), 1);
        bench.keep(1_000, 1, "x", None).unwrap();
        assert_eq!(bench.due(3_000).len(), 3);
        assert_eq!(bench.delayed.bytes, 0);

        let large = "x".repeat(6_000);
        bench.keep(0, 1, &large, None).unwrap();
        assert_eq!(bench.keep(0, 1, &large, None), Err(NotKept::Full));
        bench.keep(0, 1, "small", None).unwrap();
        assert_eq!(bench.keep(0, 1, &"x".repeat(20_000), None), Err(NotKept::Full));
        assert_eq!(bench.due(1_000).len(), 2);
        bench.keep(0, 1, &large, None).unwrap();
    }

    #[test]
    fn a_standby_that_is_chosen_during_the_stop_gets_the_messages() {
        let mut bench = Bench::new(SETTINGS);
        bench.keep(0, 1, "x", None).unwrap();
        bench.delayed.close();
        assert_eq!(bench.delayed.for_standby().len(), 1);
    }

    #[test]
    fn a_closed_store_is_empty_and_stays_so() {
        let mut bench = Bench::new(SETTINGS);
        bench.keep(0, 1, "x", None).unwrap();
        bench.keep(0, 2, "x", None).unwrap();
        assert_eq!(bench.delayed.close(), 2);
        assert_eq!(bench.keep(0, 1, "x", None), Err(NotKept::Full));
        assert_eq!(bench.due(5_000), [""; 0]);
        assert_eq!((bench.delayed.close(), bench.delayed.bytes), (0, 0));
    }
}

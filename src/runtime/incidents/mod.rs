//! Incidents of individual clients: refusals, forced disconnects, Client Identifier collisions and dropped
//! messages. Each is logged, up to a per-minute limit for each reason, beyond which only a total is logged.
//! Each client's latest incident is kept for queries.
//!
//! Time advances only through [`Incidents::on_tick`].

mod journal;
mod remedies;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub use journal::{Change, Fingerprint, Journal, JournalEntry};
use parking_lot::Mutex;
pub use remedies::remedy;

use crate::info;

/// Most log lines per kind and reason in a [`PERIOD`]. Further incidents are only counted.
const LINES_MAX: u32 = 10;
const PERIOD: Duration = Duration::from_secs(60);
/// Most clients whose latest incident is kept, and the memory limit for those records.
const REMEMBERED_MAX: usize = 10_000;
const REMEMBERED_BYTES_MAX: usize = 4 << 20;
/// Most clients whose dropped messages are logged individually.
const DROPPING_MAX: usize = 1_000;
/// Number of takeovers in a [`PERIOD`] that suggests two devices share a Client Identifier.
const TAKEOVERS_MAX: u32 = 3;

/// The known identity of a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Who<'a> {
    /// The Client Identifier; empty if the client has not sent one.
    pub client: &'a str,
    /// The User Name.
    pub user: Option<&'a str>,
    /// Its address.
    pub address: Option<SocketAddr>,
}

/// The kind of an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A connection was refused.
    Refused,
    /// A connection was closed by this node.
    CutOff,
    /// A publish was refused; the client stays connected.
    MessageRefused,
    /// A subscription was refused; the client stays connected.
    SubscriptionRefused,
    /// A message was retained under a topic that may break other clients.
    OddTopic,
    /// A published message is larger than many clients accept.
    LargeMessage,
    /// Connections with the same Client Identifier keep taking over from each other.
    SharedName,
    /// Messages have waited for a connected client for several seconds without a break.
    Slow,
}

impl Kind {
    /// The value of the JSON field `kind`, on which programs match.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::CutOff => "cut off",
            Self::MessageRefused => "message refused",
            Self::SubscriptionRefused => "subscription refused",
            Self::OddTopic => "odd topic retained",
            Self::LargeMessage => "large message published",
            Self::Slow => "slow",
            Self::SharedName => "its connections take the name from each other",
        }
    }

    /// Completes "the client's last incident: …".
    #[doc(hidden)]
    #[must_use]
    pub fn phrase(self) -> &'static str {
        match self {
            Self::CutOff => "disconnected by the broker",
            Self::OddTopic => "unusual topic retained",
            Self::SharedName => "taken over repeatedly",
            _ => self.name(),
        }
    }

    /// The message of the log line.
    fn headline(self) -> &'static str {
        match self {
            Self::Refused => "client refused",
            Self::CutOff => "client disconnected by the broker",
            Self::MessageRefused => "client's message refused",
            Self::SubscriptionRefused => "client's subscription refused",
            Self::OddTopic => "a client retained a topic that other clients may fail on",
            Self::LargeMessage => "a client published a message that may be too large for other clients",
            Self::Slow => "slow subscriber",
            Self::SharedName => {
                "connections keep taking over from each other: two devices use this client ID, or one reconnects too \
                 quickly"
            }
        }
    }

    /// Whether one client can cause this thousands of times a second, in which case only logged incidents are
    /// remembered.
    fn is_frequent(self) -> bool {
        !matches!(self, Self::Refused | Self::CutOff)
    }
}

/// A client's latest incident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The kind of incident.
    pub kind: Kind,
    /// A short name for the reason.
    pub reason: &'static str,
    /// Further details; may be empty.
    pub detail: String,
    /// The User Name that it gave.
    pub user: Option<String>,
    /// Its address then.
    pub address: Option<SocketAddr>,
    /// The time of the preceding tick; `None` before the first tick.
    pub at: Option<Instant>,
}

/// The node's record of client incidents.
#[derive(Debug, Default)]
pub struct Incidents {
    /// The latest connects, disconnects and refusals.
    pub journal: Journal,
    state: Mutex<State>,
    /// Whether every connect and disconnect is logged.
    tells_connections: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    now: Option<Instant>,
    period_began: Option<Instant>,
    /// Incident counts in the current period.
    counts: BTreeMap<(Kind, &'static str), u32>,
    last: BTreeMap<String, (u64, Trouble)>,
    /// The names in `last` by the numbers of their entries, oldest first.
    by_age: BTreeMap<u64, String>,
    next_number: u64,
    /// All refused connections so far.
    refusals: u64,
    last_bytes: usize,
    /// Takeovers per Client Identifier in the current period.
    takeovers: BTreeMap<String, u32>,
    dropping: BTreeMap<(String, &'static str), Dropping>,
    /// Dropped messages of clients that did not fit in `dropping`.
    dropped_by_others: u64,
}

#[derive(Debug, Default)]
struct Dropping {
    messages: u64,
    told_at: Option<Instant>,
}

impl Incidents {
    /// Enables or disables logging of every connect and disconnect.
    pub fn tell_connections(&self, is_told: bool) {
        self.tells_connections.store(is_told, Ordering::Relaxed);
    }

    /// Whether every connect and disconnect is logged.
    #[must_use]
    pub fn tells_connections(&self) -> bool {
        self.tells_connections.load(Ordering::Relaxed)
    }

    /// Records an incident and logs it, subject to the rate limit.
    pub fn tell(&self, kind: Kind, who: Who<'_>, reason: &'static str, detail: &dyn fmt::Display) {
        let mut state = self.state.lock();
        state.refusals += u64::from(kind == Kind::Refused);
        let count = state.counts.entry((kind, reason)).or_default();
        *count = count.saturating_add(1);
        let is_told = *count <= LINES_MAX;
        if !is_told && kind.is_frequent() {
            return;
        }
        let detail = detail.to_string();
        state.remember(kind, who, reason, &detail);
        drop(state);
        if !is_told {
            return;
        }
        let Who { client, user, address } = who;
        let (address, detail) =
            (address.map(tracing::field::display), Some(detail).filter(|it| !it.is_empty()));
        let remedy = Some(remedy(reason)).filter(|it| !it.is_empty());
        let client = Some(client).filter(|it| !it.is_empty());
        info!(client, user, address, reason, detail, remedy, "{}", kind.headline());
    }

    /// Records that a connection was taken over by another with the same Client Identifier.
    pub fn on_takeover(&self, client: &str, from: Option<SocketAddr>, to: Option<SocketAddr>) {
        let count = {
            let mut state = self.state.lock();
            if REMEMBERED_MAX <= state.takeovers.len() && !state.takeovers.contains_key(client) {
                return;
            }
            let count = state.takeovers.entry(client.to_owned()).or_default();
            *count += 1;
            let count = *count;
            if TAKEOVERS_MAX <= count {
                let who = Who { client, user: None, address: to };
                state.remember(Kind::SharedName, who, "shared_name", "");
            }
            count
        };
        if count == TAKEOVERS_MAX {
            let [from, to] = [from, to].map(|address| address.map(tracing::field::display));
            info!(client, from, to, remedy = remedy("shared_name"), "{}", Kind::SharedName.headline());
        }
    }

    /// Records that messages for a client were dropped.
    pub fn on_dropped(&self, client: &str, reason: &'static str, messages: u64) {
        if messages == 0 {
            return;
        }
        let mut state = self.state.lock();
        // A map with an owned tuple key cannot be searched with borrowed parts. The allocation is acceptable,
        // since few clients drop messages at once.
        let key = (client.to_owned(), reason);
        if DROPPING_MAX <= state.dropping.len() && !state.dropping.contains_key(&key) {
            state.dropped_by_others += messages;
            return;
        }
        state.dropping.entry(key).or_default().messages += messages;
    }

    /// This client's latest incident.
    #[must_use]
    pub fn last_of(&self, client: &str) -> Option<Trouble> {
        self.state.lock().last.get(client).map(|(_, trouble)| trouble.clone())
    }

    /// The latest incident of any client that gave this User Name, and the name of that client.
    #[must_use]
    pub fn last_of_user(&self, user: &str) -> Option<(String, Trouble)> {
        let state = self.state.lock();
        let of_user = state.last.iter().filter(|(_, (_, trouble))| trouble.user.as_deref() == Some(user));
        let (client, (_, trouble)) = of_user.max_by_key(|(_, (number, _))| *number)?;
        Some((client.clone(), trouble.clone()))
    }

    /// The number of connections that were refused so far.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.state.lock().refusals
    }

    /// The wanted clients whose last attempt to connect was refused within `time`, with the reasons, sorted by name.
    #[must_use]
    pub fn refused_within(
        &self,
        now: Instant,
        time: Duration,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(String, &'static str)> {
        let mut refused: Vec<(String, &'static str)> = {
            let state = self.state.lock();
            let refusals = state.last.iter().filter(|(_, (_, trouble))| trouble.kind == Kind::Refused);
            refusals.map(|(client, (_, trouble))| (client.clone(), trouble.reason)).collect()
        };
        let is_last = |entry: &JournalEntry| entry.change == Change::Refused && now < entry.at + time;
        refused
            .retain(|(client, _)| is_wanted(client) && self.journal.of(client).last().is_some_and(is_last));
        refused
    }

    /// Advances the time and logs the totals that are due.
    pub fn on_tick(&self, now: Instant) {
        let (mut dropped, mut sums, mut others) = (Vec::new(), Vec::new(), 0);
        {
            let mut state = self.state.lock();
            state.now = Some(now);
            let is_over = |since: Instant| since + PERIOD <= now;
            state.dropping.retain(|(client, reason), it| {
                if it.told_at.is_some_and(|at| !is_over(at)) {
                    return true;
                }
                if it.messages == 0 {
                    return false;
                }
                dropped.push((client.clone(), *reason, std::mem::take(&mut it.messages)));
                it.told_at = Some(now);
                true
            });
            if is_over(*state.period_began.get_or_insert(now)) {
                state.period_began = Some(now);
                sums = std::mem::take(&mut state.counts).into_iter().collect();
                state.takeovers.clear();
                others = std::mem::take(&mut state.dropped_by_others);
            }
        }
        for (client, reason, messages) in dropped {
            info!(client, reason, messages, remedy = remedy(reason), "messages for a client are dropped");
        }
        for ((kind, reason), count) in sums {
            if LINES_MAX < count {
                info!(
                    reason,
                    more = count - LINES_MAX,
                    "similar events in the last minute: {}",
                    kind.headline()
                );
            }
        }
        if 0 < others {
            info!(messages = others, "messages for other clients are dropped");
        }
    }
}

impl State {
    fn remember(&mut self, kind: Kind, who: Who<'_>, reason: &'static str, detail: &str) {
        // Without a Client Identifier, operators will search by the User Name.
        let name = if who.client.is_empty() { who.user.unwrap_or_default() } else { who.client };
        if name.is_empty() || REMEMBERED_BYTES_MAX / 16 < name.len() {
            return;
        }
        self.next_number += 1;
        let (number, at) = (self.next_number, self.now);
        let user = who.user.map(str::to_owned);
        let trouble = Trouble { kind, reason, detail: detail.to_owned(), user, address: who.address, at };
        self.last_bytes += trouble.bytes() + name.len();
        if let Some((old_number, old)) = self.last.insert(name.to_owned(), (number, trouble)) {
            self.by_age.remove(&old_number);
            self.last_bytes -= old.bytes() + name.len();
        }
        self.by_age.insert(number, name.to_owned());
        while REMEMBERED_MAX < self.by_age.len() || REMEMBERED_BYTES_MAX < self.last_bytes {
            let Some((_, client)) = self.by_age.pop_first() else { break };
            if let Some((_, old)) = self.last.remove(&client) {
                self.last_bytes -= old.bytes() + client.len();
            }
        }
    }
}

impl Trouble {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.detail.len() + self.user.as_ref().map_or(0, String::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn who(client: &str) -> Who<'_> {
        Who { client, user: Some("fin"), address: None }
    }

    #[test]
    fn kinds_keep_their_released_json_values() {
        let names = [Kind::CutOff, Kind::OddTopic, Kind::SharedName].map(Kind::name);
        assert_eq!(names, ["cut off", "odd topic retained", "its connections take the name from each other"]);
    }

    #[test]
    fn latest_incident_is_kept_for_a_bounded_number_of_clients() {
        let incidents = Incidents::default();
        incidents.tell(Kind::Refused, who("a"), "Banned", &"");
        incidents.tell(Kind::CutOff, who("a"), "PacketTooLarge", &"5 MiB");
        let last = incidents.last_of("a").unwrap();
        assert_eq!((last.kind, last.reason, last.detail.as_str()), (Kind::CutOff, "PacketTooLarge", "5 MiB"));
        for number in 0..REMEMBERED_MAX {
            incidents.tell(Kind::Refused, who(&number.to_string()), "Banned", &"");
        }
        assert_eq!(incidents.last_of("a"), None);
        assert!(incidents.last_of("0").is_some());
        incidents.tell(Kind::Refused, Who::default(), "NotAuthorized", &"");
        assert_eq!(incidents.last_of(""), None, "nobody is called that");
        let state = incidents.state.lock();
        assert_eq!(state.last.len(), state.by_age.len());
    }

    #[test]
    fn memory_for_long_names_is_bounded() {
        let incidents = Incidents::default();
        let long = "x".repeat(60_000);
        for number in 0..1_000 {
            incidents.tell(Kind::Refused, who(&format!("{number}{long}")), "Banned", &"");
        }
        let state = incidents.state.lock();
        assert!(state.last_bytes <= REMEMBERED_BYTES_MAX && 10 < state.last.len(), "{}", state.last_bytes);
    }

    #[test]
    fn repeated_refusals_of_one_client_take_one_entry_and_evict_nobody() {
        let incidents = Incidents::default();
        incidents.tell(Kind::Refused, who("lamp"), "Banned", &"");
        for _ in 0..2 * REMEMBERED_MAX {
            incidents.tell(Kind::Refused, who("restless"), "Banned", &"");
        }
        assert!(incidents.last_of("lamp").is_some());
        assert_eq!(incidents.state.lock().by_age.len(), 2);
    }

    #[test]
    fn incident_counters_reset_after_each_period() {
        let (incidents, start) = (Incidents::default(), crate::net::clock::now());
        incidents.on_tick(start);
        for _ in 0..20 {
            incidents.tell(Kind::Refused, who("a"), "Banned", &"");
            incidents.on_takeover("a", None, None);
            incidents.on_dropped("a", "queue_full", 3);
        }
        incidents.on_tick(start + PERIOD / 2);
        {
            let state = incidents.state.lock();
            assert_eq!(state.counts[&(Kind::Refused, "Banned")], 20);
            assert_eq!(state.dropping[&("a".to_owned(), "queue_full")].messages, 0, "told at once");
        }
        incidents.on_dropped("a", "queue_full", 3);
        incidents.on_tick(start + PERIOD);
        assert_eq!(
            incidents.state.lock().dropping[&("a".to_owned(), "queue_full")].messages,
            3,
            "and then a minute later"
        );
        incidents.on_tick(start + 2 * PERIOD);
        incidents.on_tick(start + 3 * PERIOD);
        let state = incidents.state.lock();
        assert!(state.counts.is_empty() && state.takeovers.is_empty() && state.dropping.is_empty());
    }
}

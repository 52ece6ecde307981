//! All bans that a node knows, including tombstones of lifted ones. Sans-io: time is an argument.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use flockmq_cluster::{Ban, Stamp};
use ipnet::IpNet;

use super::who::Banned;
use crate::clock_jump::Jump;

/// Maximum number of entries, including lifted bans.
const BANS_MAX: usize = 10_000;

/// Lifetime of a lifted ban's tombstone. A node that was down for longer may bring the ban back.
const LIFTED_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The ban table is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit of {BANS_MAX} bans is reached: ban a network, or remove some bans")]
pub struct TooManyBans;

/// The latest entry for a target: a ban or its tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BanEntry {
    pub(super) stamp: Stamp,
    /// Expiry time; `None` means never.
    pub(super) until: Option<Instant>,
    pub(super) reason: String,
    pub(super) is_lifted: bool,
}

impl BanEntry {
    /// Creates the tombstone that lifts a ban.
    pub(super) fn lifted(now: Instant, stamp: Stamp) -> Self {
        Self { stamp, until: now.checked_add(LIFTED_MAX), reason: String::new(), is_lifted: true }
    }
}

#[derive(Default)]
pub(super) struct BanTable {
    words: BTreeMap<Banned, (BanEntry, u64)>,
    /// Targets, indexed by the number of their latest change.
    changes: BTreeMap<u64, Banned>,
    last_change: u64,
    /// Lower bound of the next expiry.
    not_before: Option<Instant>,
    /// Changes up to this number were loaded from disk.
    read_through: u64,
}

impl BanTable {
    /// Replaces a target's entry, regardless of timestamps.
    pub(super) fn set(&mut self, who: Banned, word: BanEntry) -> Result<(), TooManyBans> {
        if BANS_MAX <= self.words.len() && !self.words.contains_key(&who) {
            return Err(TooManyBans);
        }
        self.not_before = self.not_before.into_iter().chain(word.until).min();
        self.last_change += 1;
        self.changes.insert(self.last_change, who.clone());
        if let Some((_, change)) = self.words.insert(who, (word, self.last_change)) {
            self.changes.remove(&change);
        }
        Ok(())
    }

    /// Whether an entry with this timestamp is newer than the known one.
    pub(super) fn is_news(&self, who: &Banned, stamp: Stamp) -> bool {
        self.words.get(who).is_none_or(|(word, _)| word.stamp < stamp)
    }

    /// Returns the active ban on a target.
    pub(super) fn get(&self, who: &Banned) -> Option<&BanEntry> {
        self.words.get(who).map(|(word, _)| word).filter(|word| !word.is_lifted)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Banned, &BanEntry)> {
        self.words.iter().map(|(who, (word, _))| (who, word)).filter(|(_, word)| !word.is_lifted)
    }

    /// Returns a banned network that contains the address, if any.
    pub(super) fn find_address(&self, address: IpAddr) -> Option<&Banned> {
        let address = IpNet::from(address.to_canonical());
        // For each prefix length, exactly one network contains the address.
        let networks = (0..=address.max_prefix_len()).filter_map(|len| IpNet::new(address.addr(), len).ok());
        let mut found = networks.map(|network| Banned::Address(network.trunc()));
        found.find_map(|who| {
            let (known, (word, _)) = self.words.get_key_value(&who)?;
            (!word.is_lifted).then_some(known)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns up to `max` changes after `told`, and the number of the last one.
    pub(super) fn since(&self, now: Instant, told: u64, max: usize) -> (Vec<Ban>, u64) {
        let mut through = told;
        let mut bans = Vec::new();
        for (change, who) in self.changes.range(told + 1..).take(max) {
            through = *change;
            let Some((word, _)) = self.words.get(who) else { continue };
            bans.push(Ban {
                who: who.to_string(),
                stamp: word.stamp,
                left: word.until.map(|until| until.saturating_duration_since(now)),
                reason: word.reason.clone(),
                is_lifted: word.is_lifted,
            });
        }
        (bans, through)
    }

    /// Marks all current entries as loaded from disk.
    pub(super) fn on_read(&mut self) {
        self.read_through = self.last_change;
    }

    /// Reschedules the expiry of entries loaded from disk after a wall clock jump.
    pub(super) fn on_jump(&mut self, jump: Jump) {
        let read = self.words.values_mut().filter(|(_, change)| *change <= self.read_through);
        read.for_each(|(word, _)| word.until = word.until.map(|until| jump.plan(until)));
        self.not_before = self.words.values().filter_map(|(word, _)| word.until).min();
    }

    /// Removes expired entries and returns their targets. With `in_doubt`, keeps entries loaded from disk.
    pub(super) fn expire(&mut self, now: Instant, in_doubt: bool) -> Vec<Banned> {
        if self.not_before.is_none_or(|at| now < at) {
            return Vec::new();
        }
        let read_through = if in_doubt { self.read_through } else { 0 };
        let is_over = |word: &BanEntry| word.until.is_some_and(|until| until <= now);
        let over = self.words.iter().filter(|(_, (word, change))| is_over(word) && read_through < *change);
        let over: Vec<Banned> = over.map(|(who, _)| who.clone()).collect();
        for who in &over {
            if let Some((_, change)) = self.words.remove(who) {
                self.changes.remove(&change);
            }
        }
        self.not_before = self.words.values().filter_map(|(word, _)| word.until).min();
        over
    }
}

#[cfg(test)]
mod tests {
    use flockmq_cluster::NodeId;
    use flockmq_runtime::net::clock;

    use super::*;

    fn word(time: u64, until: Option<Instant>) -> BanEntry {
        BanEntry {
            stamp: Stamp { time, node: NodeId::new(1) },
            until,
            reason: "r".to_owned(),
            is_lifted: false,
        }
    }

    fn who(text: &str) -> Banned {
        text.parse().unwrap()
    }

    #[test]
    fn network_ban_matches_every_address_in_the_network() {
        let mut table = BanTable::default();
        for text in ["address:10.0.0.0/8", "address:192.168.1.7", "address:2001:db8::/32"] {
            table.set(who(text), word(1, None)).unwrap();
        }
        let check = |address: &str, expected: Option<&str>| {
            let found = table.find_address(address.parse().unwrap()).map(ToString::to_string);
            assert_eq!(found.as_deref(), expected, "{address}");
        };
        check("10.255.0.1", Some("address:10.0.0.0/8"));
        check("::ffff:10.255.0.1", Some("address:10.0.0.0/8"));
        check("11.0.0.1", None);
        check("192.168.1.7", Some("address:192.168.1.7"));
        check("192.168.1.8", None);
        check("2001:db8:7::1", Some("address:2001:db8::/32"));
        check("2001:db9::1", None);
    }

    #[test]
    fn only_the_latest_change_of_a_ban_is_replicated_once() {
        let (mut table, now) = (BanTable::default(), clock::now());
        table.set(who("client:a"), word(1, None)).unwrap();
        table.set(who("client:b"), word(2, Some(now + Duration::from_secs(5)))).unwrap();
        table.set(who("client:a"), word(3, None)).unwrap();
        let (first, told) = table.since(now, 0, 1);
        assert_eq!(
            (first.len(), &*first[0].who, first[0].left),
            (1, "client:b", Some(Duration::from_secs(5)))
        );
        let (second, told) = table.since(now, told, 10);
        assert_eq!((second.len(), &*second[0].who, second[0].stamp.time), (1, "client:a", 3));
        assert_eq!(table.since(now, told, 10), (Vec::new(), told));
        assert!(table.is_news(&who("client:a"), word(4, None).stamp));
        assert!(!table.is_news(&who("client:a"), word(3, None).stamp));
        assert_eq!(table.expire(now + Duration::from_secs(5), false), [who("client:b")]);
        assert_eq!(table.since(now, 0, 10).0.len(), 1);
    }

    #[test]
    fn full_ban_table_refuses_new_targets() {
        let mut table = BanTable::default();
        for number in 0..BANS_MAX {
            table.set(Banned::Client(number.to_string()), word(1, None)).unwrap();
        }
        assert_eq!(table.set(who("client:one more"), word(1, None)), Err(TooManyBans));
        assert_eq!(table.set(who("client:7"), word(2, None)), Ok(()), "it has its place");
    }
}

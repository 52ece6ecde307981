//! The index of this node's subscriptions, with the subscriber counts behind the advertised routes.

mod delivery;
mod entry;
mod found;
mod groups;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) use delivery::{Placed, Sink};
use entry::Entry;
use flockmq_cluster::GroupState;
use flockmq_mqtt::codec::{Qos, SubscribeOptions};
use flockmq_mqtt::hashing::{HashMap, HashMapExt as _};
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::{Room, Subscription};
use flockmq_mqtt::topic::{FilterIndex, ShareName, SubscriptionFilter, SubscriptionKind};
use found::Asked;
pub(super) use found::{Found, FoundGroup, FoundPlain};
use groups::Groups;
pub(super) use groups::SharedTarget;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use super::clients::Client;
use super::settings::{Overlapping, SharedStrategy};
use super::strategy::Chooser;

/// Above this many subscribers of one filter they are found by hashing instead of comparing.
const FEW_MAX: usize = 16;

/// All subscriptions of the node's clients.
pub(super) struct Subscriptions {
    index: RwLock<FilterIndex<Entry>>,
    /// The number of subscriptions of persistent sessions that were ever added.
    durable_added: AtomicU64,
    chooser: Chooser,
    overlapping: Overlapping,
    /// Every shared subscription that has members. Locked with the index held for writing, or alone.
    shares: Mutex<BTreeSet<SubscriptionFilter>>,
}

/// The treatment of shared subscriptions during a lookup.
#[derive(Clone, Copy)]
pub(super) enum Sharing {
    /// Choose a local member of every matching group.
    Here,
    /// Ignore groups; another node dispatches to them.
    Nobody,
    /// List the matching groups without choosing members.
    Named,
}

/// The subscribers of one filter, and how many of them have a durable (persistent) session.
#[derive(Default)]
struct Leaf {
    subscribers: Subscribers,
    durable: u32,
    /// Number of subscribers whose session has moved away and only collects late messages here.
    leaving: u32,
    /// The holder of the exclusive subscription, separate from the other subscribers. Rarely set.
    exclusive: Option<Box<Subscriber>>,
    /// Its shared subscriptions. Few filters have any.
    groups: Option<Box<Groups>>,
}

enum Subscribers {
    Few(Vec<Subscriber>),
    Many(HashMap<usize, Subscriber>),
}

#[derive(Clone)]
pub(super) struct Subscriber {
    pub(super) client: Arc<Client>,
    pub(super) options: SubscribeOptions,
    /// The Subscription Identifier or 0, with [`DURABLE_BIT`] and [`LEAVING_BIT`].
    id_and_class: u32,
}

/// A Subscription Identifier has 28 bits. The spare ones keep a subscriber at 16 bytes.
const ID_BITS: u32 = (1 << 28) - 1;
const DURABLE_BIT: u32 = 1 << 28;
const LEAVING_BIT: u32 = 1 << 29;

/// Another client has the exclusive subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Held;

/// The recipients of a message.
#[derive(Default)]
pub(super) struct Targets {
    /// Every client with a matching subscription that is not shared, once [MQTT5-3.3.4-2] unless the settings say
    /// otherwise.
    pub(super) plain: SmallVec<[Target; 2]>,
    /// One member of every matching shared subscription. Each is a copy of its own [MQTT5-4.8.2].
    pub(super) shared: SmallVec<[SharedTarget; 1]>,
    /// The matching shared subscriptions for which no member was chosen.
    pub(super) named: Vec<Arc<SubscriptionFilter>>,
    /// Number of matching subscriptions examined.
    pub(super) looked_at: usize,
    /// The value of `Subscriptions::durable_added` before the lookup.
    durable_added: u64,
}

/// A recipient, with the merged options of all its matching subscriptions.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) client: Arc<Client>,
    pub(super) options: SubscribeOptions,
    pub(super) ids: SmallVec<[u32; 1]>,
}

impl Subscriptions {
    pub(super) fn new(chooser: Chooser, overlapping: Overlapping) -> Self {
        Self {
            index: RwLock::new(FilterIndex::new()),
            durable_added: AtomicU64::new(0),
            chooser,
            overlapping,
            shares: Mutex::default(),
        }
    }

    /// Adds or replaces the client's subscription for a filter, unless another client holds it exclusively.
    /// Returns the subscription for the session to keep: all subscribers of a filter share one text.
    pub(super) fn add(
        &self,
        client: &Arc<Client>,
        subscription: &Subscription,
        durable: bool,
    ) -> Result<Subscription, Held> {
        let SubscriptionFilter { kind, filter } = &subscription.filter;
        if let SubscriptionKind::Shared(_) = kind {
            client.be_watched();
        }
        let mut index = self.index.write();
        self.durable_added.fetch_add(u64::from(durable), Ordering::SeqCst);
        let (filter, entry) = index.intern(filter, Entry::default);
        let filter = SubscriptionFilter { kind: kind.clone(), filter: filter.clone() };
        let subscriber = Subscriber {
            client: Arc::clone(client),
            options: subscription.options,
            id_and_class: (subscription.id.unwrap_or(0) & ID_BITS) | if durable { DURABLE_BIT } else { 0 },
        };
        match kind {
            SubscriptionKind::Plain => entry.change(|leaf| leaf.subscribe(subscriber)),
            SubscriptionKind::Exclusive => entry.change(|leaf| leaf.claim(subscriber))?,
            SubscriptionKind::Shared(name) => {
                entry.change(|leaf| leaf.groups.get_or_insert_default().add(&filter, name, subscriber));
                let mut shares = self.shares.lock();
                if !shares.contains(&filter) {
                    shares.insert(filter.clone());
                }
            }
        }
        Ok(Subscription { filter, ..*subscription })
    }

    /// Removes the client's subscription for a filter. False when it has none.
    pub(super) fn remove(&self, client: &Arc<Client>, subscription: &SubscriptionFilter) -> bool {
        let SubscriptionFilter { kind, filter } = subscription;
        let mut index = self.index.write();
        let Some(entry) = index.get_mut(filter) else { return false };
        let removed = entry.change(|leaf| match kind {
            SubscriptionKind::Plain => leaf.unsubscribe(client),
            SubscriptionKind::Exclusive => leaf.release(client),
            SubscriptionKind::Shared(name) => {
                let was_member = leaf.leave(name, client);
                if leaf.groups.as_ref().is_none_or(|groups| groups.members(name).is_empty()) {
                    self.shares.lock().remove(subscription);
                }
                was_member
            }
        });
        if matches!(entry, Entry::Empty) {
            index.remove(filter);
        }
        removed
    }

    /// The client's session is elsewhere now: its subscription still matches, and no longer counts.
    pub(super) fn stop_counting(&self, client: &Arc<Client>, filter: &SubscriptionFilter) {
        let mut index = self.index.write();
        let Some(entry) = index.get_mut(&filter.filter) else { return };
        entry.change(|leaf| match &filter.kind {
            SubscriptionKind::Plain => leaf.stop_counting(client),
            SubscriptionKind::Exclusive => {
                let holder = leaf.exclusive.as_mut().filter(|holder| Arc::ptr_eq(&holder.client, client));
                holder.into_iter().for_each(|holder| holder.set_leaving());
            }
            SubscriptionKind::Shared(name) => {
                leaf.groups.iter_mut().for_each(|groups| groups.stop_counting(name, client));
            }
        });
    }

    /// Counts a filter's subscribers by class: without and with a durable session. Each shared group is
    /// counted separately; plain and exclusive subscribers are counted together.
    pub(super) fn counts(&self, subscription: &SubscriptionFilter) -> [usize; 2] {
        let SubscriptionFilter { kind, filter } = subscription;
        self.index.read().get(filter).map_or([0, 0], |entry| match (kind, entry.groups()) {
            (SubscriptionKind::Shared(name), Some(groups)) => groups.counts(name),
            (SubscriptionKind::Shared(_), None) => [0, 0],
            (SubscriptionKind::Plain | SubscriptionKind::Exclusive, _) => entry.read(Leaf::counts),
        })
    }

    /// Returns the recipients of a message. Skips the publisher's own No Local subscriptions [MQTT5-3.8.3-3].
    pub(super) fn targets(&self, publication: &Publication<'_>, sharing: Sharing) -> Targets {
        let mut plain = Overlap::new(self.overlapping);
        let mut shared = SmallVec::new();
        let mut named = Vec::new();
        let mut looked_at = 0;
        let durable_added = self.durable_added.load(Ordering::SeqCst);
        self.index.read().for_each_match(publication.topic, |leaf| {
            plain.begin(leaf);
            leaf.for_each(|subscriber| {
                looked_at += 1;
                if !subscriber.is_excluded_from(publication) {
                    plain.add(subscriber);
                }
            });
            if let Some(groups) = leaf.groups() {
                match sharing {
                    Sharing::Here => groups.choose(self.chooser, publication, |target| shared.push(target)),
                    Sharing::Nobody => {}
                    Sharing::Named => named.extend(groups.shares().cloned()),
                }
            }
        });
        Targets { plain: plain.finish(), looked_at: looked_at + shared.len(), shared, named, durable_added }
    }

    /// Whether a persistent session may have arrived since these targets were looked up.
    #[inline]
    pub(super) fn has_grown_since(&self, targets: &Targets) -> bool {
        self.durable_added.load(Ordering::SeqCst) != targets.durable_added
    }

    /// The member of one shared subscription that gets the message; `None` when there are no members.
    pub(super) fn choose(
        &self,
        share: &SubscriptionFilter,
        publication: &Publication<'_>,
    ) -> Option<SharedTarget> {
        let index = self.index.read();
        let groups = index.get(&share.filter)?.groups()?;
        groups.choose_of(share.share()?, self.chooser, publication)
    }

    /// Returns the matching subscriptions and each group's choice, without changing strategy state.
    pub(super) fn explain(
        &self,
        publication: &Publication<'_>,
        only: Option<&Arc<Client>>,
        found_max: usize,
    ) -> Found {
        let asked = Asked { chooser: self.chooser, publication, only, found_max };
        let mut found = Found { overlapping: self.overlapping, ..Found::default() };
        self.index.read().for_each_matching_filter(publication.topic, |filter, leaf| {
            leaf.read(|leaf| {
                leaf.for_each_of(only, |kind, subscriber| found.add_plain(&asked, kind, filter, subscriber))
            });
            if let Some(groups) = leaf.groups() {
                groups.explain(&asked).for_each(|group| found.add_group(&asked, group));
            }
        });
        found
    }

    /// Whether a client gets one copy for each of its matching subscriptions.
    pub(super) fn copies_for_each(&self) -> bool {
        self.overlapping == Overlapping::Each
    }

    /// Returns the shared subscription strategy.
    pub(super) fn strategy(&self) -> SharedStrategy {
        self.chooser.strategy
    }

    /// Returns the strategy's name in the configuration.
    pub(super) fn strategy_name(&self) -> &'static str {
        let word = SharedStrategy::WORDS.iter().find(|(_, it)| *it == self.chooser.strategy);
        word.map_or("", |(word, _)| *word)
    }

    /// Returns the strategy with this node's seed.
    pub(super) fn chooser(&self) -> Chooser {
        self.chooser
    }

    /// Summarizes the members of every shared subscription. Includes load only if the strategy uses it.
    pub(super) fn group_states(&self) -> Vec<(SubscriptionFilter, GroupState)> {
        let counts_loads = self.chooser.strategy == SharedStrategy::LeastInflight;
        let shares: Vec<SubscriptionFilter> = self.shares.lock().iter().cloned().collect();
        let state = |share: SubscriptionFilter| {
            let mut state = GroupState::default();
            self.with_members(&share, |members| {
                state.is_repeatable = members.iter().all(|member| member.options.qos != Qos::ExactlyOnce);
                for member in members.iter().filter(|member| !member.is_leaving()) {
                    let member_load = member.client.member_load();
                    state.add(member_load.acknowledged, if counts_loads { member_load.load } else { 0 });
                }
            });
            (share, state)
        };
        shares.into_iter().map(state).collect()
    }

    /// Returns the best room that any member has for a message.
    pub(super) fn best_room(&self, share: &SubscriptionFilter, qos: Qos) -> Room {
        self.with_groups(share, |groups, name| groups.best_room(name, qos)).unwrap_or_default()
    }

    /// All members of a shared subscription.
    pub(super) fn members(&self, share: &SubscriptionFilter) -> Vec<Target> {
        self.with_members(share, |members| members.iter().map(Target::new).collect())
    }

    pub(super) fn has_members(&self, share: &SubscriptionFilter) -> bool {
        self.with_members(share, |members| !members.is_empty())
    }

    pub(super) fn for_each_connected(&self, share: &SubscriptionFilter, act: impl FnMut(&Client)) {
        self.with_groups(share, |groups, name| groups.for_each_connected(name, act));
    }

    /// Returns each shared subscription that has connected members without room, with those members.
    pub(super) fn busy_members(&self) -> Vec<(SubscriptionFilter, Vec<Arc<Client>>)> {
        let is_busy = |client: &&Arc<Client>| {
            let member_load = client.member_load();
            member_load.is_connected && member_load.acknowledged != Room::Now
        };
        let shares: Vec<SubscriptionFilter> = self.shares.lock().iter().cloned().collect();
        let with_busy = |share: SubscriptionFilter| {
            let busy: Vec<Arc<Client>> = self.with_members(&share, |members| {
                members.iter().map(|member| &member.client).filter(is_busy).cloned().collect()
            });
            (!busy.is_empty()).then_some((share, busy))
        };
        shares.into_iter().filter_map(with_busy).collect()
    }

    /// Returns the offline members of a shared subscription that have pending messages.
    pub(super) fn away_with_messages(&self, share: &SubscriptionFilter) -> Vec<Arc<Client>> {
        let is_wanted = |client: &Client| {
            let member_load = client.member_load();
            !member_load.is_connected && member_load.load > 0
        };
        self.with_members(share, |members| {
            let clients = members.iter().map(|member| &member.client);
            clients.filter(|client| is_wanted(client)).cloned().collect()
        })
    }

    fn with_members<T: Default>(
        &self,
        share: &SubscriptionFilter,
        act: impl FnOnce(&[Subscriber]) -> T,
    ) -> T {
        self.with_groups(share, |groups, name| act(groups.members(name))).unwrap_or_default()
    }

    /// `None` when the filter has no groups.
    fn with_groups<T>(
        &self,
        share: &SubscriptionFilter,
        act: impl FnOnce(&Groups, &ShareName) -> T,
    ) -> Option<T> {
        let index = self.index.read();
        let groups = index.get(&share.filter)?.groups()?;
        Some(act(groups, share.share()?))
    }
}

/// Collects a message's targets filter by filter, merging overlapping subscriptions.
///
/// Clients that subscribe to the same filters usually appear in the same order in each. So each subscriber is
/// first compared with the target after the last duplicate; only if that fails are all targets sorted and
/// deduplicated at the end.
struct Overlap {
    targets: SmallVec<[Target; 2]>,
    overlapping: Overlapping,
    /// Whether the present filter may have a client that is among the targets already.
    may_repeat: bool,
    /// Whether a client may be there twice.
    is_mixed: bool,
    /// The target to compare with next.
    next: usize,
}

impl Overlap {
    fn new(overlapping: Overlapping) -> Self {
        Self { targets: SmallVec::new(), overlapping, may_repeat: false, is_mixed: false, next: 0 }
    }

    fn begin(&mut self, entry: &Entry) {
        let is_first = self.targets.is_empty() && !entry.has_exclusive();
        self.may_repeat = !is_first && self.overlapping == Overlapping::Once;
        self.next = 0;
    }

    fn add(&mut self, subscriber: &Subscriber) {
        if self.may_repeat {
            let known = self.targets.get_mut(self.next);
            if let Some(known) = known.filter(|known| Arc::ptr_eq(&known.client, &subscriber.client)) {
                known.merge(subscriber.options, subscriber.id());
                self.next += 1;
                return;
            }
            self.is_mixed = true;
        }
        self.targets.push(Target::new(subscriber));
    }

    fn finish(mut self) -> SmallVec<[Target; 2]> {
        if self.is_mixed {
            self.targets.sort_by_key(|target| key(&target.client));
            self.targets.dedup_by(|later, kept| {
                let same = Arc::ptr_eq(&later.client, &kept.client);
                if same {
                    kept.merge(later.options, later.ids.drain(..));
                }
                same
            });
        }
        self.targets
    }
}

impl Subscriber {
    fn id(&self) -> Option<u32> {
        Some(self.id_and_class & ID_BITS).filter(|&id| id != 0)
    }

    fn is_durable(&self) -> bool {
        self.id_and_class & DURABLE_BIT != 0
    }

    fn is_leaving(&self) -> bool {
        self.id_and_class & LEAVING_BIT != 0
    }

    /// Marks the session as moved away. It counts as durable no longer.
    fn set_leaving(&mut self) {
        self.id_and_class = (self.id_and_class & ID_BITS) | LEAVING_BIT;
    }

    /// Whether No Local keeps the message from this subscriber.
    fn is_excluded_from(&self, publication: &Publication<'_>) -> bool {
        self.options.no_local && publication.publisher == Some(self.client.id().as_str())
    }
}

impl Targets {
    /// The number of copies.
    pub(super) fn len(&self) -> usize {
        self.plain.len() + self.shared.len()
    }
}

impl Target {
    pub(super) fn new(subscriber: &Subscriber) -> Self {
        let client = Arc::clone(&subscriber.client);
        Self {
            client,
            options: subscriber.options,
            ids: subscriber.id().map_or_else(SmallVec::new, |id| SmallVec::from_buf([id])),
        }
    }

    /// Another matching subscription of the same client: the highest QoS and all identifiers.
    fn merge(&mut self, options: SubscribeOptions, ids: impl IntoIterator<Item = u32>) {
        self.options.qos = self.options.qos.max(options.qos);
        // One subscription that wants the flag as published is enough.
        self.options.retain_as_published |= options.retain_as_published;
        self.ids.extend(ids);
    }
}

impl Leaf {
    fn counts(&self) -> [usize; 2] {
        let durable = self.durable as usize;
        let mut counts = [self.subscribers.len() - durable - self.leaving as usize, durable];
        if let Some(holder) = self.exclusive.as_ref().filter(|holder| !holder.is_leaving()) {
            counts[usize::from(holder.is_durable())] += 1;
        }
        counts
    }

    /// Visits all non-shared subscribers. The exclusive holder is visited twice if it also has a plain
    /// subscription.
    fn for_each(&self, mut act: impl FnMut(&Subscriber)) {
        self.subscribers.for_each(&mut act);
        self.exclusive.iter().for_each(|holder| act(holder));
    }

    /// Visits all non-shared subscribers, or `only` one client, with the kind of each subscription.
    fn for_each_of(&self, only: Option<&Arc<Client>>, mut act: impl FnMut(SubscriptionKind, &Subscriber)) {
        let is_asked = |holder: &Subscriber| only.is_none_or(|client| Arc::ptr_eq(client, &holder.client));
        match only {
            None => self.subscribers.for_each(|subscriber| act(SubscriptionKind::Plain, subscriber)),
            Some(client) => {
                self.subscribers.get(client).into_iter().for_each(|it| act(SubscriptionKind::Plain, it));
            }
        }
        let holder = self.exclusive.iter().filter(|holder| is_asked(holder));
        holder.for_each(|holder| act(SubscriptionKind::Exclusive, holder));
    }

    fn subscribe(&mut self, subscriber: Subscriber) {
        self.durable += u32::from(subscriber.is_durable());
        self.leaving += u32::from(subscriber.is_leaving());
        if let Some(old) = self.subscribers.insert(subscriber) {
            self.discount(&old);
        }
    }

    fn discount(&mut self, old: &Subscriber) {
        self.durable -= u32::from(old.is_durable());
        self.leaving -= u32::from(old.is_leaving());
    }

    fn stop_counting(&mut self, client: &Arc<Client>) {
        if let Some(mut old) = self.subscribers.remove(client) {
            self.discount(&old);
            old.set_leaving();
            self.subscribe(old);
        }
    }

    /// Takes the exclusive subscription. Compares Client Identifiers, because a client's next session may
    /// start before the old session's subscriptions are removed.
    fn claim(&mut self, subscriber: Subscriber) -> Result<(), Held> {
        match &mut self.exclusive {
            Some(holder) if holder.client.id() != subscriber.client.id() => return Err(Held),
            Some(holder) => **holder = subscriber,
            None => self.exclusive = Some(Box::new(subscriber)),
        }
        Ok(())
    }

    fn release(&mut self, client: &Arc<Client>) -> bool {
        // See `claim`: the client's next session may have it already.
        let was_held = self.exclusive.as_ref().is_some_and(|holder| holder.client.id() == client.id());
        self.exclusive.take_if(|holder| Arc::ptr_eq(&holder.client, client));
        was_held
    }

    fn unsubscribe(&mut self, client: &Arc<Client>) -> bool {
        let Some(old) = self.subscribers.remove(client) else { return false };
        self.discount(&old);
        true
    }

    fn leave(&mut self, name: &ShareName, client: &Arc<Client>) -> bool {
        let Some(groups) = &mut self.groups else { return false };
        let was_member = groups.remove(name, client);
        if groups.is_empty() {
            self.groups = None;
        }
        was_member
    }
}

impl Default for Subscribers {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Subscribers {
    fn len(&self) -> usize {
        match self {
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }

    fn insert(&mut self, subscriber: Subscriber) -> Option<Subscriber> {
        let key = key(&subscriber.client);
        match self {
            Self::Many(many) => many.insert(key, subscriber),
            Self::Few(few) => {
                if let Some(old) = few.iter_mut().find(|old| Arc::ptr_eq(&old.client, &subscriber.client)) {
                    return Some(std::mem::replace(old, subscriber));
                }
                if few.is_empty() {
                    few.reserve_exact(1); // Most filters have no second subscriber.
                }
                few.push(subscriber);
                if few.len() > FEW_MAX {
                    let mut many = HashMap::with_capacity(few.len() * 2);
                    many.extend(few.drain(..).map(|subscriber| (self::key(&subscriber.client), subscriber)));
                    *self = Self::Many(many);
                }
                None
            }
        }
    }

    fn remove(&mut self, client: &Arc<Client>) -> Option<Subscriber> {
        match self {
            Self::Many(many) => {
                let removed = many.remove(&key(client));
                if many.len() <= FEW_MAX / 2 {
                    *self = Self::Few(many.drain().map(|(_, subscriber)| subscriber).collect());
                }
                removed
            }
            Self::Few(few) => {
                let at = few.iter().position(|subscriber| Arc::ptr_eq(&subscriber.client, client))?;
                Some(few.swap_remove(at))
            }
        }
    }

    fn get(&self, client: &Arc<Client>) -> Option<&Subscriber> {
        match self {
            Self::Many(many) => many.get(&key(client)),
            Self::Few(few) => few.iter().find(|subscriber| Arc::ptr_eq(&subscriber.client, client)),
        }
    }

    fn for_each(&self, act: impl FnMut(&Subscriber)) {
        match self {
            Self::Few(few) => few.iter().for_each(act),
            Self::Many(many) => many.values().for_each(act),
        }
    }
}

/// A client's identity while it is alive: its address.
#[cfg(not(feature = "simulation"))]
pub(super) fn key(client: &Arc<Client>) -> usize {
    Arc::as_ptr(client) as usize
}

/// A client's identity in the simulation. Keys order the subscribers, so they must be the same in every run.
#[cfg(feature = "simulation")]
pub(super) fn key(client: &Arc<Client>) -> usize {
    client.serial
}

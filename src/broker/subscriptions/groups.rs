//! The groups of one filter: the members of its shared subscriptions, by Share Name.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::hashing::{HashMap, HashMapExt as _};
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::Room;
use flockmq_mqtt::topic::{ShareName, SubscriptionFilter};

use super::found::{Asked, FoundGroup};
use super::{Subscriber, Target, key};
use crate::clients::{Client, Roster};
use crate::strategy::{Choice, Chooser, MemberCandidate, Members, MessageKey, Turns};

/// Largest group whose members are scanned linearly. Larger groups use a roster.
const FEW_MAX: usize = 64;

/// All groups of one filter. There is none without members.
#[derive(Default)]
pub(super) struct Groups {
    by_name: BTreeMap<ShareName, Group>,
}

/// One shared subscription: each of its messages goes to one member.
struct Group {
    share: Arc<SubscriptionFilter>,
    members: Vec<Subscriber>,
    /// Number of members with a durable session.
    durable: usize,
    /// Number of members whose session has moved away; they are excluded from the counts.
    leaving: usize,
    /// Each member's index in `members`.
    places: HashMap<usize, usize>,
    turns: Turns,
    /// Index of the members' load, for large groups only.
    roster: Option<Arc<Roster>>,
}

/// A view of a group's members for a message of one QoS.
struct GroupMembers<'a> {
    group: &'a Group,
    qos: Qos,
}

/// The member of a group that is to get a message.
pub(crate) struct SharedTarget {
    pub(crate) share: Arc<SubscriptionFilter>,
    pub(crate) target: Target,
    /// The member's last known room; [`Room::Full`] if no member has better.
    pub(crate) room: Room,
}

impl Groups {
    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Adds or replaces a member. True when it is new.
    pub(super) fn add(&mut self, share: &SubscriptionFilter, name: &ShareName, member: Subscriber) -> bool {
        self.by_name.entry(name.clone()).or_insert_with(|| Group::new(share)).add(member)
    }

    /// False when the client is no member.
    pub(super) fn remove(&mut self, name: &ShareName, client: &Arc<Client>) -> bool {
        let Some(group) = self.by_name.get_mut(name) else { return false };
        let was_member = group.remove(client);
        if group.members.is_empty() {
            self.by_name.remove(name);
        }
        was_member
    }

    /// The member that each group chooses, as far as the choice is this node's.
    pub(super) fn choose(
        &self,
        chooser: Chooser,
        publication: &Publication<'_>,
        mut chosen: impl FnMut(SharedTarget),
    ) {
        for group in self.by_name.values() {
            chosen(group.choose(chooser, publication));
        }
    }

    /// Returns the filters of all groups.
    pub(super) fn shares(&self) -> impl Iterator<Item = &Arc<SubscriptionFilter>> {
        self.by_name.values().map(|group| &group.share)
    }

    /// Counts the members by class: without and with a durable session. Moved sessions are excluded.
    pub(super) fn counts(&self, name: &ShareName) -> [usize; 2] {
        self.by_name
            .get(name)
            .map_or([0, 0], |group| [group.members.len() - group.durable - group.leaving, group.durable])
    }

    /// The client's session is elsewhere now: it is still a member, and no longer counts.
    pub(super) fn stop_counting(&mut self, name: &ShareName, client: &Arc<Client>) {
        let Some(group) = self.by_name.get_mut(name) else { return };
        let Some(member) = group.places.get(&key(client)).map(|place| &mut group.members[*place]) else {
            return;
        };
        group.durable -= usize::from(member.is_durable());
        group.leaving += usize::from(!member.is_leaving());
        member.set_leaving();
    }

    /// Reports each group's members and the one that it would choose.
    pub(super) fn explain<'a>(&'a self, asked: &Asked<'a>) -> impl Iterator<Item = FoundGroup> {
        self.by_name.values().filter_map(move |group| group.explain(asked))
    }

    /// The member that one group chooses.
    pub(super) fn choose_of(
        &self,
        name: &ShareName,
        chooser: Chooser,
        publication: &Publication<'_>,
    ) -> Option<SharedTarget> {
        self.by_name.get(name).map(|group| group.choose(chooser, publication))
    }

    /// The members of one group that are connected.
    pub(super) fn for_each_connected(&self, name: &ShareName, act: impl FnMut(&Client)) {
        if let Some(group) = self.by_name.get(name) {
            group.for_each_connected(act);
        }
    }

    /// Returns the best room that any member of a group has for a message.
    pub(super) fn best_room(&self, name: &ShareName, qos: Qos) -> Room {
        self.by_name.get(name).map_or(Room::Full, |group| GroupMembers { group, qos }.best_from(0).room)
    }

    /// The members of one group.
    pub(super) fn members(&self, name: &ShareName) -> &[Subscriber] {
        self.by_name.get(name).map_or(&[], |group| &group.members)
    }
}

impl Group {
    fn new(share: &SubscriptionFilter) -> Self {
        Self {
            share: Arc::new(share.clone()),
            members: Vec::new(),
            durable: 0,
            leaving: 0,
            places: HashMap::new(),
            turns: Turns::new(),
            roster: None,
        }
    }

    fn add(&mut self, member: Subscriber) -> bool {
        let place = *self.places.entry(key(&member.client)).or_insert(self.members.len());
        self.durable += usize::from(member.is_durable());
        self.leaving += usize::from(member.is_leaving());
        if let Some(roster) = &self.roster {
            member.enter(roster);
        }
        match self.members.get_mut(place) {
            Some(old) => {
                let old = std::mem::replace(old, member);
                self.discount(&old);
            }
            None => self.members.push(member),
        }
        if self.roster.is_none() && FEW_MAX < self.members.len() {
            let roster = Arc::default();
            self.members.iter().for_each(|member| member.enter(&roster));
            self.roster = Some(roster);
        }
        place + 1 == self.members.len()
    }

    fn remove(&mut self, client: &Arc<Client>) -> bool {
        let Some(place) = self.places.remove(&key(client)) else { return false };
        self.roster.iter().for_each(|roster| client.load_cell.leave(roster));
        self.turns.on_removed(place, self.members.len() - 1);
        // Move only the last member, so that hash strategies remap as few keys as possible.
        let removed = self.members.swap_remove(place);
        self.discount(&removed);
        if let Some(moved) = self.members.get(place) {
            self.places.insert(key(&moved.client), place);
        }
        true
    }

    fn discount(&mut self, old: &Subscriber) {
        self.durable -= usize::from(old.is_durable());
        self.leaving -= usize::from(old.is_leaving());
    }

    fn choose(&self, chooser: Chooser, publication: &Publication<'_>) -> SharedTarget {
        self.choose_by(&self.turns, chooser, publication)
    }

    fn choose_by(&self, turns: &Turns, chooser: Chooser, publication: &Publication<'_>) -> SharedTarget {
        let message_key = MessageKey::of(publication);
        let choice = turns.choose(chooser, message_key, &GroupMembers { group: self, qos: publication.qos });
        SharedTarget {
            share: Arc::clone(&self.share),
            target: Target::new(&self.members[choice.place]),
            room: choice.room,
        }
    }

    fn for_each_connected(&self, mut act: impl FnMut(&Client)) {
        match &self.roster {
            Some(roster) => roster.connected().into_iter().for_each(|place| act(&self.members[place].client)),
            None => {
                let clients = self.members.iter().map(|member| &*member.client);
                clients.filter(|client| client.member_load().is_connected).for_each(act);
            }
        }
    }

    /// Returns `None` if the query is about a client that is not a member.
    fn explain(&self, asked: &Asked<'_>) -> Option<FoundGroup> {
        let asked_place = match asked.only {
            Some(client) => Some(*self.places.get(&key(client))?),
            None => None,
        };
        let chosen = self.choose_by(&self.turns.copy(), asked.chooser, asked.publication);
        let shown: &[Subscriber] = match asked_place {
            Some(place) => &self.members[place..=place],
            None => &self.members[..self.members.len().min(asked.found_max)],
        };
        Some(FoundGroup {
            chosen,
            members: shown.iter().map(Target::new).collect(),
            count: self.members.len(),
        })
    }
}

impl Subscriber {
    fn enter(&self, roster: &Arc<Roster>) {
        self.client.load_cell.enter(roster, self.options.qos);
    }
}

impl Members for GroupMembers<'_> {
    fn count(&self) -> usize {
        self.group.members.len()
    }

    fn look(&self, place: usize) -> MemberCandidate {
        let member = &self.group.members[place];
        let member_load = member.client.member_load();
        MemberCandidate { room: member_load.room(self.qos.min(member.options.qos)), load: member_load.load }
    }

    fn best_from(&self, start: usize) -> Choice {
        match &self.group.roster {
            // The first candidate usually has room, and checking it is cheaper than locking the roster.
            Some(roster) => match self.look(start).room {
                Room::Now => Choice { place: start, room: Room::Now },
                _ => roster.best_from(start, self.qos),
            },
            None => self.first_best(start),
        }
    }

    fn any_best(&self, draw: impl Fn(usize) -> usize) -> Choice {
        match &self.group.roster {
            Some(roster) => roster.any_best(self.qos, draw),
            None => self.draw_best(draw),
        }
    }
}

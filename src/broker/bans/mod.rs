//! Clients that may not connect, by Client Identifier, user or address. All nodes of a flock have the same bans.

mod flapping;
mod table;
mod who;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tracing::{debug, info, warn};

pub(super) use self::flapping::Flapping;
pub(super) use self::table::Table;
pub use self::table::TooManyBans;
use self::table::Word;
pub use self::who::{Banned, BannedError};
use super::Broker;
use super::client::Client;
use super::keeping;
use crate::cluster::{self, Ban, NodeId, Stamp};
use crate::codec::ReasonCode;
use crate::session::Negotiated;
use crate::storage::{self, Write};

/// What a node says that stands alone is older than everything that a flock says.
const ALONE: Stamp = Stamp { time: 1, node: NodeId::new(0) };

/// A ban, as people read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BanListing {
    /// The text of a [`Banned`].
    pub who: String,
    /// How long it lasts from now on; `None`: for ever.
    pub seconds_left: Option<u64>,
    /// What the operator has said.
    pub reason: String,
}

impl Broker {
    /// Bans somebody for so long, or for ever, in place of an earlier ban; at every node of the flock. Returns how many
    /// clients of this node were disconnected.
    ///
    /// # Errors
    /// There is no room for one more.
    pub fn ban(
        &self,
        now: Instant,
        who: Banned,
        time: Option<Duration>,
        reason: &str,
    ) -> Result<usize, TooManyBans> {
        let until = time.and_then(|time| now.checked_add(time));
        let word = Word { stamp: self.stamp_of_ban(), until, reason: reason.to_owned(), is_lifted: false };
        self.set_ban(who.clone(), word)?;
        info!(%who, reason, "banned");
        self.tell_bans();
        Ok(self.send_banned_away(&who))
    }

    /// Lifts a ban. False when there was none.
    pub fn lift_ban(&self, now: Instant, who: &Banned) -> bool {
        if self.bans.lock().get(who).is_none() {
            return false;
        }
        // It takes the place of the ban.
        let is_set = self.set_ban(who.clone(), Word::lifted(now, self.stamp_of_ban())).is_ok();
        info!(%who, "not banned any more");
        self.tell_bans();
        is_set
    }

    /// All bans, in the order of whom they are for.
    #[must_use]
    pub fn list_bans(&self, now: Instant) -> Vec<BanListing> {
        let bans = self.bans.lock();
        let listing = |(who, word): (&Banned, &Word)| BanListing {
            who: who.to_string(),
            seconds_left: word.until.map(|until| until.saturating_duration_since(now).as_secs()),
            reason: word.reason.clone(),
        };
        bans.iter().map(listing).collect()
    }

    /// # Errors
    /// 0x8A: the client is banned, by its name, its user or its address.
    pub(super) fn check_ban(
        &self,
        client_id: &str,
        user: Option<&str>,
        address: Option<IpAddr>,
    ) -> Result<(), ReasonCode> {
        let bans = self.bans.lock();
        if bans.is_empty() {
            return Ok(());
        }
        let one = Banned::one(client_id, user, address);
        let names = [
            Some(Banned::Client(client_id.to_owned())),
            user.map(|user| Banned::User(user.to_owned())),
            Some(one),
        ];
        let by_name = names.into_iter().flatten().find(|who| bans.get(who).is_some());
        match by_name.or_else(|| bans.find_address(address?).cloned()) {
            Some(who) => {
                debug!(client = client_id, ban = %who, "a client is banned");
                Err(ReasonCode::Banned)
            }
            None => Ok(()),
        }
    }

    /// Counts a CONNECT, and bans its client for a while when that is one too many.
    pub(super) fn count_connect(&self, now: Instant, negotiated: &Negotiated) {
        let settings = &self.flapping_settings;
        if settings.connects_max == 0 {
            return;
        }
        let Negotiated { client_id: client, user, address, .. } = negotiated;
        let who = Banned::one(client.as_str(), user.as_deref(), *address);
        if !self.flapping.lock().on_connect(now, &who, settings) {
            return;
        }
        let reason = format!("flapping: more than {} connects", settings.connects_max);
        // One whose name is too long for a ban is left alone.
        let Ok(who) = who.to_string().parse() else { return };
        if let Err(error) = self.ban(now, who, Some(settings.ban_time), &reason) {
            warn!(%client, %error, "a client connects again and again, and cannot be banned");
        }
    }

    /// Forgets bans that are over; `in_doubt` none that was read from the disk.
    pub(super) fn expire_bans(&self, now: Instant, in_doubt: bool) {
        let over = self.bans.lock().expire(now, in_doubt);
        if let Some(store) = &self.store {
            over.iter().for_each(|who| _ = store.push(Write::Unbanned { who: who.to_string() }));
        }
    }

    /// What the disk had.
    pub(super) fn recover_bans(&self, bans: Vec<storage::Ban>) {
        let mut table = self.bans.lock();
        for ban in bans {
            let storage::Ban { who, stamp, until, reason, is_lifted } = ban;
            let mut stamp = Stamp { time: stamp.time, node: NodeId::new(stamp.node) };
            if let Some(cluster) = &self.cluster {
                if stamp == ALONE {
                    // No two nodes say the same, should they have stood alone both.
                    stamp.node = cluster.identity().id;
                }
                stamp = cluster.context().recover_stamp(stamp);
            }
            // What a later release has banned means nothing to this one.
            if let Ok(who) = who.parse() {
                _ = table.set(who, Word { stamp, until, reason, is_lifted });
            }
        }
        table.on_read();
    }

    fn stamp_of_ban(&self) -> Stamp {
        self.cluster.as_ref().map_or(ALONE, |cluster| cluster.context().stamp())
    }

    fn set_ban(&self, who: Banned, word: Word) -> Result<(), TooManyBans> {
        let mut bans = self.bans.lock();
        let ban = storage::Ban {
            who: who.to_string(),
            stamp: keeping::stamp(word.stamp),
            until: word.until,
            reason: word.reason.clone(),
            is_lifted: word.is_lifted,
        };
        bans.set(who, word)?;
        if let Some(store) = &self.store {
            // With the lock held, so that the last word is the last on the disk.
            store.push(Write::Banned(ban));
        }
        Ok(())
    }

    fn tell_bans(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.bans().tell_bans();
        }
    }

    /// Disconnects whom a ban is for. DISCONNECT has no code of its own for that.
    fn send_banned_away(&self, who: &Banned) -> usize {
        let clients: Vec<Arc<Client>> = match who {
            Banned::Client(id)
            | Banned::ClientOf { client: id, .. }
            | Banned::ClientAt { client: id, .. } => self.client(id).into_iter().collect(),
            Banned::User(_) | Banned::Address(_) => {
                self.clients.iter().map(|entry| Arc::clone(entry.value())).collect()
            }
        };
        let is_meant = |client: &&Arc<Client>| {
            let survey = client.survey().filter(|survey| survey.is_connected);
            survey.is_some_and(|survey| match who {
                Banned::Client(_) => true,
                Banned::User(name) | Banned::ClientOf { user: name, .. } => {
                    survey.user.as_deref() == Some(name)
                }
                Banned::ClientAt { address, .. } => {
                    survey.user.is_none()
                        && survey.arrival.is_some_and(|it| it.address.ip().to_canonical() == *address)
                }
                Banned::Address(network) => {
                    survey.arrival.is_some_and(|it| network.contains(&it.address.ip().to_canonical()))
                }
            })
        };
        let meant: Vec<&Arc<Client>> = clients.iter().filter(is_meant).collect();
        meant.iter().for_each(|client| client.close(client.generation(), ReasonCode::AdministrativeAction));
        meant.len()
    }
}

impl cluster::Bans for Broker {
    fn since(&self, now: Instant, told: u64, max: usize) -> (Vec<Ban>, u64) {
        self.bans.lock().since(now, told, max)
    }

    fn take(&self, now: Instant, told: Vec<Ban>) {
        let mut has_news = false;
        for Ban { who, stamp, left, reason, is_lifted } in told {
            let Ok(who) = who.parse::<Banned>() else { continue };
            if !self.bans.lock().is_news(&who, stamp) {
                continue;
            }
            let until = left.and_then(|left| now.checked_add(left));
            if let Err(error) = self.set_ban(who.clone(), Word { stamp, until, reason, is_lifted }) {
                warn!(%who, %error, "a ban of another node is not kept");
                continue;
            }
            has_news = true;
            if !is_lifted {
                self.send_banned_away(&who);
            }
        }
        if has_news {
            self.tell_bans();
        }
    }
}

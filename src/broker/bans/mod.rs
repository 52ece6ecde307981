//! Clients that may not connect, by Client Identifier, user or address. All nodes of a flock have the same bans.

mod flapping;
mod table;
mod tenants;
mod who;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flapping::Flapping;
use flockmq_cluster::{self as cluster, Ban, NodeId, Stamp};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::tasks::in_bulk;
use flockmq_runtime::{debug, info, warn};
use flockmq_storage::{self as storage, Write};
use parking_lot::Mutex;
use serde::Serialize;
pub use table::TooManyBans;
use table::{BanEntry, BanTable};
use utoipa::ToSchema;
pub use who::{Banned, BannedError};

use super::clients::{Client, Clients};
use super::clock_jump::Jump;
use super::context::{Context, stored_stamp};
use super::settings::FlappingSettings;

/// The timestamp of a standalone node's bans: older than any timestamp issued in a cluster.
const ALONE: Stamp = Stamp { time: 1, node: NodeId::new(0) };

/// A ban as shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct BanListing {
    /// The target, such as `client:meter-7`.
    pub who: String,
    /// Remaining duration; `None` for a permanent ban.
    pub seconds_left: Option<u64>,
    /// The reason given by the operator.
    pub reason: String,
}

/// The table of bans, and the detection of flapping clients.
pub struct Bans {
    context: Context,
    clients: Arc<Clients>,
    /// The ban table.
    table: Mutex<BanTable>,
    flapping_settings: ArcSwap<FlappingSettings>,
    flapping: Mutex<Flapping>,
    /// The value of `emqx.bans_disconnect`.
    wide_bans_disconnect: bool,
}

impl Bans {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        flapping_settings: FlappingSettings,
        wide_bans_disconnect: bool,
    ) -> Self {
        Self {
            wide_bans_disconnect,
            context: context.clone(),
            clients: Arc::clone(clients),
            table: Mutex::default(),
            flapping_settings: ArcSwap::from_pointee(flapping_settings),
            flapping: Mutex::default(),
        }
    }

    /// Replaces the settings of flapping detection. Existing bans keep their duration.
    pub(super) fn renew(&self, flapping_settings: FlappingSettings) {
        self.flapping_settings.store(Arc::new(flapping_settings));
    }

    /// Bans a target on every node, for `time` or permanently, replacing any earlier ban. Returns the number
    /// of clients disconnected on this node.
    ///
    /// # Errors
    /// The ban table is full.
    pub fn ban(
        &self,
        now: Instant,
        who: Banned,
        time: Option<Duration>,
        reason: &str,
    ) -> Result<usize, TooManyBans> {
        let until = time.and_then(|time| now.checked_add(time));
        let word =
            BanEntry { stamp: self.stamp_of_ban(), until, reason: reason.to_owned(), is_lifted: false };
        self.set_ban(who.clone(), word)?;
        info!(%who, reason, "banned");
        self.tell_bans();
        Ok(self.send_banned_away(&who))
    }

    /// Lifts a ban. False when there was none.
    pub fn lift(&self, now: Instant, who: &Banned) -> bool {
        if self.table.lock().get(who).is_none() {
            return false;
        }
        // A tombstone replaces the ban.
        let is_set = self.set_ban(who.clone(), BanEntry::lifted(now, self.stamp_of_ban())).is_ok();
        info!(%who, "no longer banned");
        self.tell_bans();
        is_set
    }

    /// Lists all bans, sorted by target.
    #[must_use]
    pub fn list(&self, now: Instant) -> Vec<BanListing> {
        let bans = self.table.lock();
        let listing = |(who, word): (&Banned, &BanEntry)| BanListing {
            who: who.to_string(),
            seconds_left: word.until.map(|until| until.saturating_duration_since(now).as_secs()),
            reason: word.reason.clone(),
        };
        bans.iter().map(listing).collect()
    }

    /// # Errors
    /// 0x8A: the client is banned, by its name, its user or its address.
    pub fn check(
        &self,
        client_id: &str,
        user: Option<&str>,
        address: Option<IpAddr>,
    ) -> Result<(), ReasonCode> {
        let bans = self.table.lock();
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
                debug!(client = client_id, ban = %who, "client banned");
                Err(ReasonCode::Banned)
            }
            None => Ok(()),
        }
    }

    /// Counts a CONNECT and temporarily bans the client if it is flapping.
    pub(super) fn count_connect(&self, now: Instant, negotiated: &Negotiated) {
        let settings = self.flapping_settings.load();
        if settings.connects_max == 0 {
            return;
        }
        let Negotiated { client_id: client, user, address, .. } = negotiated;
        let who = Banned::one(
            tenants::full_name(client, negotiated.mountpoint()).as_str(),
            user.as_deref(),
            *address,
        );
        if !self.flapping.lock().on_connect(now, &who, &settings) {
            return;
        }
        let reason = format!("flapping: more than {} connects", settings.connects_max);
        // Skip a client whose identifier is too long for a ban.
        let Ok(who) = who.to_string().parse() else { return };
        if let Err(error) = self.ban(now, who, Some(settings.ban_time), &reason) {
            warn!(%client, %error, "a client is flapping, but cannot be banned");
        }
    }

    /// Removes expired bans. With `in_doubt` (the wall clock is not trusted), keeps those loaded from disk.
    pub(super) fn expire(&self, now: Instant, in_doubt: bool) {
        let over = self.table.lock().expire(now, in_doubt);
        if let Some(store) = &self.context.store {
            over.iter().for_each(|who| _ = store.push(Write::Unbanned { who: who.to_string() }));
        }
    }

    /// Restores the bans loaded from disk.
    pub(super) fn recover(&self, bans: Vec<storage::Ban>) {
        let mut respelled = Vec::new();
        for ban in bans {
            let storage::Ban { who: text, stamp, until, reason, is_lifted } = ban;
            let mut stamp = Stamp::from(stamp);
            if let Some(cluster) = &self.context.cluster {
                if stamp == ALONE {
                    // Keep the timestamps of two formerly standalone nodes distinct.
                    stamp.node = cluster.identity().id;
                }
                stamp = cluster.context().recover_stamp(stamp);
            }
            // Ignore kinds of target that only a later release knows.
            let Ok(who) = text.parse::<Banned>() else { continue };
            let entry = BanEntry { stamp, until, reason, is_lifted };
            if who.to_string() == text {
                _ = self.table.lock().set(who, entry);
            } else {
                respelled.push((text, who, entry));
            }
        }
        // A record under an earlier spelling is replaced, or it would outlive the lifting of its ban.
        for (text, who, entry) in respelled {
            if self.takes(&text, &who, &entry) && self.set_ban(who, entry).is_err() {
                continue;
            }
            if let Some(store) = &self.context.store {
                store.push(Write::Unbanned { who: text });
            }
        }
        self.table.lock().on_read();
    }

    /// Whether an entry whose target is spelled as `text` replaces the known one. Up to release 0.2.0 a network with
    /// `::ffff:` was a target of its own, so its entry must neither lift nor shorten the ban of the plain network.
    fn takes(&self, text: &str, who: &Banned, entry: &BanEntry) -> bool {
        let table = self.table.lock();
        let only_adds = !entry.is_lifted && table.get(who).is_none();
        table.is_news(who, entry.stamp) && (only_adds || who.to_string() == text)
    }

    fn stamp_of_ban(&self) -> Stamp {
        self.context.cluster.as_ref().map_or(ALONE, |cluster| cluster.context().stamp())
    }

    fn set_ban(&self, who: Banned, word: BanEntry) -> Result<(), TooManyBans> {
        let mut bans = self.table.lock();
        let ban = storage::Ban {
            who: who.to_string(),
            stamp: stored_stamp(word.stamp),
            until: word.until,
            reason: word.reason.clone(),
            is_lifted: word.is_lifted,
        };
        bans.set(who, word)?;
        if let Some(store) = &self.context.store {
            // Push under the lock, so that the disk sees changes in the same order as the table.
            store.push(Write::Banned(ban));
        }
        Ok(())
    }

    fn tell_bans(&self) {
        if let Some(cluster) = &self.context.cluster {
            cluster.bans().tell_bans();
        }
    }

    /// Disconnects the clients that match a ban. DISCONNECT has no reason code for bans.
    fn send_banned_away(&self, who: &Banned) -> usize {
        let clients: Vec<Arc<Client>> = match who {
            Banned::Client(id)
            | Banned::ClientOf { client: id, .. }
            | Banned::ClientAt { client: id, .. } => self.clients_named(id),
            Banned::User(_) | Banned::Address(_) if self.wide_bans_disconnect => self.clients.connected(),
            Banned::User(_) | Banned::Address(_) => Vec::new(),
        };
        let is_meant = |client: &&Arc<Client>| {
            let survey = client.survey().filter(|survey| survey.is_connected && !client.is_worker());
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
        let meant: Vec<&Arc<Client>> = in_bulk(clients.len(), || clients.iter().filter(is_meant).collect());
        meant.iter().for_each(|client| client.close(client.generation(), ReasonCode::AdministrativeAction));
        meant.len()
    }

    /// Moves the times that were read from the disk by a jump of the wall clock.
    pub(super) fn on_jump(&self, jump: Jump) {
        self.table.lock().on_jump(jump);
    }
}

impl cluster::Bans for Bans {
    fn since(&self, now: Instant, told: u64, max: usize) -> (Vec<Ban>, u64) {
        self.table.lock().since(now, told, max)
    }

    fn take(&self, now: Instant, told: Vec<Ban>) {
        let mut has_news = false;
        for Ban { who: text, stamp, left, reason, is_lifted } in told {
            let Ok(who) = text.parse::<Banned>() else { continue };
            let until = left.and_then(|left| now.checked_add(left));
            let entry = BanEntry { stamp, until, reason, is_lifted };
            if !self.takes(&text, &who, &entry) {
                continue;
            }
            if let Err(error) = self.set_ban(who.clone(), entry) {
                warn!(%who, %error, "a ban from another node could not be stored");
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

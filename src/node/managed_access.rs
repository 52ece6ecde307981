//! Puts the users, rules and API keys of the registry in force, and keeps them in the backing store.
//!
//! Two tasks follow the registry, so a slow disk does not delay a removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_auth::managed::{
    ApiKey, ApiKeys, DECOY_SEED, GUARD_KEY, GUARD_TEXT, KEY, ManagedHash, ManagedUsers, RULE, RULE_SET,
    RuleId, RuleTable, TableRule, USER, UserName, needs_guard, split_key,
};
use flockmq_broker::{Broker, Burst};
use flockmq_cluster::{AccessEntry, AccessRegistry, NodeId};
use flockmq_http::Accounts;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{error, info};
use flockmq_storage::EngineError;

use super::access_log::AccessLog;
use super::backing::Backing;
use super::reload::{CLIENTS_AT_ONCE, recheck_clients};

/// Number of entries applied before yielding.
const ENTRIES_AT_ONCE: usize = 512;
/// Number of replaced entries that the file may have in addition to one for each current entry.
const REPLACED_MAX: usize = 1_024;
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time after which clients are checked once more for removed users and changed rules of their own. A client that had
/// proven its password or got its rights just before the change may still have been waiting for its session.
const SECOND_CHECK_AFTER: Duration = Duration::from_secs(15);

/// The registry of a starting node, and its file.
pub(super) struct ManagedAccess {
    pub(super) registry: Arc<AccessRegistry>,
    file: Option<Stored>,
}

impl ManagedAccess {
    /// Reads the entries of the backing store, if there is one.
    pub(super) fn read(node: NodeId, backing: Option<&Backing>) -> Result<Self, EngineError> {
        let (mut file, mut entries) = (None, Vec::new());
        if let Some(backing) = backing {
            let (opened, body) = backing.open_access()?;
            let decoded = AccessEntry::decode_all(&body);
            entries = decoded.ok_or_else(|| opened.damaged("an entry is malformed"))?;
            file = Some(Stored { file: opened, entries: entries.len() });
        }
        Ok(Self { registry: Arc::new(AccessRegistry::new(node, entries)), file })
    }

    /// Puts the stored entries in force, and starts the tasks that follow all changes.
    pub(super) async fn start(self, broker: &Arc<Broker>, accounts: &Accounts, tasks: &Tasks) {
        let Self { registry, file } = self;
        let users = Arc::new(ManagedUsers::new(rand::random()));
        broker.admin().access_reload.set_managed_users(&users);
        let mut in_force = InForce {
            registry: Arc::clone(&registry),
            broker: Arc::clone(broker),
            accounts: accounts.clone(),
            users,
            rules: Arc::clone(broker.admin().access_reload.rule_table()),
            keys: BTreeMap::new(),
            applied: 0,
            second_check_at: None,
            is_serving: false,
        };
        in_force.catch_up().await;
        in_force.is_serving = true;
        if 0 < registry.size() {
            let (users, rules, keys) = (registry.count(USER), in_force.rules.total(), registry.count(KEY));
            info!(users, rules, keys, "built-in users, rules and keys loaded");
        }
        tasks.spawn_essential("access", in_force.run(tasks.clone()));
        tasks.spawn_essential("access-file", store(registry, file, tasks.clone()));
    }
}

/// The entries in the forms that clients and requests are checked against.
struct InForce {
    registry: Arc<AccessRegistry>,
    broker: Arc<Broker>,
    accounts: Accounts,
    users: Arc<ManagedUsers>,
    rules: Arc<RuleTable>,
    keys: BTreeMap<String, ApiKey>,
    /// The last change that was read from the registry.
    applied: u64,
    second_check_at: Option<Instant>,
    /// False while the stored entries are read, when no client can connect.
    is_serving: bool,
}

/// The effects of a run of changes.
#[derive(Default)]
struct Changed {
    /// The users whose earlier passwords are not valid any more.
    users: BTreeSet<String>,
    has_users: bool,
    has_general_rules: bool,
    /// Whether the authorizer lacks a change of the general rules.
    is_authorizer_behind: bool,
    has_indexed_rules: bool,
    has_guard: bool,
    has_keys: bool,
}

impl InForce {
    async fn run(mut self, tasks: Tasks) {
        let mut progress = self.registry.watch();
        loop {
            self.catch_up().await;
            let check_at = self.second_check_at;
            tokio::select! {
                _ = progress.changed() => {}
                () = tokio::time::sleep_until(check_at.unwrap_or_else(clock::now).into()), if check_at.is_some() => {
                    self.second_check_at = None;
                    self.disconnect(&BTreeSet::new()).await;
                    self.recheck_owners().await;
                }
                () = tasks.stopping().cancelled() => return,
            }
        }
    }

    /// Applies all changes up to the registry's last one, also to connected clients.
    async fn catch_up(&mut self) {
        let (before, mut changed) = (self.applied, Changed::default());
        loop {
            let (entries, through) = self.registry.since(self.applied, ENTRIES_AT_ONCE);
            entries.iter().for_each(|entry| self.apply(entry, &mut changed));
            self.applied = through;
            if entries.len() < ENTRIES_AT_ONCE {
                break;
            }
            tokio::task::yield_now().await;
        }
        if changed.has_keys {
            self.accounts.renew_keys(ApiKeys::new(&self.keys));
        }
        // A new user may have the name of a client that an identity source has let in.
        if !changed.users.is_empty() || (changed.has_users && self.broker.grants().are_used()) {
            self.disconnect(&changed.users).await;
            self.second_check_at = Some(clock::now() + SECOND_CHECK_AFTER);
        }
        if changed.has_general_rules {
            recheck_clients(&self.broker, self.broker.admin().access_reload.renew_general_rules()).await;
        }
        if changed.has_indexed_rules {
            self.recheck_owners().await;
            self.second_check_at = Some(clock::now() + SECOND_CHECK_AFTER);
        }
        if changed.has_indexed_rules || changed.has_guard {
            self.restore_guard();
        }
        if before != self.applied {
            self.registry.on_applied(self.applied);
        }
    }

    /// Takes one entry. A user or key that this release cannot read counts as removed.
    fn apply(&mut self, entry: &AccessEntry, changed: &mut Changed) {
        let value = entry.value.as_deref();
        match split_key(&entry.key) {
            (USER, name) => {
                changed.has_users = true;
                let hash = value.and_then(|text| ManagedHash::parse(text).ok());
                if UserName::parse(name).is_ok_and(|name| self.users.set_hash(name, hash)) {
                    changed.users.insert(name.to_owned());
                }
            }
            (RULE, id) => {
                changed.has_guard |= entry.key == GUARD_KEY;
                let (Ok(id), since) = (id.parse(), (entry.since.time, entry.since.node.as_u128())) else {
                    return;
                };
                let rule =
                    value.filter(|text| *text != GUARD_TEXT).map(|text| TableRule::added(id, since, text));
                self.apply_rule(id, rule, changed);
            }
            (RULE_SET, id) => {
                let Ok(id) = id.parse() else { return };
                self.before_indexed_change(changed);
                self.rules.set_imported(&id, value);
            }
            (KEY, name) => {
                self.keys.remove(name);
                self.keys.extend(value.and_then(ApiKey::parse).map(|key| (name.to_owned(), key)));
                changed.has_keys = true;
            }
            _ if entry.key == DECOY_SEED => {
                value.into_iter().for_each(|seed| self.users.set_decoy_seed(seed))
            }
            _ => {}
        }
    }

    fn apply_rule(&self, id: RuleId, rule: Option<TableRule>, changed: &mut Changed) {
        if let Some(rule) = rule.as_ref().filter(|rule| !rule.is_readable()) {
            let denies_everything = !rule.is_skipped();
            error!(rule = %id, denies_everything, "a rule is from a later release: upgrade this node");
        }
        for rule in self.rules.get(id).iter().chain(&rule) {
            if rule.is_indexed() {
                self.before_indexed_change(changed);
            } else {
                (changed.has_general_rules, changed.is_authorizer_behind) = (true, true);
            }
        }
        self.rules.set_rule(id, rule);
    }

    /// Connecting clients see an indexed rule at once, so the general rules that were changed before it go first.
    fn before_indexed_change(&self, changed: &mut Changed) {
        changed.has_indexed_rules = true;
        if std::mem::take(&mut changed.is_authorizer_behind) && self.is_serving {
            self.broker.admin().access_reload.renew_general_rules();
        }
    }

    /// Renews the rights of the clients whose own rules have changed.
    async fn recheck_owners(&self) {
        let access = &self.broker.admin().access_reload;
        for clients in self.broker.clients().connected().chunks(CLIENTS_AT_ONCE) {
            let mut burst = Burst::default();
            clients.iter().for_each(|client| access.hold_to_indexed_rules(clock::now(), client, &mut burst));
            self.broker.flush(&mut burst);
            tokio::task::yield_now().await;
        }
    }

    /// Adds the guard if it is missing: one side of a partition may have removed it while the other imported rules.
    fn restore_guard(&self) {
        let (written, _) = self.registry.edit(|edit| {
            let is_missing = needs_guard(edit.count(RULE), edit.count(RULE_SET)) && !edit.has(GUARD_KEY);
            if is_missing { edit.write(GUARD_KEY, Some(GUARD_TEXT.to_owned())) } else { Ok(()) }
        });
        if let Err(error) = written {
            error!(%error, "nodes of earlier releases may ignore imported rules: upgrade them");
        }
    }

    /// Disconnects the clients of removed users, and of the `changed` ones.
    async fn disconnect(&self, changed: &BTreeSet<String>) {
        let access = &self.broker.admin().access_reload;
        for clients in self.broker.clients().connected().chunks(CLIENTS_AT_ONCE) {
            clients.iter().for_each(|client| access.hold_to_managed_users(client, changed));
            tokio::task::yield_now().await;
        }
    }
}

/// The file and the number of entries in it, replaced ones included.
struct Stored {
    file: AccessLog,
    entries: usize,
}

impl Stored {
    /// Writes the changes that are not stored yet, and returns the number of the last. Blocks.
    ///
    /// The file is written anew only when half of it is out of date, so a change costs a constant on average.
    fn write(&mut self, registry: &AccessRegistry) -> Result<u64, String> {
        let (mut entries, mut through) = registry.since(registry.stored(), usize::MAX);
        let appends =
            self.file.can_append() && self.entries + entries.len() <= 2 * registry.size() + REPLACED_MAX;
        if !appends {
            (entries, through) = registry.since(0, usize::MAX);
        }
        let bytes = AccessEntry::encode_all(entries.iter().map(Arc::as_ref)).map_err(|it| it.to_string())?;
        self.file.write(&bytes, appends)?;
        self.entries = entries.len() + if appends { self.entries } else { 0 };
        Ok(through)
    }
}

/// Stores every change, and those that are left when the node stops. Without a file, a change counts as stored at once.
async fn store(registry: Arc<AccessRegistry>, mut file: Option<Stored>, tasks: Tasks) {
    let mut progress = registry.watch();
    loop {
        let (is_stopping, last) = (tasks.stopping().is_cancelled(), registry.last());
        let mut has_failed = false;
        if registry.stored() < last {
            let mut outcome = Ok(last);
            if let Some(mut stored) = file.take() {
                let registry = Arc::clone(&registry);
                let write = move || (stored.write(&registry), Some(stored));
                let Some(written) = tasks.compute("access-file", write).await else { return };
                (outcome, file) = written;
            }
            if let (Err(error), None) = (&outcome, registry.store_error()) {
                error!(%error, "changed users, rules or keys are in effect, but not stored");
            }
            has_failed = outcome.is_err();
            registry.on_stored(outcome);
        }
        if is_stopping {
            return;
        }
        tokio::select! {
            _ = progress.changed(), if !has_failed => {}
            () = tokio::time::sleep(RETRY_PAUSE), if has_failed => {}
            () = tasks.stopping().cancelled() => {}
        }
    }
}

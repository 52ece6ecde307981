//! Asks the sources in their order, and puts their answers together into a grant.

mod cache;
mod decision;
mod guarded;
mod health;
mod succession;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cache::{Fetched, Occasion, REFUSAL_TIME_MAX};
use decision::Decision;
use flockmq_auth::external::{
    AccessQuestion, AccessReply, Coverage, Grant, HashPool, IdentityChain, Login, LoginOutcome, Pending,
    SourceFailure,
};
use flockmq_auth::{Permission, UserName};
use guarded::GuardedSource;
pub use guarded::SourceStatus;
pub use health::SourceState;

use crate::metrics::IdentityMetrics;
use crate::settings::{Identity, OnError, Settings};
use crate::source::{OpenError, Source};
use crate::template::Facts;

/// The sources of a configuration with their files read, not yet in force.
pub struct OpenedSources {
    settings: Settings,
    sources: Vec<Box<dyn Source>>,
}

impl OpenedSources {
    /// Reads the files that the sources name, and connects to nothing.
    ///
    /// # Errors
    /// The first source that cannot be opened, with its index.
    pub fn open(settings: &Settings) -> Result<Self, (usize, OpenError)> {
        let sources = settings.sources.iter().enumerate();
        let sources = sources.map(|(index, it)| it.own.open(&it.common).map_err(|error| (index, error)));
        Ok(Self { sources: sources.collect::<Result<_, _>>()?, settings: settings.clone() })
    }
}

/// All sources of a node. A reload replaces the whole chain, and with it the caches.
#[derive(Default)]
pub struct Chain {
    all: Vec<Arc<GuardedSource>>,
    /// The sources of the listeners that select some.
    listeners: BTreeMap<String, Vec<Arc<GuardedSource>>>,
}

impl Chain {
    /// Creates the chain that takes the place of this one.
    #[must_use]
    pub fn successor(&self, opened: OpenedSources, metrics: &IdentityMetrics) -> Self {
        metrics.auth_source_up.clear();
        let mut all = Vec::new();
        let old: Vec<_> = self.all.iter().map(|source| &source.settings).collect();
        let predecessors = succession::predecessors(&old, &opened.settings.sources);
        for ((settings, source), earlier) in
            opened.settings.sources.into_iter().zip(opened.sources).zip(predecessors)
        {
            let earlier = earlier.and_then(|index| self.all.get(index));
            if let Some(earlier) = earlier {
                source.inherit(&*earlier.source);
            }
            let id = earlier.map_or_else(rand::random, |earlier| earlier.id);
            all.push(Arc::new(GuardedSource::new(id, settings, source, metrics)));
        }
        let select =
            |names: Vec<String>| names.iter().filter_map(|name| named(&all, name).cloned()).collect();
        let listeners =
            opened.settings.listeners.into_iter().map(|(listener, names)| (listener, select(names)));
        Self { listeners: listeners.collect(), all }
    }

    /// Whether there is no source.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Forgets the cached answers about all users, or about one.
    pub fn forget(&self, user: Option<&str>) {
        self.all.iter().for_each(|source| source.forget(user));
    }

    /// The condition of each source, in their order.
    #[must_use]
    pub fn status(&self) -> Vec<SourceStatus> {
        self.all.iter().map(|source| source.status()).collect()
    }

    fn of(&self, listener: Option<&str>) -> &[Arc<GuardedSource>] {
        listener.and_then(|name| self.listeners.get(name)).unwrap_or(&self.all)
    }

    async fn decide(&self, login: &Login, hashes: &dyn HashPool) -> Result<LoginOutcome, SourceFailure> {
        let (mut outcome, mut only_type) = (Ok(LoginOutcome::Ignore), None);
        for source in self.of(login.listener.as_deref()) {
            let (common, facts) = (source.common(), Facts::new(login, source.common().identity));
            if only_type.is_some_and(|it| it != common.type_name) || !source.is_for(&facts) {
                continue;
            }
            let deny = |cause| LoginOutcome::Deny { source: Arc::clone(&common.name), cause };
            match source.log_in(&facts, hashes).await {
                Ok(Fetched { value: Decision::Allow(grant), at }) => {
                    let grant = Grant {
                        source_id: Some(source.id),
                        renews_at: source.duties.looks_up.then(|| source.renewal_of(at)),
                        ..grant
                    };
                    let login = Login { password: None, ..login.clone() };
                    return self.add_permissions(&login, grant, None).await.map(LoginOutcome::Allow);
                }
                Ok(Fetched { value: Decision::Deny(cause), .. }) => return Ok(deny(cause)),
                Ok(Fetched { value: Decision::Foreign(cause), .. }) => {
                    only_type = Some(common.type_name);
                    match &mut outcome {
                        Ok(LoginOutcome::Deny { cause: causes, .. }) => {
                            *causes = format!("{causes}; source {}: {cause}", common.name);
                        }
                        Ok(outcome) => *outcome = deny(cause),
                        Err(_) => {}
                    }
                }
                Ok(Fetched { value: Decision::Ignore, .. }) => {}
                // If no other source knows the client, this one might have, so its password is not called wrong.
                Err(failure @ SourceFailure::Failed { .. }) if common.on_error == OnError::Ignore => {
                    outcome = outcome.and(Err(failure));
                }
                Err(failure) => return Err(failure),
            }
        }
        outcome
    }

    async fn renewed(&self, login: &Login, old: &Grant) -> Result<Option<Grant>, SourceFailure> {
        let mut grant = Grant { asks: false, renews_at: None, failure: None, ..old.clone() };
        grant.rules.retain(|list| list.is_of_login());
        if let Some(id) = old.source_id {
            let source =
                self.of(login.listener.as_deref()).iter().find(|it| it.id == id && it.duties.logs_in);
            let Some(source) = source else { return Ok(None) };
            grant.source = Some(Arc::clone(&source.common().name));
            if source.duties.looks_up {
                match source.look_up(&Facts::new(login, source.common().identity)).await {
                    Ok(Fetched { value: Decision::Allow(new), at }) if new.user == old.user => {
                        (grant.groups, grant.is_superuser) = (new.groups, new.is_superuser);
                        grant.renews_at = Some(source.renewal_of(at));
                        if !new.rules.is_empty() {
                            grant.rules = new.rules;
                        }
                    }
                    Ok(_) => return Ok(None),
                    Err(failure) => grant.failure = Some(failure),
                }
            }
        }
        let is_first = old.source.is_none() && old.rules.is_empty();
        match self.add_permissions(login, grant, (!is_first).then_some(old)).await {
            // A former superuser has no earlier list to go on with.
            Err(_) if old.is_superuser => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Adds the lists of rules. `on_error` has no say here: a missing list could be a missing denial. A source that
    /// fails keeps its list of the `old` grant.
    async fn add_permissions(
        &self,
        login: &Login,
        bare: Grant,
        old: Option<&Grant>,
    ) -> Result<Grant, SourceFailure> {
        if bare.is_superuser {
            return Ok(bare);
        }
        let mut grant = bare.clone();
        let occasion = if old.is_some() { Occasion::Renewal } else { Occasion::Connect };
        for (source, facts) in self.authorizers(login, &bare) {
            grant.asks |= source.duties.asks;
            if source.duties.lists_rules {
                let Fetched { value, at } = match source.rules(&facts, bare.user.as_ref(), occasion).await {
                    Ok(fetched) => fetched,
                    Err(failure) => {
                        let mut lists = old.iter().flat_map(|old| &old.rules);
                        let kept = lists.find(|it| !it.is_of_login() && *it.source() == source.common().name);
                        grant.rules.push(Arc::clone(kept.ok_or_else(|| failure.clone())?));
                        grant.failure = Some(failure);
                        continue;
                    }
                };
                grant.rules.push(value.rules);
                grant.renews_at = grant.renews_at.into_iter().chain([source.renewal_of(at)]).min();
            }
        }
        Ok(grant)
    }

    async fn reply(
        &self,
        login: &Login,
        grant: &Grant,
        question: &AccessQuestion,
    ) -> Result<AccessReply, SourceFailure> {
        let (mut decision, mut rulings) = (None, Vec::new());
        for (source, facts) in self.authorizers(login, grant) {
            if source.duties.asks && decision.is_none() {
                let ruling = source.ask(&Facts { question: Some(question), ..facts }).await?;
                decision =
                    ruling.permission.map(|permission| (permission, Arc::clone(&source.common().name)));
                rulings.push((ruling, source.common().cache));
            }
        }
        let limit =
            if matches!(decision, Some((Permission::Allow, _))) { Duration::MAX } else { REFUSAL_TIME_MAX };
        let times = rulings.into_iter().map(|(ruling, cache)| ruling.valid_for.unwrap_or(cache.min(limit)));
        Ok(AccessReply {
            decision,
            valid_for: Some(times.min().unwrap_or_default()).filter(|it| *it != Duration::MAX),
        })
    }

    /// The sources that decide on a client's actions: the one that has let it in, and those with only `acl_` keys.
    fn authorizers<'a>(&'a self, login: &'a Login, grant: &'a Grant) -> Vec<(&'a GuardedSource, Facts<'a>)> {
        let proven = grant.user.as_ref().map(UserName::as_str);
        let sources = self.of(login.listener.as_deref()).iter().filter_map(|source| {
            let facts = Facts::new(login, source.common().identity);
            // Only the source that has seen the login may be told a User Name that is not the proven user.
            let user_name = match grant.source_id == Some(source.id) {
                true => proven.filter(|_| facts.identity == Identity::UserName).unwrap_or(facts.user_name),
                false if source.duties.restricts_anonymous && proven.is_none() && grant.source.is_none() => {
                    return Some((&**source, Facts { user_name: "", identity: Identity::UserName, ..facts }));
                }
                false if source.duties.logs_in => return None,
                false => proven.unwrap_or_default(),
            };
            Some((&**source, Facts { user_name, ..facts }))
        });
        sources.collect()
    }
}

fn named<'a>(sources: &'a [Arc<GuardedSource>], name: &str) -> Option<&'a Arc<GuardedSource>> {
    sources.iter().find(|source| *source.common().name == *name)
}

impl IdentityChain for Chain {
    fn coverage(&self, listener: Option<&str>) -> Coverage {
        let any = |has: fn(&GuardedSource) -> bool| self.of(listener).iter().any(|source| has(source));
        Coverage {
            logs_in: any(|it| it.duties.logs_in),
            by_client_id: any(|it| it.duties.logs_in && it.common().identity == Identity::ClientId),
            restricts_all: any(|it| !it.duties.logs_in || it.duties.restricts_anonymous),
            asks: any(|it| it.duties.asks),
        }
    }

    fn log_in<'a>(&'a self, login: &'a Login, hashes: &'a dyn HashPool) -> Pending<'a, LoginOutcome> {
        Box::pin(self.decide(login, hashes))
    }

    fn renew<'a>(&'a self, login: &'a Login, grant: &'a Grant) -> Pending<'a, Option<Grant>> {
        Box::pin(self.renewed(login, grant))
    }

    fn ask<'a>(
        &'a self,
        login: &'a Login,
        grant: &'a Grant,
        question: &'a AccessQuestion,
    ) -> Pending<'a, AccessReply> {
        Box::pin(self.reply(login, grant, question))
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.iter().map(|source| &source.common().name)).finish()
    }
}

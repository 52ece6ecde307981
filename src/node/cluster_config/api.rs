//! Gives the HTTP API the cluster configuration: its history, and the means to check, change and test it.

use flockmq_api::config::cluster_wide::{
    CheckedChange, ConfigChange, ConfigDifference, ConfigEntry, ConfigExport, ConfigRevision, ConfigTest,
    ConfigTestReport, ConfigTestStep,
};
use flockmq_bridges::probe;
use flockmq_http::{ClusterConfig, ConfigProblem};
use flockmq_identity::{Chain, IdentityMetrics, OpenedSources, SourceProbe};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;

use super::Follower;
use super::revisions::{Author, Current, History};
use super::store::Parts;
use crate::config::Config;
use crate::config::managed::{self, Difference, Entries, Overridden};
use crate::node::bridges;
use crate::node::identity_api::Boxed;

impl ClusterConfig for Follower {
    fn export(&self) -> ConfigExport {
        let (history, _) = Parts::of(&self.registry).history();
        let entries = history.current().entries;
        let entry = |(key, value)| ConfigEntry { key, value: serde_json::json!(value) };
        let shown = managed::shown(&entries).into_iter().map(entry).collect();
        ConfigExport { revision: history.newest().0, toml: managed::export(&entries), entries: shown }
    }

    fn history(&self) -> Vec<ConfigRevision> {
        let (history, _) = Parts::of(&self.registry).history();
        let (mut revisions, mut before) = (Vec::new(), None);
        for revision in history.all() {
            let (Author { at_ms, node, user, action }, after) = (revision.author.clone(), revision.entries());
            let known = before.take().or_else(|| (revision.id.0 == 1).then(Entries::new));
            let changes = known.map(|before| differences(&before, &after)).unwrap_or_default();
            revisions.push(ConfigRevision { revision: revision.id.0, at_ms, node, user, action, changes });
            before = Some(after);
        }
        revisions.reverse();
        revisions
    }

    fn plan(&self, change: &ConfigChange) -> Result<Vec<ConfigDifference>, String> {
        let (current, entries) = changed(&Parts::of(&self.registry).history().0, change)?;
        Ok(differences(&current.entries, &entries))
    }

    fn check(&self, change: ConfigChange) -> Boxed<'_, Result<CheckedChange, String>> {
        Box::pin(async move {
            if self.broker.backups().is_unawaited_restore_running(&self.registry) {
                return Err("a restore has started and not finished".to_owned());
            }
            let (current, entries) = changed(&Parts::of(&self.registry).history().0, &change)?;
            let (checked, overridden) = self.reloader.check_managed(entries.clone()).await?;
            match overridden.iter().find(|it| current.entries.get(&it.name) != entries.get(&it.name)) {
                Some(Overridden { name, by }) => {
                    Err(format!("{name} is set by {by}: change or remove it there"))
                }
                None => Ok(checked),
            }
        })
    }

    fn commit(&self, change: &ConfigChange, user: &str) -> Result<(u64, String), String> {
        let parts = Parts::of(&self.registry);
        let (history, is_readable) = parts.history();
        is_readable?;
        let (current, entries) = changed(&history, change)?;
        if current.entries == entries && current.conflict.is_none() {
            return Ok((history.newest().0, history.newest().to_string()));
        }
        let action = match change {
            ConfigChange::Apply { file, .. } => format!("apply {file}"),
            ConfigChange::Set(key, _) => format!("set {key}"),
            ConfigChange::Unset(key) => format!("unset {key}"),
            ConfigChange::Rollback(Some(number)) => format!("rollback {number}"),
            ConfigChange::Rollback(None) => "rollback".to_owned(),
        };
        let author = Author {
            at_ms: clock::unix_ms(),
            node: self.identity.name.clone(),
            user: user.to_owned(),
            action,
        };
        let (revision, dropped) = history.next(&entries, author, rand::random());
        parts.write(&self.registry, &revision, &dropped)?;
        Ok((revision.id.0, revision.id.to_string()))
    }

    fn applied(&self, id: String) -> Boxed<'_, Result<(), String>> {
        Box::pin(async move {
            let (mut state, mut progress) = (self.state.subscribe(), self.registry.watch());
            let has_it = |history: &History| {
                history.newest().to_string() == id || history.all().any(|it| it.id.to_string() == id)
            };
            let followed =
                state.wait_for(|it| has_it(&it.history)).await.map(|it| (it.through, it.failure.clone()));
            let (through, failure) = followed.map_err(|error| error.to_string())?;
            failure.map_or(Ok(()), Err)?;
            while self.registry.stored() < through {
                if let Some(error) = self.registry.store_error() {
                    return Err(format!("it has the change in memory only, and keeps trying: {error}"));
                }
                _ = progress.changed().await; // The registry has the sender.
            }
            Ok(())
        })
    }

    fn test(
        &self,
        ConfigTest { key, value, topic, payload, connect }: ConfigTest,
    ) -> Boxed<'_, Result<ConfigTestReport, String>> {
        Box::pin(async move {
            let mut entries = Parts::of(&self.registry).history().0.current().entries;
            if let Some(value) = value {
                entries = managed::set(&entries, &key, &value)?;
            }
            entries.retain(|name, _| *name == key);
            let testable = managed::named(&key)
                .filter(|(section, _)| ["bridge", "webhook", "auth.source"].contains(section));
            let ((section, name), entry) = testable.zip(entries.get(&key)).ok_or_else(|| {
                format!("{key} is not a bridge, webhook or auth source in the cluster-wide configuration")
            })?;
            let (own, redactor, alone) =
                (self.reloader.in_force(), managed::redactor(&key, entry), entries.clone());
            let built = self.tasks.compute("config-test", move || own.successor(&own, &alone)).await;
            let config = built.ok_or("the node is stopping")?.map_err(|error| error.to_string())?;
            if let Some(Overridden { by, .. }) = config.overridden().first() {
                return Err(format!("{key} is set by {by}: change or remove it there"));
            }
            if section == "auth.source" {
                return test_source(config, name).await;
            }
            let bridge =
                config.bridges.iter().find(|it| it.settings.name == name).ok_or("the bridge has no name")?;
            let bridge = bridges::open_one(&config, bridge).map_err(|error| error.to_string())?;
            let report = match (topic.map(|topic| (topic, payload.unwrap_or_default().into())), connect) {
                (Some(sample), Some(false)) => probe::preview(&bridge, sample).await,
                (None, Some(false)) => return Err("a preview needs a topic".to_owned()),
                (sample, _) => probe::run(&bridge, sample).await,
            };
            let hide =
                |text: String| config.bridges.iter().fold(text, |text, it| it.settings.redactor.apply(&text));
            let steps = report.steps.into_iter().map(|it| ConfigTestStep {
                server: it.server,
                step: it.step.to_owned(),
                error: it.error.map(hide),
            });
            let record = report.record.iter().map(|(name, text)| format!("{name}: {}", redactor.apply(text)));
            Ok(ConfigTestReport { steps: steps.collect(), record: record.collect() })
        })
    }

    fn problems(&self) -> Vec<ConfigProblem> {
        let overridden =
            self.reloader.overridden().into_iter().map(|it| ConfigProblem::Overridden(it.name, it.by));
        let state = self.state.borrow();
        let conflict =
            state.current.conflict.clone().map(|it| ConfigProblem::Conflict(state.history.newest().0, it));
        conflict
            .into_iter()
            .chain(state.failure.clone().map(ConfigProblem::NotApplied))
            .chain(overridden)
            .collect()
    }
}

/// The current configuration, and the entries after a change.
fn changed(history: &History, change: &ConfigChange) -> Result<(Current, Entries), String> {
    let current = history.current();
    let entries = match change {
        ConfigChange::Apply { file, toml, prune, prune_sections } => {
            let is_in = |name: &str, section: &String| {
                name.strip_prefix(section).is_some_and(|it| it.starts_with('.'))
            };
            managed::apply(&current.entries, file, toml, |name| {
                *prune || prune_sections.iter().any(|it| is_in(name, it))
            })
        }
        ConfigChange::Set(key, value) => managed::set(&current.entries, key, value),
        ConfigChange::Unset(key) => managed::unset(&current.entries, key),
        ConfigChange::Rollback(number) => history.earlier(*number),
    }?;
    managed::check_together(&entries)?;
    Ok((current, entries))
}

fn differences(before: &Entries, after: &Entries) -> Vec<ConfigDifference> {
    let all = managed::differences(before, after).into_iter();
    all.map(|Difference { key, before, after }| ConfigDifference { key, before, after }).collect()
}

/// Asks a source about a user that does not exist.
async fn test_source(Config { mut identity, .. }: Config, name: &str) -> Result<ConfigTestReport, String> {
    identity.sources.retain(|it| *it.common.name == *name);
    identity.listeners.clear();
    let limit = identity.sources.first().map(|it| it.common.timeout).unwrap_or_default();
    let opened = OpenedSources::open(&identity).map_err(|(_, error)| error.to_string())?;
    let chain = Chain::default().successor(opened, &IdentityMetrics::new(&Metrics::new()));
    let step = |SourceProbe { has_answered, error, .. }| {
        let step = if has_answered && error.is_some() { "answer" } else { "request" };
        ConfigTestStep { server: None, step: step.to_owned(), error }
    };
    Ok(ConfigTestReport {
        steps: chain.probe(limit).await.into_iter().map(step).collect(),
        record: Vec::new(),
    })
}

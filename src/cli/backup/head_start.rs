//! The bridges and clients that have run before a restore, on nodes that did not wait for it.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_broker::backup::{BackupRecord, BackupReply, ImportStep, NodeSurvey};

use super::job::{Job, UNEXPECTED};

/// The state of the nodes at one moment before the first record.
pub(super) struct HeadStart {
    /// The answer of each node; `None` for one of 0.3.0.
    pub(super) surveys: Vec<Option<NodeSurvey>>,
    /// The topics on which bridges have published retained messages.
    pub(super) retained: BTreeSet<String>,
    /// The retained messages of the backup that have given way to those.
    superseded: u64,
}

impl HeadStart {
    pub(super) async fn ask(job: &mut Job) -> Result<Self, String> {
        let mut this = Self { surveys: Vec::new(), retained: BTreeSet::new(), superseded: 0 };
        for node in job.nodes() {
            this.surveys.push(match job.ask_if_known(node, ImportStep::Survey).await? {
                Some(BackupReply::Survey(survey)) => Some(*survey),
                Some(_) => return Err(UNEXPECTED.to_owned()),
                None => None,
            });
            let mut next = Some(String::new());
            while let Some(after) = next.take()
                && let Some(reply) = job.ask_if_known(node, ImportStep::ListRetained(after)).await?
            {
                let BackupReply::Topics(topics, has_more) = reply else { return Err(UNEXPECTED.to_owned()) };
                next = topics.last().filter(|_| has_more).map(|(topic, _)| topic.clone());
                this.retained.extend(topics.into_iter().map(|(topic, _)| topic));
                job.beat(|| "listing the retained messages of bridges".to_owned()).await?;
            }
        }
        Ok(this)
    }

    /// Whether the record is a retained message for which a bridge has brought a newer one. Counts it.
    pub(super) fn supersedes(&mut self, record: &BackupRecord) -> bool {
        let is_old = matches!(record, BackupRecord::Retained(it) if self.retained.contains(&it.topic));
        self.superseded += u64::from(is_old);
        is_old
    }

    /// One sentence for each thing that has run. `names` are those of the nodes.
    pub(super) fn warnings(&self, names: &[String]) -> Vec<String> {
        let (mut bridges, mut clients) = (BTreeMap::<&str, u64>::new(), 0);
        for survey in self.surveys.iter().flatten() {
            survey.bridges.iter().for_each(|(name, received)| *bridges.entry(name).or_default() += received);
            clients += survey.clients;
        }
        let ran = |(name, received)| match received {
            0 => format!(
                "the bridge {name} ran before the restore; if it received messages before a node's last start, the \
                 restored sessions and queues lack them"
            ),
            _ => format!(
                "the bridge {name} ran before the restore, and the restored sessions and queues lack the messages \
                 that it received: {received}"
            ),
        };
        let mut warnings: Vec<String> = bridges.into_iter().map(ran).collect();
        if 0 < self.superseded {
            warnings.push(format!(
                "retained messages that bridges have published are kept instead of those in the backup: {}",
                self.superseded
            ));
        }
        if 0 < clients {
            warnings.push(format!("clients that were connected before the restore: {clients}"));
        }
        let has_waited = |survey: &Option<NodeSurvey>| survey.as_ref().is_some_and(|it| it.has_waited);
        let early = names.iter().zip(&self.surveys).filter(|(_, survey)| !has_waited(survey));
        let early: Vec<&str> = early.map(|(name, _)| name.as_str()).collect();
        if !early.is_empty() && (!warnings.is_empty() || early.len() < names.len()) {
            warnings.push(format!(
                "{} did not wait for the restore: next time, start all nodes with --wait-for-restore",
                early.join(", ")
            ));
        }
        warnings
    }
}

//! The built-in users, rules and API keys. They are replicated to every node, so one node replies for the cluster.

pub mod keys;
pub mod rules;
pub mod users;

use flockmq_cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The nodes that a change has reached.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AccessSpread {
    /// The nodes on which the change is in effect, and stored if they have a data directory.
    pub applied: Vec<AppliedNode>,
    /// The nodes that have not confirmed the change.
    pub pending: Vec<PendingNode>,
    /// Sentences about settings of the answering node that limit the effect of the change.
    pub warnings: Vec<String>,
}

impl AccessSpread {
    /// Lists a node as having the change or, with an obstacle, as lacking it.
    pub fn add(&mut self, id: NodeId, name: &str, supported: bool, obstacle: Option<String>) {
        let name = name.to_owned();
        match obstacle {
            None => self.applied.push(AppliedNode { id, name }),
            Some(reason) => self.pending.push(PendingNode { id, name, supported, reason }),
        }
    }

    /// Adds a warning if it applies.
    pub fn warn_if(&mut self, applies: bool, warning: &str) {
        self.warnings.extend(applies.then(|| warning.to_owned()));
    }
}

/// A node that has a change.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AppliedNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
}

/// A node that has not confirmed a change.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PendingNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// False for a node of an earlier release, which never gets the change or cannot enforce all entries.
    pub supported: bool,
    /// The reason, as a sentence.
    pub reason: String,
}

//! The outcome of one check.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The weight of a finding, the heaviest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients or messages are affected now.
    Critical,
    /// Trouble is to be expected.
    Warning,
    /// The condition may be intended.
    Note,
    /// The check has passed.
    Ok,
}

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// The name of the check, such as `disk`.
    pub check: String,
    /// The weight.
    pub severity: Severity,
    /// The name of the node that was checked, with its short id if the name is shared; empty for the cluster as a whole.
    pub node: String,
    /// The peer, key, listener or alarm concerned; often empty.
    pub subject: String,
    /// The observation, as a sentence.
    pub text: String,
    /// The step that ends the problem; empty if the check has passed.
    pub remedy: String,
}

impl Finding {
    /// Describes a problem.
    #[must_use]
    pub fn new(check: &str, severity: Severity, text: String, remedy: &str) -> Self {
        let (node, subject) = (String::new(), String::new());
        Self { check: check.to_owned(), severity, node, subject, text, remedy: remedy.to_owned() }
    }

    /// Describes a check that has passed.
    #[must_use]
    pub fn passed(check: &str, text: String) -> Self {
        Self::new(check, Severity::Ok, text, "")
    }

    /// Sets the node.
    #[must_use]
    pub fn at(self, node: &str) -> Self {
        Self { node: node.to_owned(), ..self }
    }

    /// Sets the subject.
    #[must_use]
    pub fn about(self, subject: &str) -> Self {
        Self { subject: subject.to_owned(), ..self }
    }
}

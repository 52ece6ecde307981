//! The checks of `flockmq doctor`.

use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::gathered::FanOut;
use crate::operation::operation;
use crate::parameters::Targets;
use crate::route::{Role, Route};

operation! {
    /// Check the limits, disks, certificates, ports, clocks, versions, settings, auth sources and bridges of all nodes.
    #[derive(Default)]
    pub struct Diagnose {
        pub targets: Targets,
    }
    route = Route::get("/api/v1/doctor", Role::Viewer)
        .returns(200, "The findings, each with a remedy.");
    reply = Diagnosis;
}

impl FanOut for Diagnose {
    const ABILITY: Option<&'static str> = Some("run these checks");
}

/// The outcome of all checks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// Whether no finding is critical or a warning.
    pub healthy: bool,
    /// The nodes that have checked themselves.
    pub nodes: Vec<ExaminedNode>,
    /// The problems, the heaviest first.
    pub findings: Vec<Finding>,
    /// The checks that have passed.
    pub passed: Vec<Finding>,
}

impl Diagnosis {
    /// Sorts the outcomes into problems and checks that have passed.
    #[must_use]
    pub fn new(nodes: Vec<ExaminedNode>, mut outcomes: Vec<Finding>) -> Self {
        outcomes.sort_cold_by(|a, b| (a.severity, &a.check, &a.node).cmp(&(b.severity, &b.check, &b.node)));
        let healthy = outcomes.iter().all(|it| Severity::Warning < it.severity);
        let (passed, findings) = outcomes.into_iter().partition(|it| it.severity == Severity::Ok);
        Self { healthy, nodes, findings, passed }
    }
}

/// A node that has checked itself.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ExaminedNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The version of its binary.
    pub version: String,
    /// Its clock before the checks, in Unix milliseconds.
    pub began_ms: u64,
    /// Its clock after the checks.
    pub ended_ms: u64,
}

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

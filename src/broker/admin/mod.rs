//! Features for operators: listings, explain, publishing, drain, reload and `$SYS`.

mod access_reload;
mod admin_publish;
mod backlogs;
mod drain;
mod explain;
mod listing;
mod load;
mod rebalance;
mod rule_effect;
mod sys;

use std::sync::Arc;

pub use access_reload::{AccessReload, ChangedUsers, ConfiguredAccess};
pub use admin_publish::{AdminPublisher, Announced, Announcement, AnnouncementError, Properties, Refused};
pub use backlogs::Backlogs;
pub use drain::{Drain, DrainOrder, DrainReport, Remains};
pub use explain::{
    ClientReport, CopyReport, Explainer, Explanation, GroupNode, GroupReport, NotMatching, NoteReport,
    Outcome, Question, QuestionError, RetainedReport, SessionReport,
};
pub use listing::{
    ClientRank, ClientTraffic, ConnectionListing, Listed, Listings, MessageListing, Page, PageError, Pattern,
    PatternError, PayloadListing, RetainedAdmin, RetainedListing, RetainedQuery, SessionCounts,
    SessionDetails, SessionListing, SessionQuery, SubscriptionListing, SubscriptionQuery, TopicBrowser,
    TopicContents, TopicPage, TopicReport, TopicSelection, TrafficCounts, TreeChild, TreeLevel, TreeRest,
};
pub use rebalance::{AffectedClients, ClientLoad, RebalanceMoves, Rebalancer};
pub use rule_effect::{AffectedSubscription, AffectedSubscriptions, RuleEffect};
pub(super) use sys::SysTopics;

use super::publish::Tap;
use super::subscribe::SubscriptionEditor;

/// The features that operators call.
pub struct Admin {
    /// Publishes the messages of operators.
    pub publisher: AdminPublisher,
    /// Predicts the delivery of a message without publishing it.
    pub explainer: Explainer,
    /// Lists sessions and subscriptions.
    pub listings: Listings,
    /// Finds slow subscribers, and keeps the history of queues.
    pub backlogs: Arc<Backlogs>,
    /// Shows the messages that are published at this node.
    pub tap: Arc<Tap>,
    /// Lists all topics, with their rates and latest messages.
    pub topics: TopicBrowser,
    /// Adds and removes the subscriptions of clients.
    pub subscriptions: SubscriptionEditor,
    /// Lists and removes retained messages for operators.
    pub retained: RetainedAdmin,
    /// Sends clients and offline sessions to nodes that have fewer.
    pub rebalancer: Rebalancer,
    /// Applies new credentials and rules to connected clients.
    pub access_reload: AccessReload,
}

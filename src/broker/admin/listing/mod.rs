//! Paginated listings of clients, sessions, subscriptions and retained messages.
//!
//! A listing does not stop the broker: it scans the client map shard by shard, comparing only identifiers,
//! and then locks each client separately. A page is therefore not a consistent snapshot. Pages are sorted by
//! key, so an entry that exists throughout appears exactly once.

mod message;
mod page;
mod pattern;
mod ranking;
mod retained;
mod sessions;
mod subscriptions;
mod topic_page;
mod topics;
mod tree;

use std::sync::Arc;

pub use message::MessageListing;
pub use page::{Listed, Page, PageError};
pub use pattern::{Pattern, PatternError};
pub use ranking::{ClientRank, ClientTraffic, TrafficCounts};
pub use retained::{PayloadListing, RetainedAdmin, RetainedListing, RetainedQuery};
pub use sessions::{ConnectionListing, SessionCounts, SessionDetails, SessionListing, SessionQuery};
pub use subscriptions::{SubscriptionListing, SubscriptionQuery};
pub use topic_page::TopicPage;
pub use topics::{TopicBrowser, TopicContents, TopicReport, TopicSelection};
pub use tree::{TreeChild, TreeLevel, TreeRest};

use super::backlogs::Backlogs;
use crate::clients::{Client, Clients};
use crate::context::Context;

/// Number of clients sorted at a time, so that the first page does not sort them all.
const CHUNK: usize = 16_384;

/// Lists sessions and subscriptions.
pub struct Listings {
    context: Context,
    clients: Arc<Clients>,
    backlogs: Arc<Backlogs>,
}

impl Listings {
    pub(crate) fn new(context: &Context, clients: &Arc<Clients>, backlogs: &Arc<Backlogs>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients), backlogs: Arc::clone(backlogs) }
    }

    /// Iterates over the clients that match `wanted`, in byte order of their identifiers.
    fn in_order(&self, wanted: impl Fn(&str) -> bool) -> InOrder {
        InOrder { rest: self.clients.select(|id, _| wanted(id.as_str())), ready: Vec::new() }
    }
}

/// An iterator that sorts clients lazily.
struct InOrder {
    rest: Vec<Arc<Client>>,
    /// The next chunk, in reverse order.
    ready: Vec<Arc<Client>>,
}

impl Iterator for InOrder {
    type Item = Arc<Client>;

    fn next(&mut self) -> Option<Arc<Client>> {
        if self.ready.is_empty() {
            let at = self.rest.len().saturating_sub(CHUNK);
            if 0 < at {
                self.rest.select_nth_unstable_by(at, |a, b| b.id().cmp(a.id()));
            }
            self.ready = self.rest.split_off(at);
            self.ready.sort_unstable_by(|a, b| b.id().cmp(a.id()));
        }
        self.ready.pop()
    }
}

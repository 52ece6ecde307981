//! Clients, sessions, subscriptions and retained messages for people who ask, page by page.
//!
//! Nothing stops meanwhile: the table of clients is passed through shard by shard and only their names are compared
//! there, then each client is looked at for itself. So a page is no picture of one moment. Pages are in the order of
//! their keys, so whoever is there all the time comes exactly once, whoever else comes and goes.

mod page;
mod pattern;
mod retained;
mod sessions;
mod subscriptions;

use std::sync::Arc;

use crate::broker::clients::{Client, Clients};
use crate::broker::context::Context;
pub use page::{Listed, Page, PageError};
pub use pattern::{Pattern, PatternError};
pub use retained::{PayloadListing, RetainedAdmin, RetainedListing, RetainedQuery};
pub use sessions::{ConnectionListing, SessionListing, SessionQuery};
pub use subscriptions::{SubscriptionListing, SubscriptionQuery};

/// How many clients are put in order at once: the first page of many should not sort them all.
const CHUNK: usize = 16_384;

/// Lists sessions and subscriptions.
pub struct Listings {
    context: Context,
    clients: Arc<Clients>,
}

impl Listings {
    pub(in crate::broker) fn new(context: &Context, clients: &Arc<Clients>) -> Self {
        Self { context: context.clone(), clients: Arc::clone(clients) }
    }

    /// The clients whose names are wanted, in the order of their bytes.
    fn in_order(&self, wanted: impl Fn(&str) -> bool) -> InOrder {
        InOrder { rest: self.clients.select(|id, _| wanted(id.as_str())), ready: Vec::new() }
    }
}

/// Clients that are put in order as far as they are asked for.
struct InOrder {
    rest: Vec<Arc<Client>>,
    /// The first ones, the very first last.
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

//! The streams that this node knows: those of its configuration, and those that it reads at other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::configured::ConfiguredStream;
use super::feed::Feed;
use super::stream::{Stream, bridge_name};
use crate::capture::{Capture, ExactTopic, WorkerAddress};
use crate::clients::Clients;
use crate::context::Context;

pub(super) struct StreamTable {
    context: Context,
    clients: Arc<Clients>,
    capture: Arc<Capture>,
    /// The streams of this node's configuration, in its order.
    pub(super) all: ArcSwap<Vec<Arc<ConfiguredStream>>>,
    /// Signals each change of `all`.
    pub(super) reloads: watch::Sender<()>,
    /// The feed of every stream that has been configured or read here, so that its readers outlast reloads.
    feeds: Mutex<BTreeMap<String, Arc<Feed>>>,
    pub(super) tasks: OnceLock<Tasks>,
}

impl StreamTable {
    pub(super) fn new(context: &Context, clients: &Arc<Clients>, capture: &Arc<Capture>) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            capture: Arc::clone(capture),
            all: ArcSwap::default(),
            reloads: watch::Sender::new(()),
            feeds: Mutex::default(),
            tasks: OnceLock::new(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<ConfiguredStream>> {
        self.all.load().iter().find(|it| it.settings.name == name).cloned()
    }

    /// Returns `None` if the name is not one level of a topic.
    pub(super) fn feed(&self, name: &str) -> Option<Arc<Feed>> {
        let stream = Stream::new(name, &self.context, &self.clients, &self.capture)?;
        let mut feeds = self.feeds.lock();
        Some(Arc::clone(feeds.entry(name.to_owned()).or_insert_with(|| Arc::new(Feed::new(stream)))))
    }

    /// Whether the configuration of this node, or of a peer that is live or not, has the stream.
    pub(super) fn is_configured_anywhere(&self, name: &str) -> bool {
        let is_held = |presence: ExactTopic| !self.capture.queues.holders(&presence).is_empty();
        self.get(name).is_some() || ExactTopic::of_bridge(&bridge_name(name), "node").is_some_and(is_held)
    }

    /// Whether this node or a peer has messages of the stream.
    pub(super) fn is_stored_anywhere(&self, name: &str) -> bool {
        let queues = &self.capture.queues;
        WorkerAddress::new(&bridge_name(name), 0)
            .is_some_and(|it| queues.is_subscribed(&it.queue) || !queues.holders(&it.queue).is_empty())
    }
}

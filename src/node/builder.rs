//! Starts a node with the hooks of the program that embeds it.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use flockmq_identity::{CommonSettings, SourceSettings};
use flockmq_runtime::error;
use flockmq_runtime::workers as inner;

use super::hooks::{AccessRequest, Decision, Hook, HookError, LoginRequest};
use super::{Node, Renewal};
use crate::config::{Config, ConfigError};

/// The kinds that an observer wants, and the observer.
pub(super) type Observer = (Vec<inner::EventKind>, Box<dyn Fn(&inner::Event) + Send + Sync>);

/// Adds a program's own logins, permissions and observers to a node. [`Node::builder`] makes one.
///
/// Hooks are identity sources behind those of the configuration, so the node's own users and
/// rules decide first. Give all nodes of a cluster the same hooks.
#[must_use]
#[non_exhaustive]
pub struct NodeBuilder {
    config: Config,
    renewal: Option<Renewal>,
    observers: Vec<Observer>,
}

/// The kind of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// A client has its session.
    Connected,
    /// A client's connection has ended.
    Disconnected,
    /// A session has a new subscription.
    Subscribed,
    /// A subscription has ended.
    Unsubscribed,
    /// A message was accepted from its publisher. The node's own messages below `$SYS/` are left out.
    Published,
}

/// Something that has happened on this node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Event<'a> {
    /// The kind.
    pub kind: EventKind,
    /// The Client Identifier; `None` for a message of the node or of its HTTP API.
    pub client_id: Option<&'a str>,
    /// The client's authenticated user.
    pub user: Option<&'a str>,
    /// The client's address.
    pub address: Option<SocketAddr>,
    /// The topic of a message, or the filter of a subscription.
    pub topic: Option<&'a str>,
    /// The payload of a message.
    pub payload: Option<&'a [u8]>,
    /// The reason of a disconnect, as in the events of bridges.
    pub reason: Option<&'a str>,
}

impl NodeBuilder {
    pub(super) fn new(config: Config) -> Self {
        Self { config, renewal: None, observers: Vec::new() }
    }

    /// Lets a function decide on logins. It turns `auth.allow_anonymous` off, and is also asked about clients without
    /// credentials. An error, or no decision within 3 s, refuses the client as "Server unavailable".
    pub fn authenticator<F>(mut self, decide: impl Fn(LoginRequest) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Decision, HookError>> + Send + 'static,
    {
        self.config.auth.allow_anonymous = false;
        self.with_source("authenticator", Hook::Login(Arc::new(move |request| Box::pin(decide(request)))))
    }

    /// Lets a function decide on each publish and subscription that no rule decides. A connection keeps each decision
    /// for up to a minute. An error, or no decision within 3 s, refuses the packet and ends no subscription.
    pub fn authorizer<F>(self, decide: impl Fn(AccessRequest) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Decision, HookError>> + Send + 'static,
    {
        self.with_source("authorizer", Hook::Access(Arc::new(move |request| Box::pin(decide(request)))))
    }

    /// Calls a function with this node's events of these kinds, in order for each client. It runs on the threads that
    /// serve clients, so it must not block: pass slow work to a channel.
    pub fn observer(
        mut self,
        kinds: &[EventKind],
        observe: impl Fn(Event<'_>) + Send + Sync + 'static,
    ) -> Self {
        let pairs: Vec<_> = kinds.iter().map(|kind| (kind.inner(), *kind)).collect();
        let wanted = pairs.iter().map(|(inner, _)| *inner).collect();
        let call = move |event: &inner::Event| {
            let Some((_, kind)) = pairs.iter().find(|(inner, _)| *inner == event.kind) else { return };
            if catch_unwind(AssertUnwindSafe(|| observe(Event::of(*kind, event)))).is_err() {
                error!(?kind, "an observer panicked");
            }
        };
        self.observers.push((wanted, Box::new(call)));
        self
    }

    /// Rejoins the cluster after [`Node::renewal`].
    pub fn renewal(self, renewal: Renewal) -> Self {
        Self { renewal: Some(renewal), ..self }
    }

    /// Starts the node.
    ///
    /// # Errors
    /// As for [`Node::start`].
    pub async fn start(self) -> Result<Node, ConfigError> {
        Node::start_with(self.config, self.renewal, None, self.observers).await
    }

    fn with_source(mut self, type_name: &'static str, hook: Hook) -> Self {
        let identity = &mut self.config.identity;
        let name = format!("{type_name}-{}", identity.sources.len() + 1);
        // A listener that selects its sources cannot know this one.
        identity.listeners.values_mut().for_each(|names| names.push(name.clone()));
        let common = CommonSettings { name: name.into(), ..CommonSettings::new(type_name) };
        identity.sources.push(SourceSettings { common, own: Arc::new(hook) });
        self
    }
}

impl EventKind {
    fn inner(self) -> inner::EventKind {
        match self {
            Self::Connected => inner::EventKind::ClientConnected,
            Self::Disconnected => inner::EventKind::ClientDisconnected,
            Self::Subscribed => inner::EventKind::SessionSubscribed,
            Self::Unsubscribed => inner::EventKind::SessionUnsubscribed,
            Self::Published => inner::EventKind::MessagePublish,
        }
    }
}

impl<'a> Event<'a> {
    fn of(kind: EventKind, event: &'a inner::Event) -> Self {
        let filter = event.subscription.as_ref().map(|(filter, _)| filter.as_str());
        Self {
            kind,
            client_id: event.client_id.as_deref(),
            user: event.user.as_deref(),
            address: event.address,
            topic: event.message.as_ref().map(|it| it.topic.as_str()).or(filter),
            payload: event.message.as_ref().map(|it| &it.payload[..]),
            reason: event.reason.as_deref(),
        }
    }
}

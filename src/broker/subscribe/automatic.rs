//! Subscriptions that every client is given when it connects: `[[auto_subscribe]]`.
//!
//! The subscriptions are added after the CONNACK and behave like the client's own: they count against limits,
//! are advertised to peers and end with UNSUBSCRIBE. The CONNACK does not wait for their routes, but the client's
//! first PUBLISH does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{Negotiated, Session, Subscription};
use flockmq_mqtt::topic::{FilterTemplateError, SubscriptionFilter, Unfilled, Whose};
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::{debug, warn};
use parking_lot::Mutex;

use super::SubscribeHandler;
use super::replay::Replayer;
use crate::access::{may_have, to_keep};
use crate::clients::{Attached, Burst, Client, UnconfirmedRoute};
use crate::context::Context;
use crate::settings::AutoSubscription;
use crate::shared::Dispatcher;

/// Minimum time between two warnings, since one fault may affect thousands of clients.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The configured subscriptions, and the time of the last warning about a failed one.
pub(crate) struct AutoSubscriber {
    context: Context,
    dispatcher: Arc<Dispatcher>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    templates: ArcSwap<Vec<AutoSubscription>>,
    warned_at: Mutex<Option<Instant>>,
}

impl AutoSubscriber {
    pub(crate) fn new(
        context: &Context,
        dispatcher: &Arc<Dispatcher>,
        replayer: &Arc<Replayer>,
        subscribe: &Arc<SubscribeHandler>,
        templates: Vec<AutoSubscription>,
    ) -> Self {
        Self {
            context: context.clone(),
            dispatcher: Arc::clone(dispatcher),
            replayer: Arc::clone(replayer),
            subscribe: Arc::clone(subscribe),
            templates: ArcSwap::from_pointee(templates),
            warned_at: Mutex::default(),
        }
    }

    /// Replaces the subscriptions that clients get from their next CONNECT on.
    pub(crate) fn renew(&self, templates: Vec<AutoSubscription>) {
        self.templates.store(Arc::new(templates));
    }

    /// Adds the automatic subscriptions of a newly connected client, as far as its identity and the limits
    /// allow.
    pub(crate) fn subscribe(&self, now: Instant, attached: &Attached, burst: &mut Burst) {
        let Attached { client, generation } = attached;
        let mut refused = None;
        let mut made = Vec::new();
        let mut known_at = None;
        for automatic in self.templates.load().iter() {
            let subscription = match self.automatic_subscription(attached, automatic) {
                Ok(Some(subscription)) => subscription,
                Ok(None) => continue,
                Err(problem) => {
                    refused = Some(problem);
                    continue;
                }
            };
            let added = self.subscribe.add_subscription(client, *generation, &subscription);
            known_at = known_at.max(added.ok().flatten());
            match added {
                Ok(_) if subscription.filter.share().is_some() => {
                    self.dispatcher.on_joined(now, &subscription.filter, burst);
                }
                Ok(_) => made.push(subscription.filter),
                Err(ReasonCode::QuotaExceeded) => {
                    refused = Some(self.refuse_automatic(
                        &"the client has too many subscriptions, or another client holds this one",
                    ));
                }
                Err(ReasonCode::NotAuthorized) => {
                    refused = Some(self.refuse_automatic(&"the filter is reserved for bridges"))
                }
                Err(_) => return, // The connection is gone already.
            }
        }
        if let Some((cluster, position)) = self.context.cluster.as_ref().zip(known_at) {
            let detours = Arc::clone(cluster.detours());
            let unconfirmed = UnconfirmedRoute::new(client);
            let done = move |_| detours.keep_until_confirmed(position, unconfirmed);
            cluster.routing().reach(position, Box::new(done));
        }
        self.replayer.start(now, client, *generation, &made);
        if let Some(problem) = refused {
            if self.may_warn(now) {
                warn!(client = %client.id(), problem, "a client could not be subscribed automatically");
            } else {
                debug!(client = %client.id(), problem, "a client could not be subscribed automatically");
            }
        }
    }

    /// The automatic subscriptions that a new session of this client would get, before authorization.
    pub(crate) fn foresee(&self, negotiated: &Negotiated) -> Vec<Subscription> {
        let (session, templates) = (Session::new(negotiated), self.templates.load());
        let whose = Whose { client_id: negotiated.client_id.as_str(), user: negotiated.user.as_deref() };
        templates
            .iter()
            .filter_map(|it| session.may_have(it.filter.fill(&whose).ok()?, it.options).ok())
            .collect()
    }

    /// Whether all of the client's subscriptions are automatic ones.
    pub(crate) fn has_only_automatic(&self, client: &Client) -> bool {
        client.with_state(|state| {
            let user: Option<Arc<str>> = state.session.user().cloned();
            let whose = Whose { client_id: client.id().as_str(), user: user.as_deref() };
            let templates = self.templates.load();
            let filled = templates.iter().map(|it| it.filter.fill(&whose));
            let automatic: Vec<SubscriptionFilter> =
                filled.flatten().flat_map(|it| state.session.settings().mount_filter(it)).collect();
            state.session.subscriptions().all(|it| automatic.contains(&it.filter))
        })
    }

    /// Builds the subscription for this client; `None` if the template needs a User Name and the client has
    /// none. A filter that the session already has keeps its options.
    fn automatic_subscription(
        &self,
        attached: &Attached,
        automatic: &AutoSubscription,
    ) -> Result<Option<Subscription>, String> {
        let client = &attached.client;
        let made = client.with_state(|state| {
            let user: Option<Arc<str>> = state.session.user().cloned();
            let whose = Whose { client_id: client.id().as_str(), user: user.as_deref() };
            let filter = match automatic.filter.fill(&whose) {
                Ok(filter) => filter,
                Err(FilterTemplateError::Unfilled(Unfilled::Nameless)) => return Ok(None),
                Err(error) => return Err(error.to_string()),
            };
            let granted = state.session.may_have(filter, automatic.options);
            let rights = state.rights.as_deref();
            // The client would not learn of a refusal, and could not try again.
            let is_suspended =
                |it: &Subscription| rights.is_some_and(|rights| to_keep(rights, it).is_suspended());
            let granted = granted.and_then(|it| match may_have(rights, &it) {
                Err(reason) if !is_suspended(&it) => Err(reason),
                _ => Ok(it),
            });
            granted.map(Some).map_err(|reason| reason.name().to_owned())
        });
        made.map_err(|problem| self.refuse_automatic(&problem))
    }

    fn refuse_automatic(&self, problem: &dyn std::fmt::Display) -> String {
        self.context.counters.filters_refused.get_or_create(&ReasonLabel { reason: "automatic" }).inc();
        problem.to_string()
    }

    fn may_warn(&self, now: Instant) -> bool {
        let mut warned_at = self.warned_at.lock();
        let may = warned_at.is_none_or(|at| WARNING_PAUSE <= now.saturating_duration_since(at));
        if may {
            *warned_at = Some(now);
        }
        may
    }
}

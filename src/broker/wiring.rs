//! Builds the features of a broker, and gives each the features that it calls.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use flockmq_auth::{Authenticator, RulesSettings};
use flockmq_cluster::Cluster;
use flockmq_mqtt::hashing::RandomState;
use flockmq_mqtt::session;
use flockmq_runtime::metrics::Metrics;
use flockmq_storage::Store;

use super::Broker;
use super::access::Access;
use super::admin::{
    AccessReload, Admin, AdminPublisher, Backlogs, Explainer, Listings, RetainedAdmin, SysTopics,
    TopicBrowser,
};
use super::backup::{Backups, Parts};
use super::bans::Bans;
use super::capture::Capture;
use super::clients::Clients;
use super::clients::requeuing::Requeuing;
use super::clients::shedding::Shedding;
use super::connect::{Connector, Gatekeeper};
use super::context::Context;
use super::continuity::{Continuity, Corrector};
use super::grants::Grants;
use super::persistence::{DiskSpool, WallClock};
use super::publish::{Backpressure, Capacity, DelayedMessages, FanOut, PublishAdmission, PublishHandler};
use super::recovery::Recovery;
use super::retained::{CatchUp, Retained};
use super::sessions::Lifecycle;
use super::settings::Settings;
use super::shared::Dispatcher;
use super::standby::Standby;
use super::strategy::Chooser;
use super::streams::Streams;
use super::subscribe::{AutoSubscriber, Fetcher, Replayer, SubscribeHandler, SubscriptionEditor};
use super::subscriptions::Subscriptions;
use super::takeover::{Claims, DedupWindow, LateMessages, Takeover};
use super::topics::TopicRules;
use super::wills::Wills;
use super::workers::Workers;

impl Broker {
    /// Without a `cluster` the node is on its own.
    #[must_use]
    pub fn new(
        settings: Settings,
        authenticator: Authenticator,
        metrics: Arc<Metrics>,
        cluster: Option<Arc<Cluster>>,
    ) -> Self {
        Self::with_store(settings, authenticator, metrics, cluster, None, session::Settings::default())
    }

    /// Builds a broker that keeps sessions and messages in `store`. `away_limits` apply to a session until its client
    /// has connected to this node.
    #[must_use]
    pub fn with_store(
        settings: Settings,
        authenticator: Authenticator,
        metrics: Arc<Metrics>,
        cluster: Option<Arc<Cluster>>,
        store: Option<Arc<Store>>,
        away_limits: session::Settings,
    ) -> Self {
        // A feature can call only features that are built before it.
        let context = Context::new(metrics, cluster, store);
        let tables = Tables::new(context, &settings, authenticator, away_limits);
        let delivery = Delivery::new(&tables, &settings);
        let sessions = SessionKeeping::new(&tables, &delivery, &settings);
        let Tables { context, retained, clients, bans, topics, access, .. } = &tables;
        let Delivery { subscribe, auto_subscriber, fan_out, delayed, publish, .. } = &delivery;
        let admission = &publish.admission;
        let grants = Arc::new(Grants::new(clients, topics, access, admission, subscribe, auto_subscriber));
        let publisher = AdminPublisher::new(context, admission, fan_out, delayed);
        let (capture, lifecycle) = (&fan_out.capture, &sessions.lifecycle);
        let workers =
            Arc::new(Workers::new(context, clients, retained, topics, capture, lifecycle, publisher));
        Self {
            standby: Standby::new(context, clients, delayed, &sessions.takeover, &delivery.dispatcher),
            streams: Arc::new(Streams::new(context, clients, topics, subscribe, &fan_out.capture, &workers)),
            workers,
            continuity: continuity(&tables, &sessions),
            corrector: Corrector::new(context, retained, fan_out, &sessions.wills),
            claims: Claims::new(context, access),
            gatekeeper: Gatekeeper::new(context, clients, bans, admission, access, &sessions.wills),
            connector: connector(&tables, &delivery, &sessions),
            backups: backups(&tables, &delivery, &sessions),
            recovery: recovery(&tables, &delivery, &sessions),
            admin: admin(&tables, &delivery, &sessions, &grants),
            grants,
            sys: SysTopics::new(context, retained, fan_out, delayed, settings.sys_interval),
            context: tables.context,
            catch_up: tables.catch_up,
            retained: tables.retained,
            clients: tables.clients,
            wall_clock: tables.wall_clock,
            spool: tables.spool,
            bans: tables.bans,
            topics: tables.topics,
            access: tables.access,
            dispatcher: delivery.dispatcher,
            fetcher: delivery.fetcher,
            replayer: delivery.replayer,
            subscribe: delivery.subscribe,
            auto_subscriber: delivery.auto_subscriber,
            fan_out: delivery.fan_out,
            delayed: delivery.delayed,
            publish: delivery.publish,
            backpressure: delivery.backpressure,
            shedding: delivery.shedding,
            requeuing: delivery.requeuing,
            wills: sessions.wills,
            lifecycle: sessions.lifecycle,
            dedup_window: sessions.dedup_window,
            late_messages: sessions.late_messages,
            takeover: sessions.takeover,
            ledger_told: AtomicI64::default(),
        }
    }

    /// Gives the features the settings that can change while the node runs. The caller keeps the others as they
    /// were at the start.
    pub fn renew(&self, settings: Settings) {
        self.clients.renew(settings.sessions);
        self.retained.renew(settings.retained);
        self.bans.renew(settings.flapping);
        self.topics.renew(settings.rewrite.rules, settings.delayed.clone());
        self.delayed.renew(settings.delayed);
        self.auto_subscriber.renew(settings.auto_subscribe.subscriptions);
    }

    /// Creates a broker that admits every client, for the tests of higher crates.
    #[doc(hidden)]
    pub fn for_tests(metrics: Arc<Metrics>, cluster: Option<Arc<Cluster>>) -> Arc<Self> {
        let authenticator = Authenticator::with_credentials(true, None);
        Arc::new(Self::new(Settings::default(), authenticator, metrics, cluster))
    }

    /// Creates a broker that admits anonymous clients and refuses every password.
    #[doc(hidden)]
    pub fn without_users(metrics: Arc<Metrics>) -> Arc<Self> {
        let nobody = flockmq_auth::Credentials::parse("").expect("an empty password file is valid");
        let authenticator = Authenticator::with_credentials(true, Some(nobody));
        Arc::new(Self::new(Settings::default(), authenticator, metrics, None))
    }

    /// Sets the authorization rules.
    #[must_use]
    pub fn with_rules(self, rules: RulesSettings) -> Self {
        self.access.set_rules(rules);
        self
    }
}

/// The features that hold the state which all others read.
struct Tables {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    wall_clock: Arc<WallClock>,
    spool: Arc<DiskSpool>,
    bans: Arc<Bans>,
    topics: Arc<TopicRules>,
    access: Arc<Access>,
}

impl Tables {
    fn new(
        context: Context,
        settings: &Settings,
        authenticator: Authenticator,
        away_limits: session::Settings,
    ) -> Self {
        let chooser =
            Chooser { strategy: settings.shared.strategy, seed: RandomState::default().hash_one(0) };
        let me = context.cluster.as_ref().map(|cluster| cluster.identity().id);
        let catch_up = Arc::new(CatchUp::new(me.is_none()));
        let retained = Arc::new(Retained::new(&context, settings.retained.clone(), me));
        let subscriptions = Arc::new(Subscriptions::new(chooser, settings.overlapping));
        let clients = Arc::new(Clients::new(&context, settings.sessions.clone(), away_limits));
        let wall_clock = Arc::new(WallClock::new(&clients));
        let spool = Arc::new(DiskSpool::new(&context));
        let bans =
            Arc::new(Bans::new(&context, &clients, settings.flapping.clone(), settings.wide_bans_disconnect));
        let rewrites = settings.rewrite.rules.clone();
        let topics = Arc::new(TopicRules::new(
            &context,
            &clients,
            rewrites,
            settings.delayed.clone(),
            settings.has_client_topics,
        ));
        let access = Arc::new(Access::new(&context, &clients, authenticator));
        Self { context, catch_up, retained, subscriptions, clients, wall_clock, spool, bans, topics, access }
    }
}

/// The features that subscribe and publish.
struct Delivery {
    dispatcher: Arc<Dispatcher>,
    fetcher: Arc<Fetcher>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    auto_subscriber: Arc<AutoSubscriber>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
    publish: Arc<PublishHandler>,
    backpressure: Backpressure,
    shedding: Shedding,
    requeuing: Requeuing,
}

impl Delivery {
    fn new(tables: &Tables, settings: &Settings) -> Self {
        let Tables {
            context, catch_up, retained, subscriptions, clients, wall_clock, topics, access, ..
        } = tables;
        let dispatcher = Arc::new(Dispatcher::new(context, subscriptions, clients, catch_up));
        let fetcher = Arc::new(Fetcher::new(context, catch_up, retained, settings.has_client_topics));
        let replayer = Arc::new(Replayer::new(context, catch_up, retained, clients, &fetcher));
        let subscribe =
            Arc::new(SubscribeHandler::new(context, subscriptions, clients, &dispatcher, &replayer));
        let automatic = settings.auto_subscribe.subscriptions.clone();
        let auto_subscriber =
            Arc::new(AutoSubscriber::new(context, &dispatcher, &replayer, &subscribe, automatic));
        let capture = Arc::new(Capture::new(context, clients, subscriptions, &dispatcher, &subscribe));
        let fan_out = Arc::new(FanOut::new(context, clients, retained, subscriptions, &dispatcher, capture));
        let capacity = Capacity::new(context, retained, subscriptions, clients, &fan_out.capture);
        let admission = Arc::new(PublishAdmission::new(context, topics, access, capacity));
        let delayed = Arc::new(DelayedMessages::new(
            context,
            wall_clock,
            &admission,
            &fan_out,
            settings.delayed.clone(),
        ));
        let publish = Arc::new(PublishHandler::new(context, clients, &admission, &fan_out, &delayed));
        let backpressure = Backpressure::new(context, &publish);
        Self {
            dispatcher,
            fetcher,
            replayer,
            subscribe,
            auto_subscriber,
            fan_out,
            delayed,
            publish,
            backpressure,
            shedding: Shedding::new(context, clients),
            requeuing: Requeuing::new(context, clients),
        }
    }
}

/// The features that end sessions and move them between nodes.
struct SessionKeeping {
    wills: Arc<Wills>,
    lifecycle: Arc<Lifecycle>,
    dedup_window: Arc<DedupWindow>,
    late_messages: Arc<LateMessages>,
    takeover: Arc<Takeover>,
}

impl SessionKeeping {
    fn new(tables: &Tables, delivery: &Delivery, settings: &Settings) -> Self {
        let Tables { context, catch_up, retained, subscriptions, clients, access, .. } = tables;
        let Delivery { dispatcher, replayer, subscribe, auto_subscriber, fan_out, publish, .. } = delivery;
        let wills = Arc::new(Wills::new(
            context,
            catch_up,
            retained,
            clients,
            fan_out,
            publish,
            settings.has_presence_topics,
        ));
        let lifecycle = Arc::new(Lifecycle::new(context, clients, dispatcher, subscribe, &wills));
        let dedup_window = Arc::new(DedupWindow::new(context, clients));
        let late_messages = Arc::new(LateMessages::new(context, clients, subscribe));
        let takeover = Arc::new(Takeover::new(
            context,
            subscriptions,
            clients,
            access,
            replayer,
            subscribe,
            auto_subscriber,
            &wills,
            &lifecycle,
            &dedup_window,
            &late_messages,
        ));
        Self { wills, lifecycle, dedup_window, late_messages, takeover }
    }
}

fn continuity(tables: &Tables, sessions: &SessionKeeping) -> Continuity {
    Continuity {
        context: tables.context.clone(),
        clients: Arc::clone(&tables.clients),
        access: Arc::clone(&tables.access),
        wills: Arc::clone(&sessions.wills),
        lifecycle: Arc::clone(&sessions.lifecycle),
        takeover: Arc::clone(&sessions.takeover),
    }
}

fn connector(tables: &Tables, delivery: &Delivery, sessions: &SessionKeeping) -> Connector {
    let Tables { context, clients, bans, topics, access, .. } = tables;
    let Delivery { dispatcher, replayer, subscribe, auto_subscriber, .. } = delivery;
    let SessionKeeping { wills, lifecycle, dedup_window, .. } = sessions;
    Connector::new(
        context,
        clients,
        bans,
        topics,
        access,
        dispatcher,
        replayer,
        subscribe,
        auto_subscriber,
        wills,
        lifecycle,
        dedup_window,
    )
}

fn backups(tables: &Tables, delivery: &Delivery, sessions: &SessionKeeping) -> Backups {
    Backups::new(Parts {
        context: tables.context.clone(),
        clients: Arc::clone(&tables.clients),
        retained: Arc::clone(&tables.retained),
        bans: Arc::clone(&tables.bans),
        capture: Arc::clone(&delivery.fan_out.capture),
        dispatcher: Arc::clone(&delivery.dispatcher),
        delayed: Arc::clone(&delivery.delayed),
        wills: Arc::clone(&sessions.wills),
        takeover: Arc::clone(&sessions.takeover),
    })
}

fn recovery(tables: &Tables, delivery: &Delivery, sessions: &SessionKeeping) -> Recovery {
    let Tables { context, retained, clients, wall_clock, spool, bans, .. } = tables;
    let Delivery { replayer, subscribe, delayed, .. } = delivery;
    let SessionKeeping { wills, dedup_window, late_messages, .. } = sessions;
    Recovery::new(
        context,
        retained,
        clients,
        wall_clock,
        spool,
        bans,
        replayer,
        subscribe,
        delayed,
        wills,
        dedup_window,
        late_messages,
    )
}

fn admin(tables: &Tables, delivery: &Delivery, sessions: &SessionKeeping, grants: &Arc<Grants>) -> Admin {
    let Tables { context, retained, subscriptions, clients, access, .. } = tables;
    let Delivery { dispatcher, fan_out, delayed, publish, .. } = delivery;
    let backlogs = Arc::new(Backlogs::new(context, clients));
    Admin {
        rebalancer: crate::admin::Rebalancer::new(context, clients),
        publisher: AdminPublisher::new(context, &publish.admission, fan_out, delayed),
        explainer: Explainer::new(
            context,
            retained,
            subscriptions,
            clients,
            grants,
            access,
            dispatcher,
            &sessions.lifecycle,
            &publish.admission,
        ),
        listings: Listings::new(context, clients, &backlogs),
        backlogs,
        tap: Arc::clone(&fan_out.tap),
        topics: TopicBrowser::new(retained, &fan_out.tap),
        subscriptions: SubscriptionEditor::new(&delivery.subscribe),
        retained: RetainedAdmin::new(retained),
        access_reload: AccessReload::new(access, grants),
    }
}

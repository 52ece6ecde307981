//! The broker without a network: fake sockets, packets in, packets out, time added by hand.
//!
//! A [`Node`] is a broker on its own. [`Node::connect`] gives a [`Peer`], which is a client and its connection
//! in one: what it sends goes through the codec into the broker, and what the broker writes to its [`Line`] is
//! decoded again. Packets are compared in the short form of [`short`], in which nothing is left out that tests
//! ask about. Nothing happens unless a test does it: no packet is acknowledged and no time passes by itself.

mod arriving;
mod authorizing;
mod backpressure;
mod banning;
mod broken_moves;
mod churn;
mod connecting;
mod delayed;
mod exclusive;
mod explain;
mod foretold;
mod goodbye;
mod listing;
mod long_queues;
mod peer;
mod persistence;
mod publishing;
mod replaying;
mod replicated;
mod room;
mod rules;
mod runs;
mod sharing;
mod sharing_ends;
mod short;
mod sys;
mod ticking;
mod wills;

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_auth::{Authenticator, RulesSettings};
use flockmq_mqtt::codec::{Connect, ConnectProperties, ProtocolVersion, ReasonCode};
use flockmq_mqtt::session;
use flockmq_runtime::metrics::{DropReason, Metrics};
use peer::{Line, Peer};

use super::{Admission, Broker, Burst, Overlapping, Settings, SharedSettings, SharedStrategy, Wire};

const V5: ProtocolVersion = ProtocolVersion::V5;
const V311: ProtocolVersion = ProtocolVersion::V311;

/// The time of one test: all its nodes and peers share it.
#[derive(Clone)]
struct Clock(Rc<Cell<Instant>>);

impl Clock {
    fn now(&self) -> Instant {
        self.0.get()
    }
}

/// Checks at the end of a test that the ledger balances: no copy may have vanished.
struct Auditor(Arc<Metrics>);

impl Drop for Auditor {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.0.ledger.difference(), 0, "{:#?}", self.0.ledger.report());
        }
    }
}

/// One broker without a cluster.
struct Node {
    /// Declared first, so that it is dropped while the sessions still hold their copies.
    _auditor: Auditor,
    broker: Arc<Broker>,
    metrics: Arc<Metrics>,
    sessions: Arc<session::Settings>,
    clock: Clock,
}

impl Node {
    fn new() -> Self {
        Self::with(Settings::default(), session::Settings::default())
    }

    fn with_sessions(settings: session::Settings) -> Self {
        Self::with(Settings::default(), settings)
    }

    fn with_strategy(strategy: SharedStrategy) -> Self {
        let settings = Settings { shared: SharedSettings { strategy }, ..Settings::default() };
        Self::with(settings, session::Settings::default())
    }

    fn with(settings: Settings, sessions: session::Settings) -> Self {
        let metrics = Arc::new(Metrics::new());
        let authenticator = Authenticator::with_credentials(true, None);
        let broker = Broker::new(settings, authenticator, Arc::clone(&metrics), None);
        let clock = Clock(Rc::new(Cell::new(flockmq_runtime::net::clock::now())));
        let _auditor = Auditor(Arc::clone(&metrics));
        Self { _auditor, broker: Arc::new(broker), metrics, sessions: Arc::new(sessions), clock }
    }

    /// Creates a node with these authorization rules.
    fn with_rules(rules: RulesSettings, settings: Settings) -> Self {
        let mut node = Self::with(settings, session::Settings::default());
        let broker = Arc::into_inner(node.broker).expect("nobody else has it yet");
        node.broker = Arc::new(broker.with_rules(rules));
        node
    }

    /// Returns a factory for per-thread handles to this node, with a frozen clock.
    fn shared(&self) -> impl Fn() -> Self + Copy + Send {
        let (broker, metrics, sessions) = (&self.broker, &self.metrics, &self.sessions);
        let now = self.clock.now();
        move || Self {
            _auditor: Auditor(Arc::clone(metrics)),
            broker: Arc::clone(broker),
            metrics: Arc::clone(metrics),
            sessions: Arc::clone(sessions),
            clock: Clock(Rc::new(Cell::new(now))),
        }
    }

    /// A connection whose CONNECT is accepted. The CONNACK is the first that the peer has received.
    fn connect(&self, connect: &Connect<'_>) -> Peer {
        self.try_connect(connect).expect("the CONNECT is accepted")
    }

    /// A connection, or the reason code of the CONNACK that refuses it.
    fn try_connect(&self, connect: &Connect<'_>) -> Result<Peer, ReasonCode> {
        self.connect_from(None, connect)
    }

    /// Connects a client from this address.
    fn connect_from(&self, address: Option<IpAddr>, connect: &Connect<'_>) -> Result<Peer, ReasonCode> {
        let Admission::Granted(negotiated) =
            self.broker.gatekeeper().admit(connect, &self.sessions, 0xF10C, address)?
        else {
            panic!("anonymous clients have nothing to prove")
        };
        let line = Arc::new(Line::default());
        let wire: Arc<dyn Wire> = Arc::clone(&line) as Arc<dyn Wire>;
        let mut burst = Burst::default();
        let attached =
            self.broker.connector().connect(self.clock.now(), &negotiated, &wire, &mut burst).unwrap();
        self.broker.flush(&mut burst);
        Ok(Peer::new(self, line, attached, connect.version))
    }

    /// A client that is connected and has read its CONNACK: MQTT 5, Clean Start, and a session that ends with
    /// the connection.
    fn client(&self, client_id: &str) -> Peer {
        self.accept(&Connect::new(V5, client_id))
    }

    /// Connects a client that resumes its session, with a Session Expiry Interval of one hour.
    fn durable(&self, client_id: &str) -> Peer {
        self.accept(&resuming(client_id, 3_600))
    }

    fn accept(&self, connect: &Connect<'_>) -> Peer {
        let peer = self.connect(connect);
        peer.take("CONNACK");
        peer
    }

    /// Lets time pass and does what becomes due.
    fn advance(&self, time: Duration) {
        self.clock.0.set(self.clock.now() + time);
        while self.broker.on_tick(self.clock.now()) {}
    }

    fn dropped(&self, reason: DropReason) -> u64 {
        self.metrics.dropped(reason).get()
    }

    /// Copies dropped for whatever reason.
    fn dropped_in_all(&self) -> u64 {
        self.metrics.dropped_in_all()
    }

    /// Connections, sessions and subscriptions by the node's gauges.
    fn gauges(&self) -> [i64; 3] {
        [
            &self.metrics.connections,
            &self.metrics.sessions,
            &crate::BrokerMetrics::new(&self.metrics).subscriptions,
        ]
        .map(|it| it.get())
    }
}

/// A CONNECT of MQTT 5 that resumes a session, and keeps it for so many seconds afterwards.
fn resuming(client_id: &str, session_expiry: u32) -> Connect<'_> {
    Connect { clean_start: false, properties: expiring(session_expiry), ..Connect::new(V5, client_id) }
}

fn expiring<'a>(session_expiry: u32) -> ConnectProperties<'a> {
    ConnectProperties { session_expiry: Some(session_expiry), ..ConnectProperties::default() }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

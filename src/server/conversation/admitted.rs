//! Takes a client from its CONNECT to its session: has it authenticated, waits for its earlier connections on this
//! node, then claims the session if it is on another node.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use flockmq_broker::external::without_token;
use flockmq_broker::{
    Admission, Attached, Burst, Claim, Claimant, LAST_PACKETS_WAIT_MAX, LastPackets, Located, NotYet,
    SessionRefusal, Wire,
};
use flockmq_mqtt::codec::{Connect, ReasonCode};
use flockmq_mqtt::session::{ClientId, Negotiated, Settings};
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::{self, PutOut};
use flockmq_runtime::{debug, info};
use tokio::sync::oneshot;
use tracing::field::display;

use super::auth_waits::LoginWait;
use super::hold::Hold;
use super::{Conversation, End, Stage};
use crate::connect_queue::Place;
use crate::connection::Connection;
use crate::newcomers::{Newcomer, QUICK_CHECKS};
use crate::transport::Security;
use crate::unfinished::Unfinished;

/// Longest delay before a client is told that the node is busy.
const TURNED_AWAY_MAX: Duration = Duration::from_secs(2);

/// The state of a connection until its client is admitted.
pub(crate) struct Entrance {
    /// The client's address; behind a load balancer, taken from the PROXY header.
    pub(crate) address: SocketAddr,
    /// Set if the node is too busy for the client: the delay after which it may retry.
    pub(crate) busy: Option<Duration>,
    pub(crate) handshake: places::Place<Weak<Connection>>,
    /// The entry among the connections whose CONNECT has not been handled.
    pub(crate) newcomer: Option<Newcomer>,
    /// An older connection has a CONNECT of the same client that has not been handled.
    pub(crate) is_behind: bool,
    /// The Client Identifier and User Name, once the CONNECT has arrived.
    pub(crate) names: Option<Box<(String, Option<String>)>>,
    /// The client's Maximum Packet Size, once known from its CONNECT.
    pub(crate) packet_size_max: u32,
    /// The facts of the transport, once the CONNECT has arrived and if there are any.
    pub(crate) security: Option<Box<Security>>,
    /// The time at which the connection was accepted, or since which it may have waited for that.
    pub(crate) came: Instant,
    /// Whether the client has closed its side; `None` if not checked.
    pub(crate) has_end: Option<bool>,
    /// This connection's share of the budget for buffered handshake bytes.
    pub(crate) unfinished: Unfinished,
    /// The position among the client's waiting connections.
    pub(crate) place: Option<Place>,
    /// The size of the CONNECT, once it has arrived.
    pub(crate) connect_bytes: u32,
    /// Set once the CONNECT waits for the end of a fault.
    pub(crate) hold: Option<Box<Hold>>,
}

/// A step that must complete before a connection proceeds.
pub(crate) enum Earlier {
    /// An earlier connection of the client that waits for its session.
    Connect(oneshot::Receiver<()>),
    /// Handling of the packets already received on the client's current connection.
    Packets(LastPackets),
    /// A check that the client is still connected.
    Presence,
    /// The pause before the next attempt of a held CONNECT, and the cause of the last failure.
    Retry(Instant, &'static str),
}

/// Longest wait for an older connection's CONNECT to be read.
const OLDER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Polling interval during that wait.
const OLDER_PAUSE: Duration = Duration::from_millis(1);

impl Conversation {
    pub(super) fn on_connect(
        &mut self,
        now: Instant,
        connect: &Connect<'_>,
        burst: &mut Burst,
    ) -> Result<(), End> {
        self.version = connect.version;
        if let Some(entrance) = &mut self.entrance {
            entrance.packet_size_max = connect.properties.packet_size_max.map_or(u32::MAX, |size| size.get());
            let user =
                connect.user_name.filter(|name| !name.is_empty()).map(without_token).map(str::to_owned);
            let gatekeeper = self.shared.broker.gatekeeper();
            gatekeeper.report_connect(connect, &self.settings, user.as_deref(), entrance.address);
            entrance.names = Some(Box::new((connect.client_id.to_owned(), user)));
        }
        if let Some(away) = self.busy() {
            return self.on_busy(now, away);
        }
        let mut security = Security::default();
        self.connection.socket().describe(&mut security).map_err(|error| self.on_transport_error(&error))?;
        let certified = security.user_name.clone();
        let connect = &self.screen(connect, certified.as_deref())?;
        let address = self.entrance.as_ref().map(|entrance| entrance.address.ip());
        let (gatekeeper, random) = (self.shared.broker.gatekeeper(), rand::random());
        let admission = match &security.user_name {
            Some(user) => gatekeeper.admit_certified(connect, &self.settings, random, address, user),
            None => gatekeeper.admit(connect, &self.settings, random, address),
        };
        if let Some(entrance) = self.entrance.as_mut().filter(|_| security != Security::default()) {
            if let Some((names, user)) = entrance.names.as_mut().zip(security.user_name.clone()) {
                names.1 = Some(user);
            }
            entrance.security = Some(Box::new(security));
        }
        let is_exchange = connect.properties.authentication_method.is_some();
        let outcome = self.on_admission(now, admission, is_exchange, burst);
        // From here on, other connections find this client through the broker or the connect queue.
        self.entrance.as_mut().map(|entrance| entrance.newcomer.take());
        outcome
    }

    pub(super) fn busy(&self) -> Option<Duration> {
        self.entrance.as_ref().and_then(|entrance| entrance.busy)
    }

    /// Refuses a client because the connect rate is exceeded. Versions before MQTT 5 have no retry hint and
    /// the client would reconnect at once, so their refusal is delayed.
    fn on_busy(&mut self, now: Instant, away: Duration) -> Result<(), End> {
        if self.version.has_properties() {
            return Err(self.refuse_connect(ReasonCode::ServerBusy, ""));
        }
        self.stage = Stage::TurnedAway(now + away.min(TURNED_AWAY_MAX));
        Ok(())
    }

    /// Sends the refusal at `until`, unless the client disconnects first.
    pub(super) async fn turn_away(&mut self, until: Instant) -> End {
        let connection = Arc::clone(&self.connection);
        tokio::select! {
            () = tokio::time::sleep_until(until.into()) => self.refuse_connect(ReasonCode::ServerBusy, ""),
            () = connection.hung_up() => End::Network,
            () = connection.overdue() => self.on_overdue(),
        }
    }

    pub(super) fn on_admission(
        &mut self,
        now: Instant,
        admission: Result<Admission, ReasonCode>,
        is_exchange: bool,
        burst: &mut Burst,
    ) -> Result<(), End> {
        if is_exchange && matches!(admission, Err(ReasonCode::NotAuthorized)) {
            return Err(self.refuse_connect(ReasonCode::NotAuthorized, "enhanced_authentication"));
        }
        match admission.map_err(|reason| self.refuse_connect(reason, ""))? {
            Admission::Granted(negotiated) => self.on_granted(now, negotiated, None, burst)?,
            Admission::Password(negotiated, check) => {
                self.wait_for_node(&negotiated.client_id)?;
                self.stage = Stage::Checking(negotiated, Box::new(check));
            }
            Admission::Source(negotiated, login) => {
                self.wait_for_node(&negotiated.client_id)?;
                self.stage = Stage::Asking(negotiated, Some(login));
            }
            Admission::Challenged(candidate, packet) => {
                self.stage = Stage::Proving(candidate);
                // Only challenges were written so far and each was answered, so a few bytes fit in the socket
                // buffer.
                self.shared.metrics.packets_sent.inc();
                let written = self.connection.try_write(&packet);
                if !written.is_ok_and(|written| written == packet.len()) {
                    return Err(End::Network);
                }
            }
        }
        Ok(())
    }

    /// Takes the new rates after a reload. Fails if the listener is gone.
    pub(super) fn follow_reload(&mut self) -> Result<(), End> {
        let reloads = self.shared.reloads.load(Ordering::Acquire);
        let Some(attached) =
            self.attached().filter(|_| reloads != self.reloads && self.held_until().is_none())
        else {
            return Ok(());
        };
        let (limits, user) = (self.listener_limits()?, attached.client.user());
        let throttle = self.shared.rate_limits.lock().throttle(
            clock::now(),
            &limits,
            attached.client.id().as_str(),
            user.as_deref(),
        );
        (self.reloads, self.throttle) = (reloads, throttle.map(Box::new));
        Ok(())
    }

    /// The limits that the listener has now. Fails if it is gone, or serves another mountpoint.
    fn listener_limits(&self) -> Result<Arc<Settings>, End> {
        let Some(name) = &self.settings.listener else { return Ok(Arc::clone(&self.settings)) };
        let limits = self.shared.limits.lock().get(name).cloned();
        limits.filter(|it| it.mountpoint == self.settings.mountpoint).ok_or(End::Network)
    }

    /// Notes the size of this client's CONNECT, and returns whether it has to wait for that of an older connection.
    pub(super) fn follows_older(&mut self, client: &str, bytes: usize) -> bool {
        let Some(entrance) = &mut self.entrance else { return false };
        entrance.connect_bytes = bytes as u32; // At most `CONNECT_BYTES_MAX`.
        entrance.is_behind = entrance.newcomer.as_mut().is_some_and(|newcomer| newcomer.is_behind(client));
        entrance.is_behind
    }

    /// Tells concurrent new connections that this one is being read. Has no effect once its CONNECT is
    /// handled.
    pub(super) fn set_being_read(&self, is_being_read: bool) {
        let newcomer = self.entrance.as_ref().and_then(|entrance| entrance.newcomer.as_ref());
        newcomer.inspect(|newcomer| newcomer.set_being_read(is_being_read));
    }

    /// Whether this CONNECT is currently waiting for that of an older connection.
    pub(super) fn is_behind(&self) -> bool {
        self.entrance.as_ref().is_some_and(|entrance| entrance.is_behind)
    }

    /// Waits until the CONNECT already received on an older connection has been handled.
    async fn let_older_go_first(&mut self) -> Result<(), End> {
        let until = clock::now() + OLDER_WAIT_MAX;
        let mut retries = 0;
        while self.is_behind() {
            retries += 1;
            if retries <= QUICK_CHECKS {
                let_ready_tasks_run().await;
            } else {
                tokio::select! {
                    () = tokio::time::sleep(OLDER_PAUSE) => {}
                    () = self.connection.overdue() => return Err(self.on_overdue()),
                }
            }
            let Some(entrance) = &mut self.entrance else { break };
            entrance.is_behind = false;
            if until <= clock::now() {
                entrance.newcomer = None;
            }
            // Retries the CONNECT, which repeats the check.
            self.in_burst(Self::on_backlog)?;
        }
        Ok(())
    }

    /// Marks the handshake as waiting for the node rather than the client, and joins the client's connect
    /// queue.
    pub(super) fn wait_for_node(&mut self, client: &ClientId) -> Result<(), End> {
        let Some(entrance) = &mut self.entrance else { return Ok(()) };
        entrance.handshake.wait().map_err(|PutOut| End::Network)?;
        entrance.place.get_or_insert_with(|| self.shared.connect_queue.join(client));
        Ok(())
    }

    /// Waits for the password check or the sources, at most until the connect timeout, then handles the buffered packets.
    pub(super) async fn await_login(&mut self) -> Result<(), End> {
        let outcome = match std::mem::replace(&mut self.stage, Stage::Refused) {
            Stage::Checking(negotiated, check) => self.login_wait().check_password(*negotiated, *check).await,
            Stage::Asking(negotiated, login) => self.login_wait().ask_sources(*negotiated, login).await,
            _ => return Ok(()),
        };
        let negotiated = Box::new(self.or_refuse(outcome).await?);
        self.in_burst(|this, now, burst| {
            this.on_granted(now, negotiated, None, burst)?;
            this.on_backlog(now, burst)
        })
    }

    fn login_wait(&mut self) -> LoginWait<'_> {
        let has_read_more = self.has_more || !self.tail.is_empty();
        LoginWait {
            shared: &self.shared,
            connection: &self.connection,
            entrance: self.entrance.as_deref_mut(),
            has_read_more,
            hold_max: self.settings.connect_hold_max,
        }
    }

    /// Continues after the client is authorized to connect. Its packets on earlier connections to this node
    /// are handled first; `heard` identifies the last packets that were most recently waited for.
    pub(super) fn on_granted(
        &mut self,
        now: Instant,
        negotiated: Box<Negotiated>,
        heard: Option<&LastPackets>,
        burst: &mut Burst,
    ) -> Result<(), End> {
        if self.shared.broker.claims().lacks_lease() {
            return self.hold_connect(negotiated, self.shared.broker.isolation_cause());
        }
        if self.shared.broker.grants().must_ask_first(&negotiated) {
            self.wait_for_node(&negotiated.client_id)?;
            self.stage = Stage::Asking(negotiated, None);
            return Ok(());
        }
        let may_claim = self.shared.broker.claims().may_claim(&negotiated);
        let Some(earlier) = self.earlier(&negotiated.client_id, may_claim, heard)? else {
            return self.claim(now, negotiated, may_claim, heard, burst);
        };
        self.wait_for_node(&negotiated.client_id)?;
        self.stage = Stage::Following(negotiated, Box::new(earlier));
        Ok(())
    }

    /// Tries again after a pause, or refuses the client with 0x88 if its CONNECT cannot be held any longer.
    fn hold_connect(&mut self, negotiated: Box<Negotiated>, cause: &'static str) -> Result<(), End> {
        let hold_max = self.settings.connect_hold_max;
        let Some(until) = self.entrance.as_mut().and_then(|it| it.hold_until(&self.shared, hold_max)) else {
            return Err(self.refuse_connect(ReasonCode::ServerUnavailable, cause));
        };
        self.wait_for_node(&negotiated.client_id)?;
        self.stage = Stage::Following(negotiated, Box::new(Earlier::Retry(until, cause)));
        Ok(())
    }

    /// Waits for the next attempt of a held CONNECT. A client that has left may be connected elsewhere by then.
    async fn await_retry(&mut self, until: Instant, cause: &'static str) -> Result<(), End> {
        tokio::select! {
            biased;
            () = self.connection.hung_up() => Err(self.refuse_connect(ReasonCode::ServerUnavailable, cause)),
            () = self.connection.overdue() => Err(self.refuse_connect(ReasonCode::ServerUnavailable, cause)),
            () = tokio::time::sleep_until(until.into()) => {
                self.shared.broker.gatekeeper().check_not_stopping().map_err(|reason| self.refuse_connect(reason, ""))
            }
        }
    }

    fn earlier(
        &mut self,
        client: &ClientId,
        may_claim: bool,
        heard: Option<&LastPackets>,
    ) -> Result<Option<Earlier>, End> {
        if may_claim || self.shared.connect_queue.has(client) {
            self.wait_for_node(client)?;
            let place = self.entrance.as_mut().and_then(|entrance| entrance.place.as_mut());
            if let Some(turn) = place.and_then(Place::take_turn) {
                return Ok(Some(Earlier::Connect(turn)));
            }
        }
        Ok(self.shared.broker.clients().last_packets(client, heard).map(Earlier::Packets))
    }

    /// Waits for the step that precedes this connection. The wait for one connection's last packets is
    /// limited to [`LAST_PACKETS_WAIT_MAX`].
    pub(super) async fn follow(&mut self) -> Result<(), End> {
        if self.is_behind() {
            return self.let_older_go_first().await;
        }
        let Stage::Following(negotiated, mut earlier) = std::mem::replace(&mut self.stage, Stage::Refused)
        else {
            return Ok(());
        };
        if let Earlier::Retry(until, cause) = *earlier {
            self.await_retry(until, cause).await?;
            // The lease can return before the thaw.
            if cause == self.shared.broker.isolation_cause() && self.shared.broker.is_frozen() {
                return self.hold_connect(negotiated, cause);
            }
        }
        let waiting = async {
            match &mut *earlier {
                // The sender is dropped, never used.
                Earlier::Connect(turn) => _ = turn.await,
                // On timeout the older connection is taken over anyway, and its remaining bytes are not read.
                Earlier::Packets(last) => {
                    _ = tokio::time::timeout(LAST_PACKETS_WAIT_MAX, last.handled()).await;
                }
                Earlier::Presence | Earlier::Retry(..) => {}
            }
        };
        tokio::select! {
            () = waiting => {}
            () = self.connection.overdue() => return Err(self.on_session_overdue()),
        }
        let heard = match &*earlier {
            Earlier::Packets(last) => Some(last),
            Earlier::Connect(_) | Earlier::Retry(..) => None,
            Earlier::Presence => {
                self.look_for_end();
                None
            }
        };
        self.in_burst(|this, now, burst| {
            this.on_granted(now, negotiated, heard, burst)?;
            this.on_backlog(now, burst)
        })
    }

    /// Attaches the client to its session, claiming it from another node first if necessary.
    fn claim(
        &mut self,
        now: Instant,
        negotiated: Box<Negotiated>,
        may_claim: bool,
        heard: Option<&LastPackets>,
        burst: &mut Burst,
    ) -> Result<(), End> {
        let is_unseen = |entrance: &Entrance| {
            entrance.has_end.is_none() && self.shared.broker.claims().may_be_old(now, entrance.came)
        };
        if may_claim && self.entrance.as_deref().is_some_and(is_unseen) {
            self.wait_for_node(&negotiated.client_id)?;
            self.stage = Stage::Following(negotiated, Box::new(Earlier::Presence));
            return Ok(());
        }
        let claimant = if may_claim { self.claimant() } else { Claimant::default() };
        let is_gone = claimant.has_left.is_some() && !claimant.has_said_more;
        if is_gone && self.shared.broker.claims().has_peers_to_ask() {
            debug!(client = %negotiated.client_id, "client disconnected before its session was claimed");
            return Err(End::Network);
        }
        let mut claim = self.shared.broker.claims().claim_for(&negotiated, claimant);
        if claim.is_none() {
            let wire = self.prepare(now, &negotiated)?;
            match self.shared.broker.connector().connect_behind(now, &negotiated, &wire, heard, burst) {
                Ok(attached) => {
                    self.on_attached(now, &negotiated, attached);
                    return Ok(());
                }
                // Another connection of the client won the race.
                Err(NotYet::Unheard | NotYet::Unasked) => {
                    return self.on_granted(now, negotiated, heard, burst);
                }
                Err(NotYet::NotTheirs) => {
                    return Err(self.refuse_connect(ReasonCode::NotAuthorized, "other_user"));
                }
                Err(NotYet::Stopping) => return Err(self.refuse_connect(ReasonCode::ServerUnavailable, "")),
                Err(NotYet::NoLease) => {
                    return self.hold_connect(negotiated, self.shared.broker.isolation_cause());
                }
                Err(NotYet::OnItsWay) => claim = self.shared.broker.claims().claim_for(&negotiated, claimant),
            }
        }
        let Some(claim) = claim else { return self.attach(now, negotiated, None, burst) };
        self.wait_for_node(&negotiated.client_id)?;
        self.stage = Stage::Claiming(negotiated, Box::new(claim));
        Ok(())
    }

    /// Whether the client has sent more than its CONNECT.
    fn has_said_more(&self) -> bool {
        self.has_more || !self.tail.is_empty() || self.connection.has_bytes()
    }

    /// Describes the client's activity since its CONNECT. A client that closed its side without sending more
    /// is gone. Otherwise its packets are processed [MQTT5-3.1.4]. After a pause of the process, however,
    /// queued CONNECTs may be from clients that are connected to another node by now, and these must not take
    /// the session from there.
    fn claimant(&self) -> Claimant {
        let has_said_more = self.has_said_more();
        let gone = self.entrance.as_ref().filter(|entrance| entrance.has_end == Some(true));
        Claimant { has_said_more, has_left: gone.map(|entrance| entrance.came) }
    }

    /// Waits for the client's session, at most until the connect timeout.
    pub(super) async fn await_session(&mut self) -> Result<(), End> {
        let Stage::Claiming(mut negotiated, mut claim) = std::mem::replace(&mut self.stage, Stage::Refused)
        else {
            return Ok(());
        };
        let began = clock::now();
        let mut has_left = false;
        let located = loop {
            tokio::select! {
                located = claim.located() => break located,
                () = self.connection.overdue() => return Err(self.on_session_overdue()),
                () = self.connection.hung_up(), if !has_left => {
                    has_left = true;
                    let claimant = Claimant { has_left: Some(clock::now()), ..self.claimant() };
                    if !claimant.has_said_more {
                        return Err(End::Network);
                    }
                    claim.note(claimant);
                }
            }
        };
        let waited = clock::now().saturating_duration_since(began);
        self.shared.metrics.takeover_seconds.observe(waited.as_secs_f64());
        if let Located::Refused(refusal) = located {
            return self.on_session_refused(negotiated, refusal, has_left);
        }
        // The session that has arrived may have subscriptions on which a source decides.
        if self.shared.broker.grants().must_ask_first(&negotiated) {
            let asked = self.login_wait().ask_sources(*negotiated, None).await;
            *negotiated = self.or_refuse(asked).await?;
        }
        self.in_burst(|this, now, burst| {
            let is_patient = !has_left && !this.claimant().has_said_more;
            this.attach(now, negotiated, (!is_patient).then_some(&claim), burst)?;
            // Later claims for the session find the client connected.
            drop(claim);
            this.on_backlog(now, burst)
        })
    }

    fn on_session_refused(
        &mut self,
        negotiated: Box<Negotiated>,
        refusal: SessionRefusal,
        has_left: bool,
    ) -> Result<(), End> {
        let taken_over = ReasonCode::SessionTakenOver.name();
        Err(match refusal {
            SessionRefusal::OtherUser => self.refuse_connect(ReasonCode::NotAuthorized, "other_user"),
            SessionRefusal::Unavailable(cause) if !has_left => return self.hold_connect(negotiated, cause),
            SessionRefusal::Unavailable(cause) => self.refuse_connect(ReasonCode::ServerUnavailable, cause),
            SessionRefusal::Superseded if negotiated.clean_start => {
                self.shared.count_refused(taken_over);
                // The socket is empty, so packets of a few bytes fit or the connection is broken.
                self.shared.metrics.packets_sent.inc();
                _ = self.connection.try_write(&negotiated.turn_away());
                End::Ours
            }
            // The winner may be a connection that the client has given up. A CONNACK without Session Present would make
            // the client discard its own state.
            SessionRefusal::Superseded => self.refuse_connect(ReasonCode::ServerUnavailable, taken_over),
        })
    }

    /// Attaches the client to its session. Uses the epoch of `claim` when another node may have admitted a
    /// later connection.
    fn attach(
        &mut self,
        now: Instant,
        negotiated: Box<Negotiated>,
        claim: Option<&Claim>,
        burst: &mut Burst,
    ) -> Result<(), End> {
        let wire = self.prepare(now, &negotiated)?;
        let broker = &self.shared.broker;
        let attached = match claim {
            Some(claim) => broker.connector().connect_under(now, &negotiated, &wire, claim, burst),
            None => broker.connector().connect(now, &negotiated, &wire, burst),
        };
        match attached {
            Ok(attached) => self.on_attached(now, &negotiated, attached),
            Err(ReasonCode::ServerUnavailable) if claim.is_none() => {
                return self.hold_connect(negotiated, "");
            }
            Err(reason) => return Err(self.refuse_connect(reason, "")),
        }
        Ok(())
    }

    /// Prepares the connection for attaching. Refuses the client if the CONNACK exceeds its Maximum Packet
    /// Size [MQTT5-3.1.2-24].
    fn prepare(&mut self, now: Instant, negotiated: &Negotiated) -> Result<Arc<dyn Wire>, End> {
        if !negotiated.connack_fits() {
            return Err(self.refuse_connect(ReasonCode::PacketTooLarge, ""));
        }
        // The listener may have been removed since the handshake began, and its logins with it.
        self.listener_limits()?;
        if let Some(entrance) = &mut self.entrance {
            // From here on the connection cannot be evicted from its handshake slot.
            entrance.handshake.wait().map_err(|PutOut| End::Network)?;
            self.connection.set_admitted(entrance.address, now, negotiated);
        }
        Ok(Arc::clone(&self.connection) as Arc<dyn Wire>)
    }

    fn on_attached(&mut self, now: Instant, negotiated: &Negotiated, attached: Attached) {
        let silence_max = negotiated.silence_max().map_or(0, |time| time.as_millis() as u32);
        self.connection.on_heard(self.shared.ms(now));
        self.connection.set_silence_max(silence_max);
        if silence_max == 0 {
            self.connection.probe();
        }
        self.shared.watch(&self.connection);
        let (client, user) = (negotiated.client_id.as_str(), negotiated.user.as_deref());
        self.throttle =
            self.shared.rate_limits.lock().throttle(now, &self.settings, client, user).map(Box::new);
        let address = self.connection.arrival().map(|arrival| display(arrival.address));
        let (version, listener) = (negotiated.version, self.settings.listener.as_deref());
        let security = self.entrance.as_ref().and_then(|entrance| entrance.security.as_deref());
        let tls = security.and_then(|it| it.tls_version.as_deref());
        let cn = security.and_then(|it| it.common_name.as_deref());
        let authority = security.and_then(|it| it.authority.as_deref());
        if self.shared.metrics.incidents.tells_connections() {
            info!(client, user, address, %version, listener, tls, cn, authority, "client connected");
        } else {
            debug!(client, user, address, %version, listener, tls, cn, authority, "client connected");
        }
        self.shared
            .grants
            .on_attached(&attached, self.entrance.as_ref().map_or(now, |entrance| entrance.came));
        self.stage = Stage::Attached(attached);
        // The client's next connection may go on.
        self.entrance = None;
    }
}

/// Goes to the back of this thread's queue. Unlike `yield_now`, does not make the runtime poll the network.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

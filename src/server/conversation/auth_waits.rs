//! The waits of a connection for its password check and for `[[auth.source]]`: for the login, for the permissions that
//! the CONNECT needs, and for the answers about one packet. Only this client waits, and its packets keep their order.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use flockmq_broker::external::{ClientGrant, Login, LoginOutcome, SourceFailure};
use flockmq_broker::{Attached, Broker, PasswordCheck};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::debug;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::Source;

use super::Entrance;
use crate::Shared;
use crate::connection::{Connection, Input, Wants};
use crate::grants::{ask_all, log_in, renew};

/// A connection whose CONNECT waits for a decision.
pub(super) struct LoginWait<'a> {
    pub(super) shared: &'a Shared,
    pub(super) connection: &'a Connection,
    pub(super) entrance: Option<&'a mut Entrance>,
    /// Whether packets behind the CONNECT have been read.
    pub(super) has_read_more: bool,
    /// `mqtt.max_connect_hold`.
    pub(super) hold_max: Duration,
}

/// The reason for which a wait does not let the client in.
pub(super) enum NoLogin {
    /// The client has left.
    Gone,
    /// The password check has outlasted the connect timeout.
    CheckTimeout,
    /// A source has outlasted the connect timeout.
    SourceTimeout,
    WrongPassword,
    /// The sources refuse the credentials: the code of the CONNACK, and the cause for the log.
    Denied(ReasonCode, String),
    Failed(SourceFailure),
    /// The node refuses the client: the code of the CONNACK, and a reason for the log if the code is not enough.
    Refused(ReasonCode, &'static str),
}

impl From<ReasonCode> for NoLogin {
    fn from(reason: ReasonCode) -> Self {
        Self::Refused(reason, "")
    }
}

impl LoginWait<'_> {
    /// Checks the password of a local user.
    pub(super) async fn check_password(
        &mut self,
        negotiated: Negotiated,
        check: PasswordCheck,
    ) -> Result<Negotiated, NoLogin> {
        let from = Source::of(negotiated.address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));
        let name = check.user().clone();
        let checking = self.shared.password_checks.run(from, name.as_str(), move || check.run());
        let user = self.wait(checking, NoLogin::CheckTimeout).await??.ok_or(NoLogin::WrongPassword)?;
        Ok(self.shared.broker.gatekeeper().on_password_checked(negotiated, Some(user))?)
    }

    /// Asks the sources about the login, if there is one, and for the rules and answers that the CONNECT needs. Judges
    /// the Will by them.
    pub(super) async fn ask_sources(
        &mut self,
        mut negotiated: Negotiated,
        login: Option<Box<Login>>,
    ) -> Result<Negotiated, NoLogin> {
        let broker = &*self.shared.broker;
        if let Some(login) = login {
            negotiated = self.log_in(negotiated, self.with_certificate(*login)).await?;
        } else if let Some((login, empty)) = broker.grants().missing(&negotiated) {
            let login = self.with_certificate(login);
            let grant = self.wait_for_source(|| renew(broker, &login, &empty)).await?;
            let grant = grant.ok_or(NoLogin::Refused(ReasonCode::NotAuthorized, "source_refused"))?;
            negotiated.grant = Some(Arc::new(ClientGrant::new(login, grant)));
        }
        if let Some(grant) = broker.grants().of_connecting(&negotiated) {
            let questions = broker.grants().questions_at_connect(&negotiated);
            self.wait_for_source(|| ask_all(broker, &grant, questions.clone(), None)).await?;
        }
        let judged = broker.gatekeeper().authorize_will(&mut negotiated);
        judged.map(|()| negotiated).map_err(|reason| NoLogin::Refused(reason, "will_not_allowed"))
    }

    async fn log_in(&mut self, negotiated: Negotiated, login: Login) -> Result<Negotiated, NoLogin> {
        let Shared { broker, password_checks, .. } = self.shared;
        let cause = match self.wait_for_source(|| log_in(broker, password_checks, &login)).await? {
            LoginOutcome::Allow(grant) => {
                let names = self.entrance.as_mut().and_then(|entrance| entrance.names.as_mut());
                if let Some((names, user)) = names.zip(grant.user.as_ref()) {
                    names.1 = Some(user.to_string());
                }
                return Ok(broker.gatekeeper().on_source_allowed(negotiated, login, grant)?);
            }
            LoginOutcome::Deny { source, cause } => format!("source {source}: {cause}"),
            LoginOutcome::Ignore => "no auth source knows it".to_owned(),
        };
        let is_anonymous = login.user_name.is_none() && login.password.is_none();
        let reason = if is_anonymous { ReasonCode::NotAuthorized } else { ReasonCode::BadUserNameOrPassword };
        Err(NoLogin::Denied(reason, cause))
    }

    fn with_certificate(&self, login: Login) -> Login {
        let Some(security) = self.entrance.as_ref().and_then(|entrance| entrance.security.as_deref()) else {
            return login;
        };
        let text = |name: &Option<String>| name.as_deref().map(Box::from);
        Login {
            cert_common_name: text(&security.common_name),
            cert_subject: text(&security.subject),
            ..login
        }
    }

    /// Makes a request, and repeats it after a failure for as long as the CONNECT may be held.
    async fn wait_for_source<T, R>(&mut self, request: impl Fn() -> R) -> Result<T, NoLogin>
    where
        R: Future<Output = Result<T, SourceFailure>>,
    {
        let mut timeout = NoLogin::SourceTimeout;
        loop {
            let failure = match self.wait(request(), timeout).await? {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };
            let until = self.entrance.as_mut().and_then(|it| it.hold_until(self.shared, self.hold_max));
            let Some(until) = until else { return Err(NoLogin::Failed(failure)) };
            self.wait(tokio::time::sleep_until(until.into()), NoLogin::Failed(failure.clone())).await?;
            self.shared.broker.gatekeeper().check_not_stopping()?;
            timeout = NoLogin::Failed(failure);
        }
    }

    /// Waits for a step of the login, and fails with `timeout` at the connect timeout.
    async fn wait<T>(&mut self, step: impl Future<Output = T>, timeout: NoLogin) -> Result<T, NoLogin> {
        tokio::pin!(step);
        let mut has_left = false;
        loop {
            tokio::select! {
                outcome = &mut step => return Ok(outcome),
                () = self.connection.overdue() => return Err(timeout),
                () = self.connection.hung_up(), if !has_left => {
                    // Packets sent behind the CONNECT are processed even if the client has closed its side
                    // [MQTT5-3.1.4].
                    has_left = true;
                    if !self.has_read_more && !self.connection.has_bytes() {
                        let names = self.entrance.as_ref().and_then(|entrance| entrance.names.as_deref());
                        let user = names.and_then(|(_, user)| user.as_deref());
                        debug!(user, "client disconnected before its password was checked");
                        return Err(NoLogin::Gone);
                    }
                }
            }
        }
    }
}

/// Asks the questions of a client's next packet, if it has any. Messages to the client flow meanwhile.
pub(super) async fn ask_about_packet(broker: &Broker, connection: &Connection, attached: &Attached) {
    let Some(grant) = broker.grants().of(attached) else { return };
    let Some(questions) = grant.take_questions() else { return };
    let (client, generation) = (&attached.client, attached.generation);
    let mut asking = std::pin::pin!(ask_all(broker, &grant, questions, None));
    // The client is not read, so its silence says nothing.
    connection.set_unread(true);
    let asked = loop {
        let turn = broker.on_turn(clock::now(), client, generation);
        client.settle(generation);
        let Some(wants) = Wants::of(client.duty(generation), turn) else { return };
        let input = tokio::select! {
            asked = &mut asking => break asked,
            input = connection.next(Wants { bytes: false, ..wants }) => input,
        };
        match input {
            Input::Writable => broker.on_writable(clock::now(), client, generation),
            Input::Idle => tokio::task::yield_now().await,
            Input::Woken | Input::Readable => {}
        }
    };
    if let Err(failure) = asked {
        debug!(client = %client.id(), %failure, "an authorization request got no response");
    }
    // This wait may have taken the wake-up that came with a timeout.
    if connection.is_overdue() {
        connection.set_overdue();
    }
}

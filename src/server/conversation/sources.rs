//! The waits of a connection for `[[auth.source]]`: for its login, for the permissions that its CONNECT needs, and for
//! the answers about one packet. Only this client waits, and its packets keep their order.

use std::sync::Arc;

use flockmq_broker::external::{ClientGrant, Login, LoginOutcome, SourceFailure};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::debug;
use flockmq_runtime::net::clock;

use super::{Conversation, End, Stage};
use crate::connection::{Input, Wants};
use crate::grants::{ask_all, log_in, renew};

/// The reason in logs for a refusal that a failing source has caused.
const UNAVAILABLE: &str = "auth_unavailable";

impl Conversation {
    /// Runs [`Stage::Asking`], then handles the buffered packets.
    pub(super) async fn ask_sources(&mut self) -> Result<(), End> {
        let Stage::Asking(mut negotiated, login) = std::mem::replace(&mut self.stage, Stage::Refused) else {
            return Ok(());
        };
        if let Some(login) = login {
            *negotiated = self.log_in(*negotiated, self.with_certificate(*login)).await?;
        }
        self.fetch_permissions(&mut negotiated).await?;
        self.in_burst(|this, now, burst| {
            this.on_granted(now, negotiated, None, burst)?;
            this.on_backlog(now, burst)
        })
    }

    async fn log_in(&mut self, negotiated: Negotiated, login: Login) -> Result<Negotiated, End> {
        let shared = Arc::clone(&self.shared);
        let detail = match self.await_source(log_in(&shared.broker, &shared.password_checks, &login)).await? {
            LoginOutcome::Allow(grant) => {
                let names = self.entrance.as_mut().and_then(|entrance| entrance.names.as_mut());
                if let Some((names, user)) = names.zip(grant.user.as_ref()) {
                    names.1 = Some(user.to_string());
                }
                let admitted = shared.broker.gatekeeper().on_source_allowed(negotiated, login, grant);
                return admitted.map_err(|reason| self.refuse_connect(reason, ""));
            }
            LoginOutcome::Deny { source, cause } => format!("source {source}: {cause}"),
            LoginOutcome::Ignore => "no source knows it".to_owned(),
        };
        self.delay_refusal().await;
        let is_anonymous = login.user_name.is_none() && login.password.is_none();
        let reason = if is_anonymous { ReasonCode::NotAuthorized } else { ReasonCode::BadUserNameOrPassword };
        Err(self.refuse_connect_with(reason, "source_refused", &detail))
    }

    /// Whether a source has to answer before the client gets its session.
    pub(super) fn lacks_permissions(&self, negotiated: &Negotiated) -> bool {
        let grants = self.shared.broker.grants();
        grants.are_used()
            && (grants.missing(negotiated).is_some() || !grants.questions_at_connect(negotiated).is_empty())
    }

    /// Gets the rules and the answers that the CONNECT needs, and judges its Will by them.
    pub(super) async fn fetch_permissions(&mut self, negotiated: &mut Negotiated) -> Result<(), End> {
        let broker = Arc::clone(&self.shared.broker);
        if let Some((login, empty)) = broker.grants().missing(negotiated) {
            let login = self.with_certificate(login);
            let grant = self.await_source(renew(&broker, &login, &empty)).await?;
            let grant =
                grant.ok_or_else(|| self.refuse_connect(ReasonCode::NotAuthorized, "source_refused"))?;
            negotiated.grant = Some(Arc::new(ClientGrant::new(login, grant)));
        }
        if let Some(grant) = broker.grants().of_connecting(negotiated) {
            let questions = broker.grants().questions_at_connect(negotiated);
            self.await_source(ask_all(&broker, &grant, questions, None)).await?;
        }
        let judged = broker.gatekeeper().authorize_will(negotiated);
        judged.map_err(|reason| self.refuse_connect(reason, "will_not_allowed"))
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

    /// Waits for a request before the CONNACK, and refuses the client if it fails.
    async fn await_source<T>(
        &mut self,
        request: impl Future<Output = Result<T, SourceFailure>>,
    ) -> Result<T, End> {
        let Some(outcome) = self.await_login(request).await? else {
            return Err(
                self.refuse_connect(ReasonCode::ServerUnavailable, self.timeout_cause("login_timeout"))
            );
        };
        outcome.map_err(|failure| match failure {
            SourceFailure::Busy => self.refuse_connect_with(ReasonCode::ServerBusy, "", &failure),
            SourceFailure::Failed { .. } => {
                self.refuse_connect_with(ReasonCode::ServerUnavailable, UNAVAILABLE, &failure)
            }
        })
    }

    /// Whether the next packet may be waiting for a source.
    pub(super) fn may_have_questions(&self) -> bool {
        self.has_backlog && self.shared.broker.grants().may_ask()
    }

    /// Asks the questions of the next packet, if it has any. Messages to the client flow meanwhile.
    pub(super) async fn ask_about_packet(&mut self) {
        let (broker, Some(attached)) = (Arc::clone(&self.shared.broker), self.attached().cloned()) else {
            return;
        };
        let Some(grant) = broker.grants().of(&attached) else { return };
        let Some(questions) = grant.take_questions() else { return };
        let (client, generation) = (&attached.client, attached.generation);
        let mut asking = std::pin::pin!(ask_all(&broker, &grant, questions, None));
        // The client is not read, so its silence says nothing.
        self.connection.set_unread(true);
        loop {
            let turn = broker.on_turn(clock::now(), client, generation);
            client.settle(generation);
            let Some(wants) = Wants::of(client.duty(generation), turn) else { return };
            let input = tokio::select! {
                asked = &mut asking => {
                    _ = asked.inspect_err(|failure| debug!(client = %client.id(), %failure, "a question has no answer"));
                    break;
                }
                input = self.connection.next(Wants { bytes: false, ..wants }) => input,
            };
            match input {
                Input::Writable => self.on_writable(false),
                Input::Idle => tokio::task::yield_now().await,
                Input::Woken | Input::Readable => {}
            }
        }
        // This wait may have taken the wake-up that came with a timeout.
        if self.connection.is_overdue() {
            self.connection.set_overdue();
        }
    }
}

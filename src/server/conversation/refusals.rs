//! Refusals: the reply to the client, and the log line for operators.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use flockmq_broker::Wire as _;
use flockmq_broker::external::SourceFailure;
use flockmq_mqtt::codec::{
    self, ConnAck, ConnAckProperties, Connect, DecodeError, ProtocolVersion, ReasonCode, UserProperties,
};
use flockmq_runtime::incidents::{Kind, Who};
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::Newcomer;

use super::auth_waits::NoLogin;
use super::{Conversation, End, Stage};
use crate::Shared;
use crate::transport::{Violation, protocol_of};

/// The User Property that tells a client after how many milliseconds to retry.
const RETRY_AFTER_MS: &str = "retry-after-ms";

impl Conversation {
    /// Closes the connection after an invalid packet, sending the reason if the MQTT version allows it
    /// [MQTT5-4.13.1-1].
    pub(super) fn on_malformed(&mut self, frame: &[u8], error: &DecodeError) -> End {
        let reason = error.reason_code();
        match &self.stage {
            Stage::Attached(it) => {
                self.shared.broker.clients().refuse_because(&it.client, it.generation, reason, error);
                End::Ours
            }
            // Reply in the CONNECT's version; enhanced authentication implies MQTT 5.
            Stage::Proving(_) => self.refuse_connect(reason, ""),
            Stage::New | Stage::Waiting(..) | Stage::TurnedAway(_) | Stage::Refused => {
                let answer_in = match error {
                    DecodeError::UnsupportedProtocolVersion { answer_in, .. } => Some(*answer_in),
                    // Only MQTT 5 has a code for a malformed CONNECT; the others are just closed.
                    _ => codec::connect_version(frame).filter(|version| *version == ProtocolVersion::V5),
                };
                let Some(version) = answer_in else {
                    self.shared.count_refused(reason.name());
                    match protocol_of(frame) {
                        Some(protocol) => self.tell_refused(protocol, &""),
                        None => self.tell_refused(reason.name(), error),
                    }
                    return End::Ours;
                };
                self.version = version;
                self.refuse_connect(reason, "")
            }
        }
    }

    /// Ends the connection after a failed read, and reports a client that broke its transport's protocol.
    pub(super) fn on_transport_error(&self, error: &io::Error) -> End {
        let Some(violation) = Violation::of(error) else { return End::Network };
        match self.attached() {
            Some(it) => {
                self.shared.broker.clients().refuse_because(
                    &it.client,
                    it.generation,
                    ReasonCode::ProtocolError,
                    violation,
                );
            }
            None => {
                self.shared.count_refused(violation.reason);
                self.tell_refused(violation.reason, &violation.detail);
            }
        }
        End::Ours
    }

    /// Refuses the client if the wait for its login has failed.
    pub(super) async fn or_refuse<T>(&mut self, outcome: Result<T, NoLogin>) -> Result<T, End> {
        if matches!(outcome, Err(NoLogin::WrongPassword | NoLogin::Denied(..))) {
            self.delay_refusal().await;
        }
        outcome.map_err(|no_login| match no_login {
            NoLogin::Gone => End::Network,
            NoLogin::CheckTimeout => self.on_timeout("login_timeout"),
            NoLogin::SourceTimeout => {
                self.refuse_connect(ReasonCode::ServerUnavailable, self.timeout_cause("login_timeout"))
            }
            NoLogin::WrongPassword => self.refuse_connect(ReasonCode::BadUserNameOrPassword, ""),
            NoLogin::Denied(reason, cause) => self.refuse_connect_with(reason, "source_refused", &cause),
            NoLogin::Failed(busy @ SourceFailure::Busy) => {
                self.refuse_connect_with(ReasonCode::ServerBusy, "", &busy)
            }
            NoLogin::Failed(failure) => {
                self.refuse_connect_with(ReasonCode::ServerUnavailable, "auth_unavailable", &failure)
            }
            NoLogin::Refused(reason, because) => self.refuse_connect(reason, because),
        })
    }

    /// Waits before a wrong password is refused, longer with each failure of the address. The connection holds nobody up meanwhile:
    /// other connections of its Client Identifier pass it, and a newcomer may take its handshake slot.
    async fn delay_refusal(&mut self) {
        let Some(entrance) = &mut self.entrance else { return };
        let (now, newcomer) = (clock::now(), Newcomer::from(entrance.address.ip()));
        let pause = self.shared.password_checks.on_failure(now, newcomer.source);
        if pause.is_zero() {
            return;
        }
        entrance.place = None;
        entrance.handshake.await_again(now, newcomer, Arc::downgrade(&self.connection));
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = self.connection.hung_up() => {}
            () = self.connection.overdue_or_put_out() => {}
        }
    }

    /// Closes at the connect timeout. `cause` names the step that has taken too long.
    pub(super) fn on_timeout(&self, cause: &'static str) -> End {
        self.shared.count_refused("connect_timeout");
        self.tell_refused(self.timeout_cause(cause), &"");
        End::Ours
    }

    /// Refuses a client whose session has not come within the connect timeout, so that it tries again.
    pub(super) fn on_session_overdue(&self) -> End {
        self.refuse_connect(ReasonCode::ServerUnavailable, self.timeout_cause("session_timeout"))
    }

    /// Returns `cause`, unless the node has ended the handshake early because it stops.
    fn timeout_cause(&self, cause: &'static str) -> &'static str {
        if self.shared.tasks.stopping().is_cancelled() {
            ReasonCode::ServerShuttingDown.name()
        } else {
            cause
        }
    }

    /// Refuses a CONNECT that breaks a restriction. Returns it with the user name that its certificate proves, if any.
    pub(super) fn screen<'a>(
        &mut self,
        connect: &Connect<'a>,
        certified: Option<&'a str>,
    ) -> Result<Connect<'a>, End> {
        let user_name = certified.or(connect.user_name);
        let connect = Connect { user_name, ..connect.clone() };
        // Operators look for a refusal under the name that the session would have.
        if let Some(names) = self.entrance.as_mut().and_then(|entrance| entrance.names.as_mut())
            && let Some(id) = self.settings.replaced_client_id(&connect)
        {
            id.as_str().clone_into(&mut names.0);
        }
        self.settings.screen(&connect).map_err(|broken| self.refuse_connect(broken.reason, broken.cause))?;
        Ok(connect)
    }

    /// Closes without an answer.
    pub(super) fn refuse_silently(&self, reason: &'static str) {
        self.shared.count_refused(reason);
        self.tell_refused(reason, &"");
    }

    /// Reports the refused client and the reason as an incident.
    pub(super) fn tell_refused(&self, reason: &'static str, detail: &dyn fmt::Display) {
        let Some(entrance) = &self.entrance else { return };
        self.connection.tap().on_reason(|| format!("refused: {reason} {detail}").trim_end().to_owned());
        let names = entrance.names.as_deref();
        let (client, user) = names.map_or(("", None), |(client, user)| (client.as_str(), user.as_deref()));
        let who = Who { client, user, address: Some(entrance.address) };
        self.shared.metrics.incidents.tell(Kind::Refused, who, reason, detail);
        self.shared.metrics.incidents.journal.on_refused(clock::now(), client, who.address, reason);
    }

    /// Refuses the CONNECT. `because`, if not empty, is a more specific reason for the log than the reason
    /// code.
    pub(super) fn refuse_connect(&self, reason: ReasonCode, because: &'static str) -> End {
        self.refuse_connect_with(reason, because, &"")
    }

    /// Like [`Conversation::refuse_connect`], with a detail for the log.
    fn refuse_connect_with(
        &self,
        reason: ReasonCode,
        because: &'static str,
        detail: &dyn fmt::Display,
    ) -> End {
        self.shared.count_refused(reason.name());
        let names = self.entrance.as_ref().and_then(|entrance| entrance.names.as_deref());
        let because = match (because, reason, names) {
            ("", ReasonCode::NotAuthorized, Some((client, user))) => {
                self.shared.broker.gatekeeper().why_not_authorized(&self.settings, client, user.as_deref())
            }
            // A peer does not say which of the two keeps the session from the client.
            ("other_user", ..) if self.settings.mountpoint.is_some() => "other_user_or_tenant",
            ("", ..) => reason.name(),
            (because, ..) => because,
        };
        self.tell_refused(because, detail);
        if let Some((client, user)) = names {
            let who =
                Who { client, user: user.as_deref(), address: self.entrance.as_ref().map(|it| it.address) };
            self.shared.broker.gatekeeper().report_refusal(who, self.version, reason);
        }
        let is_unanswered = self.settings.closes_when_unavailable && is_transient(reason);
        if is_unanswered || self.version < ProtocolVersion::V5 && !reason.has_return_code() {
            return End::Ours;
        }
        let elsewhere = match reason {
            ReasonCode::UseAnotherServer => self.shared.broker.gatekeeper().another_server(),
            _ => None,
        };
        let away = self.busy().map(|away| away.as_millis().to_string());
        let hint = away.as_deref().map(|away| [(RETRY_AFTER_MS, away)]);
        let properties = ConnAckProperties {
            server_reference: elsewhere.as_deref(),
            user: hint.as_ref().map_or_else(UserProperties::default, |hint| hint[..].into()),
            ..ConnAckProperties::default()
        };
        let size_max = self.entrance.as_ref().map_or(u32::MAX, |entrance| entrance.packet_size_max);
        // Omit the properties if they make the packet too large for the client [MQTT5-3.2.2-20].
        for properties in [properties, ConnAckProperties::default()] {
            let connack = ConnAck { session_present: false, reason, properties };
            let mut bytes = Vec::new();
            let encoded = connack.encode(self.version, &mut bytes);
            if encoded.is_ok() && bytes.len() <= size_max as usize {
                self.shared.metrics.packets_sent.inc();
                // The socket is empty, so a packet of a few bytes fits or the connection is broken.
                _ = self.connection.try_write(&bytes);
                break;
            }
        }
        End::Ours
    }
}

/// Whether a refusal is due to the node's state, so that the same CONNECT can succeed later or on another node.
fn is_transient(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::ServerUnavailable
            | ReasonCode::ServerBusy
            | ReasonCode::UseAnotherServer
            | ReasonCode::QuotaExceeded
    )
}

impl Shared {
    pub(crate) fn count_refused(&self, reason: &'static str) {
        self.metrics.connections_refused.get_or_create(&ReasonLabel { reason }).inc();
    }

    /// Counts and reports the refusal of a client that has not identified itself.
    pub(crate) fn refuse_unknown(&self, address: SocketAddr, reason: &'static str) {
        self.count_refused(reason);
        let who = Who { address: Some(address), ..Who::default() };
        self.metrics.incidents.tell(Kind::Refused, who, reason, &"");
    }
}

//! Connects to one server and logs in.

use std::num::NonZeroU16;

use flockmq_mqtt::codec::{Connect, ConnectProperties, Packet, Qos, ReasonCode, Will, WillProperties};

use super::link::Link;
use super::packets::{Failure, Terms, describe};
use crate::context::BridgeContext;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::server::Server;
use crate::settings::{BridgeSettings, MqttSettings};

/// Logs in, and tries again as an ordinary client if the broker does not know `try_private`.
pub(super) async fn connect(
    context: &BridgeContext,
    own: &MqttSettings,
    server: &Server,
) -> Result<(Link, Terms), ProbeFailure> {
    let settings = &context.settings;
    let password = context.password().await.map_err(|error| ProbeStep::Login.failure(error))?;
    let mut connect =
        Connect { password: password.as_ref().map(|it| it.expose().as_bytes()), ..request(settings, own) };
    let would_echo = settings.outgoing.iter().any(|out| settings.incoming.iter().any(|it| out.feeds(it)));
    loop {
        let mut link = Link::open(context, server, own.version).await?;
        let answer =
            link.ask(Packet::Connect(connect.clone()), |packet| Some(terms_of(own, server, packet))).await;
        let (cause, may_be_ordinary) = match answer {
            Ok(Ok(terms)) => return Ok((link, terms)),
            Ok(Err((ReasonCode::UnsupportedProtocolVersion, _))) if connect.is_bridge => {
                let cause = "the broker refuses this version or try_private, without which `in` would receive the \
                     messages of `out`";
                (cause.to_owned(), !would_echo)
            }
            Ok(Err((_, cause))) => (cause, false),
            // With TLS 1.3, the refusal of a client's certificate arrives after the handshake.
            Err(failure @ Failure::Tls(_)) => return Err(ProbeStep::Tls.failure(failure)),
            // A restarting broker closes too, so the flag is given up only where it has no effect.
            Err(Failure::Closed(cause)) => {
                let transport = if server.is_tls { "a client certificate" } else { "mqtts://" };
                let protocol = if connect.is_bridge { "try_private = false" } else { "a different version" };
                (
                    format!("{cause} without a CONNACK; it may need {transport} or {protocol}"),
                    settings.incoming.is_empty(),
                )
            }
            Err(failure) if !server.is_tls => (format!("{failure}; the port may need mqtts://"), false),
            Err(failure) => (failure.to_string(), false),
        };
        if !(std::mem::take(&mut connect.is_bridge) && may_be_ordinary) {
            return Err(ProbeStep::Login.failure(cause));
        }
    }
}

fn request<'a>(settings: &'a BridgeSettings, own: &'a MqttSettings) -> Connect<'a> {
    let configured = own.will.as_ref().map(|it| (&it.topic, it.payload.as_str(), it.qos, it.retain));
    let will = configured.or(own.state_topic.as_ref().map(|topic| (topic, "0", Qos::AtLeastOnce, true)));
    let expiry_s = u32::try_from(own.session_expiry.as_secs()).unwrap_or(u32::MAX);
    Connect {
        is_bridge: own.try_private && !own.version.has_properties(),
        clean_start: own.clean_start,
        keep_alive: u16::try_from(own.keep_alive.as_secs()).unwrap_or(u16::MAX),
        will: will.map(|(topic, payload, qos, retain)| Will {
            topic,
            payload: payload.as_bytes(),
            qos,
            retain,
            properties: WillProperties::default(),
        }),
        user_name: settings.login.user.as_deref(),
        // No Maximum Packet Size is announced, because the other broker would drop larger messages without a trace here.
        properties: ConnectProperties {
            // A session that the next connection discards need not be kept.
            session_expiry: (!own.clean_start).then_some(expiry_s),
            receive_maximum: NonZeroU16::new(settings.inflight_max),
            ..ConnectProperties::default()
        },
        ..Connect::new(own.version, &own.client_id)
    }
}

fn terms_of(own: &MqttSettings, server: &Server, answer: Packet<'_>) -> Result<Terms, (ReasonCode, String)> {
    match answer {
        Packet::ConnAck(it) if it.reason.is_error() => {
            let reason = describe(it.reason, it.properties.reason_string, it.properties.server_reference);
            Err((it.reason, format!("the broker refused the connection: {reason}")))
        }
        Packet::ConnAck(it) => Ok(Terms::new(own, server.to_string(), &it)),
        _ => Err((ReasonCode::ProtocolError, "the first response is not a CONNACK".to_owned())),
    }
}

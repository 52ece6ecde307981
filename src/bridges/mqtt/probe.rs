//! The steps `login` and `target` of `flockmq bridges test`, which leave the session of a running bridge alone.

use flockmq_mqtt::codec::{
    Packet, PacketId, ProtocolVersion, RetainHandling, Subscribe, SubscribeFilter, SubscribeOptions,
    UserProperties,
};

use super::handshake::connect;
use super::link::Link;
use super::packets::Terms;
use super::requests::{check_available, check_granted};
use crate::context::{BridgeContext, within};
use crate::probe::{ProbeFailure, ProbeStep};
use crate::record::Record;
use crate::rules::InRule;
use crate::server::Server;
use crate::settings::MqttSettings;

/// The part of `client_id` that leaves room for the suffix in the 23 characters of MQTT 3.1.
const PREFIX_CHARS_V31: usize = 14;

pub(super) async fn run(
    context: &BridgeContext,
    own: &MqttSettings,
    server: &Server,
    sample: Option<&Record>,
) -> Result<(), ProbeFailure> {
    let kept = if own.version == ProtocolVersion::V31 { PREFIX_CHARS_V31 } else { usize::MAX };
    let prefix: String = own.client_id.chars().take(kept).collect();
    let client_id = format!("{prefix}-test{:04x}", rand::random::<u16>());
    let mut own = MqttSettings { client_id, will: None, state_topic: None, ..own.clone() };
    let (mut link, mut terms) = connect(context, &own, server).await.map_err(|it| match it.step {
        ProbeStep::Login => it.step.failure(format!("{} (the test connects as {})", it.cause, own.client_id)),
        _ => it,
    })?;
    // A broker that names sessions after users or certificates has handed out the bridge's own, which must not change.
    let is_foreign = terms.is_resumed == Some(true);
    if !is_foreign && !own.clean_start {
        // A clean start removes the session that the first connection has begun.
        link.close().await;
        own.clean_start = true;
        (link, terms) = connect(context, &own, server).await?;
    }
    let rules = if is_foreign { &[] } else { &context.settings.incoming[..] };
    let checked = within(context.settings.timeout, check_targets(&mut link, &terms, rules, sample)).await;
    link.close().await;
    checked.flatten().map_err(|cause| ProbeStep::Target.failure(cause))
}

async fn check_targets(
    link: &mut Link,
    terms: &Terms,
    rules: &[InRule],
    sample: Option<&Record>,
) -> Result<(), String> {
    let packet_id = PacketId::MIN;
    for InRule { mapping, .. } in rules {
        check_available(mapping, terms)?;
        let options =
            SubscribeOptions { retain_handling: RetainHandling::DoNotSend, ..SubscribeOptions::default() };
        // A member of a shared subscription would take messages from the others, so only the filter is tried.
        let filters = vec![SubscribeFilter { filter: mapping.filter(), options }];
        let subscribe =
            Subscribe { packet_id, subscription_id: None, user: UserProperties::default(), filters };
        let answer = link.ask(Packet::Subscribe(subscribe), |packet| match packet {
            Packet::SubAck(it) => Some(it.codes.first().copied()),
            _ => None,
        });
        let code =
            answer.await.map_err(|failure| format!("while subscribing to {}, {failure}", mapping.source))?;
        check_granted(mapping, code)?;
    }
    let encoded =
        sample.map_or(Ok(()), |record| terms.encode(record, record.qos, packet_id, false, &mut Vec::new()));
    encoded.map_err(|rejection| format!("the message would be rejected: {rejection}"))
}

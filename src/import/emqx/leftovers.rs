//! Reports the keys that no part of the import has read.

use std::collections::BTreeSet;

use super::draft::Draft;
use super::tree::{Node, Value};

/// Sections that tune, protect or observe EMQX itself. The keys in them that change what clients may do are read.
const OPERATIONAL: &str = "alarm broker config conn_congestion crl_cache dashboard durable_storage force_gc \
    force_shutdown license log node opentelemetry overload_protection prometheus rpc slow_subs stats sysmon telemetry \
    topic_metrics trace cluster";

/// Roots of EMQX 4 that configurations still have, and that EMQX 5 ignores with a warning.
const OBSOLETE: &str = "acl_file acl_nomatch allow_anonymous auth listener max_clients max_connections module plugin \
    session web zone";

/// Keys of any section that only tune or describe it. None decides who may connect, publish or subscribe, and without
/// them a node keeps at least the messages that EMQX does.
const TUNING: &str = "acceptors await_rel_timeout batch_deliver_limiter batch_deliver_number batch_read_number buffer \
    cacerts client_renegotiation compress compression connect_timeout created_at deflate_opts \
    delivery_rate description dhfile disable_prepared_statements enable_pipelining flow_control gc_after_handshake \
    handshake_timeout health_check_topic hibernate_after honor_cipher_order idle_timeout index_specs \
    jq_function_default_timeout jq_implementation_module keepalive_check_interval last_modified_at log_level \
    max_batch_bytes max_inactive max_inflight max_linger_bytes max_linger_time max_publish_rate \
    max_retries max_size metadata metadata_request_timeout min_metadata_refresh_interval mqtt_piggyback \
    mqueue_default_priority msg_clear_interval msg_clear_limit name partition_count_refresh_interval \
    partition_strategy pool_size pool_type proxy_port_header proxy_protocol_timeout query_mode query_timeout \
    refresh_interval required_acks resource_opts retry_interval reuse_sessions secure_renegotiate \
    shared_subscription_initial_sticky_pick socket_opts storage_type strict_mode supported_subprotocols \
    sync_query_timeout sys_heartbeat_interval sys_msg_interval tags tcp_options user_lookup_fun validate_utf8 \
    kafka_header_value_encode_mode partitions_limit allow_auto_topic_creation node_cache";

/// Keys with the value at which EMQX does what a node does.
const AGREEING: &str = "ignore_loop_deliver=false upgrade_qos=false mqueue_priorities=disabled \
    msg_expiry_interval=0s msg_expiry_interval=0 msg_expiry_interval_override=disabled allow_never_expire=true \
    stop_publish_clear_msg=false type=built_in_database enable=true enable_crl_check=false ignore_sys_message=true \
    client_subscribed=false client_unsubscribed=false disconnect_after_expire=true direct_dispatch=false \
    bridge_mode=false mode=cluster_shareload partial_chain=false timestamp=${.timestamp} timestamp=${timestamp} \
    max_delayed_messages=0 include_mountpoint=false depth=10 max_frame_size=infinity \
    fail_if_no_subprotocol=true clientid_override=disabled peer_cert_as_clientid=disabled";

/// Features that FlockMQ lacks, and that need no other key than `enable`.
const SWITCHES: &str = "file_transfer psk_authentication";

pub(super) fn report(draft: &mut Draft<'_>, root: &Node) {
    let mut operational = BTreeSet::new();
    for (name, node) in root.fields("") {
        if is_among(OPERATIONAL, name) {
            operational.extend((!unread(node).0.is_empty()).then_some(name));
            continue;
        }
        if is_among(OBSOLETE, name) {
            draft.remark(node, "this is an EMQX 4 setting, which EMQX 5 also ignores");
            continue;
        }
        if is_among(SWITCHES, name) && node.flag("enable") == Some(true) {
            draft.missing(node, "FlockMQ does not have this feature");
            continue;
        }
        for node in unread(node).0 {
            let text = match node.value {
                Value::Reference(_) => "this substitution does not refer to a value of the configuration",
                _ => "FlockMQ has no equivalent for this key or this value",
            };
            draft.missing(node, text);
        }
    }
    if !operational.is_empty() {
        let names = Vec::from_iter(operational).join(", ");
        draft.remark(
            root,
            format!("the other keys of these sections concern only EMQX itself, and are omitted: {names}"),
        );
    }
}

/// The values to report, and whether anything within the node was read. A section of which nothing was read stands for
/// all of its keys.
fn unread(node: &Node) -> (Vec<&Node>, bool) {
    let name = node.key.rsplit('.').next().unwrap_or_default();
    let is_off = || node.get("enable").and_then(Node::peek) == Some("false");
    let agrees = |text: &str| matches!(text, "" | "null") || is_among(AGREEING, &format!("{name}={text}"));
    if node.is_read() || is_among(TUNING, name) || is_off() || node.peek().is_some_and(agrees) {
        return (Vec::new(), node.is_read());
    }
    if !matches!(node.value, Value::Object(_) | Value::List(_)) {
        return (vec![node], false);
    }
    let (parts, read): (Vec<_>, Vec<bool>) = node.children().into_iter().map(unread).unzip();
    let (found, is_touched) = (parts.concat(), read.contains(&true));
    (if 1 < found.len() && !is_touched { vec![node] } else { found }, is_touched)
}

fn is_among(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

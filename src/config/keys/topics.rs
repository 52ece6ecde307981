//! The keys of rewrites, automatic subscriptions, rate limits and streams.

use super::Form::Repeated;
use super::Type::{Auto, Boolean, Duration, Integer, Never, Size, Text, Word};
use super::{Key, Keys, Section, U32_MAX, secs};

sections! {
    /// A topic rewriting rule. Repeat the section for more; the first whose `source` and `pattern` both match applies.
    /// `source`, `pattern` and `target` are required.
    REWRITE in "rewrite", form(Repeated).reloadable().managed() {
        /// The operation: "publish" (PUBLISH and Wills), "subscribe" (SUBSCRIBE and UNSUBSCRIBE) or "all".
        action as REWRITE_ACTION: Word(&["publish", "subscribe", "all"]), example(r#""all""#);
        /// A topic filter that selects the topics. A client's filter is matched as text, without its share prefix.
        source as REWRITE_SOURCE: Text, example(r#""y/+/z/#""#);
        /// A regular expression (syntax of the Rust crate regex) for the whole topic: ^ and $ are optional.
        pattern as REWRITE_PATTERN: Text, example(r#""^y/(.+)/z/(?<rest>.+)$""#);
        /// The new topic. $1, ${1} and ${name} are capture groups; ${clientid} and ${username} identify the client. $$
        /// is $, and any other $ is literal. The operation is refused if an inserted name contains +, # or /.
        target as REWRITE_TARGET: Text, example(r#""y/z/${rest}""#);
    }

    /// A subscription that every client gets when it connects. Repeat the section for more.
    AUTO_SUBSCRIBE in "auto_subscribe", form(Repeated).reloadable().managed() {
        /// The topic filter, optionally with $share/name/. It may use ${clientid} and ${username}, and is skipped for a
        /// client whose name is missing or contains +, # or /.
        filter as AUTO_SUBSCRIBE_FILTER: Text, example(r#""to/${clientid}/#""#);
        /// Quality of service: 0, 1 or 2.
        qos as AUTO_SUBSCRIBE_QOS: Integer(0, 2), example("0");
        /// Do not send the client its own messages.
        no_local as AUTO_SUBSCRIBE_NO_LOCAL: Boolean, example("false");
        /// Keep the RETAIN flag on delivered messages.
        retain_as_published as AUTO_SUBSCRIBE_RETAIN_AS_PUBLISHED: Boolean, example("false");
        /// Send retained messages: 0 at every connection, 1 only if the subscription is new, 2 never.
        retain_handling as AUTO_SUBSCRIBE_RETAIN_HANDLING: Integer(0, 2), example("0");
    }

    /// Rate limits for one client or user, instead of those of [mqtt]. Repeat the section for more. The entry for a
    /// client takes precedence over the one for its user. `name` and one of `client_id` and `user` are required.
    RATE_LIMIT in "rate_limit", form(Repeated).reloadable().managed() {
        /// The name by which `flockmq config` addresses the entry.
        name as RATE_LIMIT_NAME: Text, example(r#""noisy""#);
        /// The client ID.
        client_id as RATE_LIMIT_CLIENT_ID: Text, example(r#""sensor-7""#);
        /// The authenticated user. The limits apply to each of its connections separately.
        user as RATE_LIMIT_USER: Text, example(r#""line-3""#);
        /// PUBLISH packets per second; 0 is unlimited. If not set, mqtt.max_message_rate applies.
        max_message_rate as RATE_LIMIT_MAX_MESSAGE_RATE: Integer(0, U32_MAX), example("10");
        /// Bytes per second; 0 is unlimited. If not set, mqtt.max_byte_rate applies.
        max_byte_rate as RATE_LIMIT_MAX_BYTE_RATE: Size(0, 1 << 40), example(r#""64KiB""#);
    }

    /// A stream stores messages, so that subscribers can replay them. Repeat the section for more. See docs/streams.md.
    /// `name` and `source` are required.
    STREAM in "stream", form(Repeated).reloadable().managed() {
        /// Clients read the stream as $stream/NAME. The stored messages belong to the name.
        name as STREAM_NAME: Text, example(r#""climate""#);
        /// A topic filter that selects the messages. It sees each topic with its mountpoint.
        source as STREAM_SOURCE: Text, example(r#""sensors/#""#);
        /// The retention time of a message, or "never" for no limit. A message's own expiry also removes it.
        max_age as STREAM_MAX_AGE: Never(&Duration(secs(1), secs(100 * 31_557_600))), example(r#""24h""#);
        // A stream drops up to 64 KiB at a time, which must be a small part of it.
        /// The size beyond which the oldest messages are dropped; at least "1MiB". Lower limits apply once all nodes
        /// have them.
        max_bytes as STREAM_MAX_BYTES: Auto(&Size(1 << 20, 1 << 50)), example(r#""auto""#);
        /// Give each new ordinary subscription the stored messages that it matches, before the live ones.
        on_subscribe as STREAM_ON_SUBSCRIBE: Boolean, example("false");
    }
}

//! Topic Names, Topic Filters and the indexes that match them: pure text and data structures.
//!
//! A Topic Name is what a message is published to; a Topic Filter is what a subscription asks for, and may
//! hold the wildcards `+` (one level) and `#` (the rest). Values of these types are checked once, at
//! `parse`, so whoever holds one need not check again. Which reason code an error becomes, and who may use
//! which topic, is decided elsewhere.
//!
//! Nothing here recurses over levels: 65,535 slashes cost time in proportion to their number, never stack.

mod arena;
mod automatic;
mod delay;
mod exact;
mod filter;
mod filter_index;
mod filter_ref;
mod mismatch;
mod mounted_id;
#[cfg(test)]
mod naive;
mod name;
#[cfg(test)]
mod oracle;
mod packed_index;
mod rewrite;
mod share;
mod template;
mod texts;
mod topic_index;
mod trie;

pub use arena::Arena;
pub use automatic::{FilterTemplate, FilterTemplateError};
pub use delay::{DELAY_PREFIX, split_delay};
pub use filter::{FilterError, TopicFilter};
pub use filter_index::{FilterIndex, Walk};
pub use filter_ref::{FilterList, FilterRef};
pub use mismatch::Mismatch;
pub use mounted_id::{MOUNTED_ID_PREFIX, unmounted_id};
pub use name::{NameError, TopicName, TopicRef};
pub use packed_index::PackedIndex;
pub use rewrite::{REWRITES_MAX, Rewrite, RewriteAction, RewriteError, RewriteRefusal, Rewrites, Rewriting};
pub use share::{ShareName, SubscriptionFilter, SubscriptionKind};
pub use template::{TemplateError, Unfilled, Whose};
pub use topic_index::{Step, TopicIndex};

/// Longest Topic Name or Topic Filter in UTF-8 bytes [MQTT-4.7.3-3] [MQTT5-4.7.3-3].
pub const TOPIC_BYTES_MAX: usize = 65_535;

/// Most levels of a Topic Filter that holds a wildcard.
///
/// The standard sets no such limit. This one bounds the nodes that one SUBSCRIBE can make the trie
/// allocate and the places that a match must remember, so that matching needs a fixed amount of stack. Topic
/// Names and filters without wildcards are looked up whole and need no limit but their length.
pub const LEVELS_MAX: usize = 128;

/// First level of `text` and what follows its separator; `None` when it was the last level.
#[inline]
fn split_level(text: &str) -> (&str, Option<&str>) {
    // Most levels are so short that a call of `memchr` costs more than the search.
    let end = match text.as_bytes().first_chunk::<8>() {
        Some(start) => {
            start.iter().position(|&byte| byte == b'/').or_else(|| memchr::memchr(b'/', text.as_bytes()))
        }
        None => text.bytes().position(|byte| byte == b'/'),
    };
    match end {
        Some(end) => (&text[..end], Some(&text[end + 1..])),
        None => (text, None),
    }
}

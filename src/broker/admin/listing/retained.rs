//! Retained messages, in the order of their topics.

use std::sync::Arc;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_mqtt::message::{Publication, StoredMessage, Tag};
use flockmq_mqtt::topic::{FilterError, NameError, Step, TopicFilter, TopicName};
use serde::Serialize;
use utoipa::ToSchema;

use super::page::{Listed, Page, Sheet};
use crate::retained::Retained;

/// Maximum topics scanned per acquisition of the store's lock.
const LOOKS_PER_LOCK: usize = 1_000;

const _: () = assert!(1 < LOOKS_PER_LOCK, "the first one was looked at before");

/// Approximate size of a row, excluding its topic.
const ROW_BYTES: usize = 150;

/// Lists and removes retained messages for operators.
pub struct RetainedAdmin {
    pub(super) retained: Arc<Retained>,
}

/// Which retained messages are wanted.
#[derive(Clone, Debug)]
pub struct RetainedQuery {
    filter: TopicFilter,
    /// Maximum payload bytes to include per message; `None` omits the payload.
    pub payload_bytes_max: Option<usize>,
}

/// One retained message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RetainedListing {
    /// The Topic Name.
    pub topic: String,
    /// Its QoS.
    pub qos: u8,
    /// The size of its payload.
    pub payload_bytes: usize,
    /// When it expires; `None`: never.
    pub expires_in_seconds: Option<u32>,
    /// The Client Identifier of the publisher.
    pub publisher: Option<String>,
    /// The payload, if requested and readable.
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = PayloadListing)]
    pub payload: Option<PayloadListing>,
}

/// The beginning of a payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PayloadListing {
    /// As text, when it is UTF-8.
    #[serde(rename = "payload", skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// In base64, when it is not.
    #[serde(rename = "payload_base64", skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// Whether the payload is truncated.
    #[serde(rename = "payload_truncated")]
    #[schema(required = false)]
    pub is_truncated: bool,
}

impl RetainedAdmin {
    pub(crate) fn new(retained: &Arc<Retained>) -> Self {
        Self { retained: Arc::clone(retained) }
    }

    /// Returns one page of this node's retained messages.
    ///
    /// # Errors
    /// The page's cursor is not a valid Topic Name.
    pub fn list_retained(
        &self,
        now: Instant,
        query: &RetainedQuery,
        page: &Page,
    ) -> Result<Listed<RetainedListing>, NameError> {
        let mut from = page.after.as_deref().map(TopicName::parse).transpose()?;
        let mut sheet = Sheet::new(page);
        let mut last = None;
        loop {
            let (found, cut_at) = self.retained_from(&query.filter, from.as_ref());
            sheet.look(LOOKS_PER_LOCK);
            for (topic, message) in found.iter().filter(|(topic, _)| Some(topic) > from.as_ref()) {
                if sheet.is_full() {
                    return Ok(sheet.end(last));
                }
                last = Some(topic.as_str().to_owned());
                if let Some(row) = self.list_message(now, topic, message, query.payload_bytes_max) {
                    let payload = row.payload_bytes.min(query.payload_bytes_max.unwrap_or_default());
                    let bytes = row.topic.len() + payload + ROW_BYTES;
                    sheet.add(row, bytes);
                }
            }
            let Some(at) = cut_at else { return Ok(sheet.end(None)) };
            if sheet.is_full() {
                return Ok(sheet.end(Some(at.as_str().to_owned())));
            }
            from = Some(at);
        }
    }

    /// Returns a batch of matching messages starting at `from`, and the last topic scanned if there may be
    /// more.
    fn retained_from(
        &self,
        filter: &TopicFilter,
        from: Option<&TopicName>,
    ) -> (Vec<(TopicName, StoredMessage)>, Option<TopicName>) {
        let store = self.retained.read();
        let mut looks = LOOKS_PER_LOCK;
        let mut found = Vec::new();
        let mut matches = match from {
            Some(from) => store.messages.matches_from(filter, from),
            None => store.messages.matches(filter),
        };
        loop {
            match matches.step(&mut looks) {
                Step::Match(topic, entry) => found.push((topic.clone(), entry.message.clone())),
                Step::End => return (found, None),
                Step::Cut(name) => {
                    // Include the topic at the cut, since the next batch continues after it.
                    if filter.matches(name.as_ref())
                        && let Some(entry) = store.messages.get(name.as_str())
                    {
                        found.push((name.clone(), entry.message.clone()));
                    }
                    return (found, Some(name.clone()));
                }
            }
        }
    }

    /// Removes a topic's retained message on this node. Returns false if there is none.
    ///
    /// # Errors
    /// The Topic Name is invalid.
    pub fn remove_retained(&self, now: Instant, topic: &str) -> Result<bool, NameError> {
        let topic = TopicName::parse(topic)?;
        let Some(old) = self.retained.get(topic.as_ref()) else { return Ok(false) };
        // Retain an empty payload [MQTT5-3.3.1-6], but do not deliver it. Peers learn of the removal through
        // anti-entropy.
        let removal = Publication {
            topic: topic.as_ref(),
            payload: &[],
            qos: old.qos(),
            retain: true,
            properties: &[],
            expires_at: None,
            publisher: old.publisher(),
            tag: Tag::NONE,
        };
        _ = self.retained.retain(now, &removal);
        Ok(!matches!(old.remaining_expiry(now), Some(Err(_))))
    }

    /// Removes up to `limit` retained messages at and below a topic, on this node. Returns their number, and whether
    /// more are left.
    ///
    /// # Errors
    /// The Topic Name is invalid.
    pub fn remove_branch(&self, now: Instant, topic: &str, limit: usize) -> Result<(u64, bool), NameError> {
        let (mut removed, prefix) = (u64::from(self.remove_retained(now, topic)?), format!("{topic}/"));
        let below: Vec<TopicName> = {
            let store = self.retained.read();
            let topics = store.messages.iter_from(&prefix).map(|(topic, _)| topic);
            topics.take_while(|topic| topic.as_str().starts_with(&prefix)).take(limit).cloned().collect()
        };
        for topic in below.iter().take(limit.saturating_sub(1)) {
            removed += u64::from(self.remove_retained(now, topic.as_str())?);
        }
        Ok((removed, below.len() == limit))
    }

    /// `None` when it has expired.
    pub(super) fn list_message(
        &self,
        now: Instant,
        topic: &TopicName,
        message: &StoredMessage,
        payload_bytes_max: Option<usize>,
    ) -> Option<RetainedListing> {
        let expires_in_seconds = message.remaining_expiry(now).transpose().ok()?;
        let payload = payload_bytes_max.and_then(|max| {
            let message = self.retained.read_now(topic, message)?;
            let payload = message.payload();
            Some(PayloadListing::new(&payload[..payload.len().min(max)], payload.len()))
        });
        Some(RetainedListing {
            topic: topic.as_str().to_owned(),
            qos: message.qos() as u8,
            payload_bytes: message.payload_len(),
            expires_in_seconds,
            publisher: message.publisher().map(str::to_owned),
            payload,
        })
    }

    /// Whether this node holds a full replica of the cluster's retained messages.
    #[must_use]
    pub fn mirrors_retained(&self) -> bool {
        !self.retained.is_fetched()
    }
}

impl RetainedQuery {
    /// Selects the messages that match a Topic Filter, without their payloads.
    ///
    /// # Errors
    /// The Topic Filter is invalid.
    pub fn new(filter: &str) -> Result<Self, FilterError> {
        Ok(Self { filter: TopicFilter::parse(filter)?, payload_bytes_max: None })
    }
}

impl PayloadListing {
    /// Shows the first bytes of a payload that has `len` in all.
    #[must_use]
    pub fn new(shown: &[u8], len: usize) -> Self {
        let is_truncated = shown.len() < len;
        let text = match std::str::from_utf8(shown) {
            Ok(text) => Some(text.to_owned()),
            // Cut within a character.
            Err(error) if is_truncated && error.error_len().is_none() => {
                std::str::from_utf8(&shown[..error.valid_up_to()]).ok().map(str::to_owned)
            }
            Err(_) => None,
        };
        let base64 = text.is_none().then(|| STANDARD.encode(shown));
        Self { text, base64, is_truncated }
    }
}

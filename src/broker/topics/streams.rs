//! The filters `$stream/NAME` and `$stream/NAME/FILTER`, which have a meaning only while a stream is configured.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use flockmq_mqtt::session::{Mountpoint, Subscription};
use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind, TopicFilter};

use crate::clients::Client;
use crate::clients::readers::{ReaderKind, ReaderName};

const PREFIX: &str = "$stream/";
/// Most characters of an unknown name that a SUBACK repeats.
const SHOWN_MAX: usize = 64;

/// The `source` of each configured stream, by its name.
#[derive(Default)]
pub(crate) struct StreamFilters(ArcSwap<BTreeMap<String, TopicFilter>>);

impl StreamFilters {
    pub(crate) fn set(&self, sources: BTreeMap<String, TopicFilter>) {
        self.0.store(Arc::new(sources));
    }

    /// Replaces a filter of a SUBSCRIBE that names a stream with the form that sessions store.
    ///
    /// # Errors
    /// The cause for the SUBACK.
    pub(crate) fn resolve(&self, client: &Client, filter: &mut SubscriptionFilter) -> Result<(), String> {
        let sources = self.0.load();
        if sources.is_empty() {
            return Ok(());
        }
        let Some((stream, topics)) = self.split(client, filter) else { return Ok(()) };
        if !sources.contains_key(stream) {
            return Err(format!(
                "there is no stream {:?}",
                stream.chars().take(SHOWN_MAX).collect::<String>()
            ));
        }
        if filter.kind != SubscriptionKind::Plain {
            return Err("a shared or exclusive subscription cannot read a stream".to_owned());
        }
        let name = ReaderName::new(ReaderKind::Follow, stream, &topics);
        *filter = name.ok_or("expected $stream/NAME or $stream/NAME/FILTER")?.key;
        Ok(())
    }

    /// Replaces a filter of an UNSUBSCRIBE if the client has such a reader, even of a stream that was removed.
    pub(crate) fn resolve_known(&self, client: &Client, filter: &mut SubscriptionFilter) {
        let named = self.split(client, filter).filter(|_| filter.kind == SubscriptionKind::Plain);
        let name = named.and_then(|(stream, topics)| ReaderName::new(ReaderKind::Follow, stream, &topics));
        if let Some(name) = name.filter(|it| client.state.lock().session.has_subscription(&it.key)) {
            *filter = name.key;
        }
    }

    /// The stream that a filter names, whether or not it is configured.
    pub(crate) fn name_in<'a>(&self, client: &Client, filter: &'a SubscriptionFilter) -> Option<&'a str> {
        self.split(client, filter).map(|(stream, _)| stream)
    }

    /// The ordinary subscriptions of a client that name a configured stream, each with the stored form of its filter.
    pub(crate) fn early_readers(&self, client: &Client) -> Vec<(Subscription, SubscriptionFilter)> {
        if self.0.load().is_empty() {
            return Vec::new();
        }
        let resolved = |subscription: Subscription| {
            let mut filter = subscription.filter.clone();
            self.resolve(client, &mut filter).ok()?;
            (filter != subscription.filter).then_some((subscription, filter))
        };
        let named: Vec<Subscription> = client
            .state
            .lock()
            .session
            .subscriptions()
            .filter(|it| it.filter.filter.as_str().contains(PREFIX))
            .collect();
        named.into_iter().filter_map(resolved).collect()
    }

    /// Returns the stream's name and the filter of the wanted topics, to which the client's mountpoint moves.
    fn split<'a>(&self, client: &Client, filter: &'a SubscriptionFilter) -> Option<(&'a str, String)> {
        let text = Some(filter.filter.as_str()).filter(|text| text.contains(PREFIX))?;
        let mountpoint = client.state.lock().session.mountpoint().cloned();
        let mountpoint = mountpoint.as_ref().map_or("", Mountpoint::as_str);
        let (rest, sources) = (text.strip_prefix(mountpoint)?.strip_prefix(PREFIX)?, self.0.load());
        if let Some((stream, topics)) = rest.split_once('/') {
            return Some((stream, [mountpoint, topics].concat()));
        }
        // `#` does not match the topics that begin with `$`.
        let whole = sources.get(rest).map(TopicFilter::as_str).filter(|it| it.starts_with('$'));
        Some((rest, [mountpoint, whole.unwrap_or("#")].concat()))
    }
}

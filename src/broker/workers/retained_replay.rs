//! Queues this node's retained messages for a worker whose remote session is new.

use std::slice;
use std::time::Duration;

use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::topic::{TopicFilter, TopicName};
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{EventKind, SessionClosed};

use super::Workers;
use super::runner::Runner;
use crate::capture::Publisher;
use crate::clients::Burst;

/// The topics that are read under one lock.
const SLICE: usize = 256;
/// The pause while the disk is behind.
const DISK_PAUSE: Duration = Duration::from_millis(10);

/// Queues the messages that the bridge selects, of these topics or of all, for as long as `check_open` passes.
pub(super) async fn run(
    runner: &Runner,
    topics: Option<Vec<String>>,
    check_open: impl Fn() -> Result<(), SessionClosed>,
) -> Result<(), SessionClosed> {
    let opened = runner.bridge.bridge.settings().opened_levels.iter().map(|level| format!("{level}/#"));
    let filters = topics.unwrap_or_else(|| opened.chain(["#".to_owned()]).collect());
    for filter in filters.into_iter().filter_map(|it| TopicFilter::parse(&it).ok()) {
        let mut after = None;
        loop {
            check_open()?;
            if runner.workers.context.store.as_ref().is_some_and(|store| store.is_behind()) {
                tokio::time::sleep(DISK_PAUSE).await;
                continue;
            }
            let topics = topics_after(&runner.workers, &filter, after.as_ref());
            let Some(last) = topics.last() else { break };
            after = Some(last.clone());
            let own = runner.clone();
            // Messages may have to be read from the disk.
            let queued =
                runner.tasks.compute("worker-retained", move || topics.iter().for_each(|it| queue(&own, it)));
            queued.await.ok_or(SessionClosed)?;
        }
    }
    Ok(())
}

fn topics_after(workers: &Workers, filter: &TopicFilter, after: Option<&TopicName>) -> Vec<TopicName> {
    let table = workers.retained.read();
    let matches = match after {
        Some(after) => table.messages.matches_from(filter, after),
        None => table.messages.matches(filter),
    };
    matches.map(|(topic, _)| topic).filter(|topic| Some(*topic) != after).take(SLICE).cloned().collect()
}

fn queue(Runner { workers, bridge, address, .. }: &Runner, topic: &TopicName) {
    let Workers { context, retained, capture, .. } = &**workers;
    let look = || retained.read().messages.get(topic.as_str()).map(|it| (it.version, it.message.clone()));
    let Some((version, stored)) = look() else { return };
    let is_wanted = bridge.may_select(EventKind::MessagePublish, Some(topic.as_str()), stored.publisher())
        && bridge.worker_for(stored.publisher()).address.number == address.number;
    let Some(message) = is_wanted.then(|| retained.read_now(topic, &stored)).flatten() else { return };
    let publication = Publication { retain: true, tag: Tag::NONE, ..message.publication() };
    let (_transaction, mut burst) = (context.transaction(), Burst::default());
    // A newer message is retained before it is queued, so under this lock it cannot be overtaken.
    let table = retained.read();
    if table.messages.get(topic.as_str()).is_some_and(|it| it.version == version) {
        capture.copy_message(
            clock::now(),
            slice::from_ref(bridge),
            &publication,
            Publisher::Absent(None),
            &mut burst,
        );
    }
    drop(table);
    burst.flush(context);
}

//! Discards the retained messages of a data directory that is out of date. They are set aside in one step, so that no
//! peer or client sees a part of them, and are then freed and deleted from the disk in slices.

use std::mem;

use flockmq_mqtt::topic::{TopicIndex, TopicName};
use flockmq_runtime::tasks::drop_in_bulk;

use super::{RetainedEntry, RetainedTable};

/// Topics that one slice deletes.
const SLICE: usize = 1_024;

/// Entries that are set aside.
pub(super) struct Outdated {
    topics: Box<dyn Iterator<Item = TopicName> + Send + Sync>,
    messages: TopicIndex<RetainedEntry>,
}

/// Frees and deletes a slice of the entries. Returns true if there are more.
pub(super) fn delete_slice(store: &mut RetainedTable) -> bool {
    let Some(mut outdated) = store.outdated.pop() else { return false };
    let topics: Vec<TopicName> = outdated.topics.by_ref().take(SLICE).collect();
    for topic in &topics {
        outdated.messages.remove(topic.as_str());
        // This spares a topic that has got a new message meanwhile.
        store.keep_removal(topic);
    }
    store.outdated.extend((topics.len() == SLICE).then_some(outdated));
    !store.outdated.is_empty()
}

/// Empties the table, and puts the newer messages and the node's own back.
pub(super) fn set_aside(store: &mut RetainedTable, unix_ms: u64) -> usize {
    let Some(replica) = &mut store.replica else { return 0 };
    let before = replica.len() + replica.tombstones();
    let (mut staying, topics) = replica.split_off_before(unix_ms);
    let count = before - staying.len();
    let mut messages = mem::replace(&mut store.messages, TopicIndex::new());
    let (expiring, mut dated) = (mem::take(&mut store.expiring), mem::take(&mut store.dated));
    (store.bytes, store.bytes_in_memory, store.own) = (0, 0, 0);
    staying.extend(messages.reserved_names().cloned());
    for topic in staying {
        let Some(RetainedEntry { message, version }) = messages.remove(topic.as_str()) else { continue };
        let date = message.expires_at().and_then(|at| dated.take(&(at, topic.clone())));
        store.put(&topic, message, version, None);
        if let Some(date) = date {
            store.expiring.remove(&date);
            store.dated.insert(date);
        }
    }
    drop_in_bulk(expiring.len() + dated.len(), (expiring, dated));
    store.outdated.push(Outdated { topics: Box::new(topics), messages });
    count
}

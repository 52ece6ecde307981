//! A stream on the node that has its session: the queue, the index of its segments, and the reading of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::{Absent, Page, QueueLog, Session};
use flockmq_runtime::metrics::DropReason;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::cache::SegmentCache;
use super::index::{Index, Indexed, Outline, Seek};
use super::segment::Segment;
use crate::clients::Attached;
use crate::context::Context;

/// The longest wait for the messages that peers are sending.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

/// An entry of the queue, with its place.
pub(super) type Entry = (u64, Result<Arc<Message>, Absent>);

/// The stream during one connection of its worker. The keeper writes it, and any task reads it.
pub(super) struct StreamLog {
    pub(super) context: Context,
    pub(super) attached: Attached,
    /// The segments that the disk and the standbys have.
    pub(super) index: Mutex<Index>,
    /// The newest segments, which a long queue has only on the disk.
    pub(super) recent: Mutex<SegmentCache>,
    /// `None` while the index is incomplete.
    pub(super) outline: watch::Sender<Option<Arc<Outline>>>,
    /// The number of calls of [`StreamLog::settled`], and that of the last one that the keeper has fulfilled.
    pub(super) asked: AtomicU64,
    pub(super) fulfilled: watch::Sender<u64>,
    /// The callers that wait for a purge and its count of messages; `None` once the keeper has ended.
    pub(super) purges: Mutex<Option<Vec<oneshot::Sender<u64>>>>,
}

impl StreamLog {
    pub(super) fn new(context: &Context, attached: Attached) -> Self {
        Self {
            context: context.clone(),
            attached,
            index: Mutex::default(),
            recent: Mutex::default(),
            outline: watch::Sender::new(None),
            asked: AtomicU64::new(0),
            fulfilled: watch::Sender::new(0),
            purges: Mutex::new(Some(Vec::new())),
        }
    }

    /// Changes the queue in one transaction. Returns `None` once the worker's connection has ended.
    pub(super) fn edit<T>(&self, edit: impl FnOnce(&mut QueueLog<'_>) -> T) -> Option<T> {
        let _transaction = self.context.transaction();
        self.attached.client.with_connection(self.attached.generation, |session, out| {
            let result = edit(&mut session.queue_log(out));
            if self.context.store.is_none() {
                drop(session.take_changes());
            }
            result
        })
    }

    /// Looks at the session. Returns `None` once the worker's connection has ended.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Session) -> T) -> Option<T> {
        let state = self.attached.client.state.lock();
        (state.generation == self.attached.generation).then(|| look(&state.session))
    }

    /// Returns the entries of a page in their order, from memory and from the disk.
    pub(super) async fn load(&self, Page { here, on_disk, .. }: Page) -> Option<Vec<Entry>> {
        let mut entries: Vec<Entry> = here.into_iter().map(|(place, it)| (place, Ok(it.message))).collect();
        debug_assert!(on_disk.is_sorted(), "the store would miss some of {on_disk:?}");
        if !on_disk.is_empty() {
            let number = self.attached.client.state.lock().stored()?.1;
            let (tell, told) = oneshot::channel();
            self.context.disk()?.read(number, on_disk, move |copies| _ = tell.send(copies));
            entries
                .extend(told.await.ok()?.into_iter().map(|(place, copy)| (place, copy.map(|it| it.message))));
        }
        Some(entries)
    }

    /// Returns consecutive segments from the sought one on, or none if the run has no such message. `None` means that the
    /// caller should ask again.
    pub(super) async fn segments(&self, seek: Seek, bytes_max: usize) -> Option<Vec<Segment>> {
        let found = self.index.lock().find(seek, bytes_max);
        self.outline.borrow().as_ref()?;
        self.read(&found).await
    }

    /// Returns the first of these segments, and as many more as can be read now.
    pub(super) async fn read(&self, found: &[Indexed]) -> Option<Vec<Segment>> {
        let recent = |it: &Indexed| {
            let segment =
                self.recent.lock().get(Seek { run: it.extent.run, position: it.extent.first, since_us: 0 });
            segment.filter(|segment| segment.extent == it.extent)
        };
        let mut segments: Vec<Option<Segment>> = found.iter().map(recent).collect();
        let mut page = Page::default();
        self.look(|session| {
            for (indexed, _) in found.iter().zip(&segments).filter(|(_, known)| known.is_none()) {
                let one = session.page(indexed.place.saturating_sub(1), 1);
                if one.through == indexed.place {
                    page.here.extend(one.here);
                    page.on_disk.extend(one.on_disk);
                }
            }
        })?;
        // The store reads in the order of places, which after a join or a merge is not that of positions.
        page.on_disk.sort_unstable();
        for (place, entry) in self.load(page).await? {
            let at = found.iter().position(|it| it.place == place)?;
            match entry {
                Ok(message) => segments[at] = Segment::of(&message),
                Err(Absent::Gone) => {}
                Err(Absent::Unreadable) => self.give_up(found[at]),
            }
        }
        let segments: Vec<Segment> = segments.into_iter().map_while(|it| it).collect();
        (found.is_empty() || !segments.is_empty()).then_some(segments)
    }

    /// Drops a segment that the disk has lost, so that readers get past it.
    fn give_up(&self, lost: Indexed) {
        if self.index.lock().remove(lost).is_some() {
            self.context.metrics.dropped(DropReason::Unreadable).inc_by(lost.extent.count());
            self.edit(|queue| queue.acknowledge(&[lost.place]));
        }
    }

    /// Returns the outline as soon as its digest is another than `known`, or after `patience`.
    pub(super) async fn changed(&self, known: Option<u64>, patience: Duration) -> Option<Arc<Outline>> {
        let mut outlines = self.outline.subscribe();
        _ = timeout(patience, outlines.wait_for(|it| it.as_ref().map(|it| it.digest()) != known)).await;
        self.outline.borrow().clone()
    }

    /// Returns an outline with every message that a reachable node has accepted before the call. The caller must apply a
    /// timeout.
    pub(super) async fn settled(&self) -> Option<Arc<Outline>> {
        if let Some(cluster) = &self.context.cluster {
            let (tell, told) = oneshot::channel();
            cluster.takeover().flush_peers(Box::new(move |is_complete| _ = tell.send(is_complete)));
            _ = timeout(FLUSH_WAIT_MAX, told).await;
        }
        let number = self.asked.fetch_add(1, Ordering::SeqCst) + 1;
        self.attached.client.state.lock().wake();
        self.fulfilled.subscribe().wait_for(|it| number <= *it).await.ok()?;
        self.outline.borrow().clone()
    }

    /// Has the keeper remove all messages, and returns their number.
    pub(super) async fn purge(&self) -> Option<u64> {
        _ = timeout(2 * FLUSH_WAIT_MAX, self.settled()).await;
        let (tell, told) = oneshot::channel();
        self.purges.lock().as_mut()?.push(tell);
        self.attached.client.state.lock().wake();
        told.await.ok()
    }
}

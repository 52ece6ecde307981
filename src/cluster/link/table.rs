//! The table of links, by peer and by the index that the route table has for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Link;
use crate::forwarding::peer_queues::PeerQueues;
use crate::frame::ControlFrame;
use crate::node_id::NodeId;
use crate::routing::table::NodeIdx;
use crate::takeover::frame::SessionFrame;

/// Starts the tasks that keep a new link connected.
pub(crate) type Connect = Box<dyn Fn(&Arc<Link>) + Send + Sync>;

/// The links to all peers.
pub(crate) struct Links {
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    /// The links by the route table's node index, for the hot path.
    by_index: ArcSwap<Vec<Option<Arc<Link>>>>,
    queues: Arc<PeerQueues>,
    stop: CancellationToken,
    connect: Connect,
}

impl Links {
    pub(crate) fn new(queues: Arc<PeerQueues>, stop: CancellationToken, connect: Connect) -> Self {
        Self { links: Mutex::default(), by_index: ArcSwap::default(), queues, stop, connect }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.links.lock().values().map(Arc::clone).collect()
    }

    pub(crate) fn remove(&self, peer: NodeId) -> Option<Arc<Link>> {
        // Hold the table's lock, so a new link cannot take the queue before this one has let it go.
        let mut links = self.links.lock();
        links.remove(&peer).inspect(|link| link.queue.with(|queue| queue.set_link(None)))
    }

    pub(crate) fn get(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.links.lock().get(&peer).cloned()
    }

    /// The link to a peer; made when there is none yet.
    pub(crate) fn get_or_create(&self, peer: NodeId) -> Arc<Link> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&peer) {
            return Arc::clone(link);
        }
        let queue = self.queues.get_or_create(peer);
        let link = Arc::new(Link::new(queue, rand::random(), self.stop.child_token()));
        link.queue.with(|queue| queue.set_link(Some(link.numbering())));
        links.insert(peer, Arc::clone(&link));
        (self.connect)(&link);
        link
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.links.lock().contains_key(&peer)
    }

    /// The peers whose links satisfy the predicate.
    pub(crate) fn peers_where(&self, are: impl Fn(&Link) -> bool) -> Vec<NodeId> {
        self.links.lock().iter().filter(|(_, link)| are(link)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn peers_with_sessions(&self) -> Vec<NodeId> {
        self.peers_where(|link| link.session_sender.is_open())
    }

    /// The links by the route table's index of their nodes.
    pub(crate) fn by_index(&self) -> arc_swap::Guard<Arc<Vec<Option<Arc<Link>>>>> {
        self.by_index.load()
    }

    pub(crate) fn place(&self, index: NodeIdx, link: Option<Arc<Link>>) {
        self.by_index.rcu(|links| {
            let mut links = Vec::clone(links);
            if links.len() <= index.index() {
                links.resize(index.index() + 1, None);
            }
            links[index.index()].clone_from(&link);
            links
        });
    }

    pub(crate) fn wake_control(&self) {
        for link in self.by_index.load().iter().flatten() {
            link.wake_control();
        }
    }

    pub(crate) fn send_session_frame(&self, to: NodeId, frame: SessionFrame) {
        if let Some(link) = self.get(to)
            && link.session_sender.send(frame.downgraded(|bit| link.has(bit)))
        {
            link.wake_control();
        }
    }

    /// Sends a frame that must not be lost while the connection lasts. If the queue is full, restarts the
    /// connection, which resends all state.
    pub(crate) fn send_or_reconnect(&self, to: NodeId, frame: impl ControlFrame) {
        let Some(link) = self.get(to) else { return };
        if link.session_sender.send(frame) {
            link.wake_control();
        } else if link.session_sender.is_open() {
            link.restart_connections();
        }
    }

    /// Answers a peer's flush markers, except those that are behind unsent entries.
    pub(crate) fn answer_flush_markers(&self, link: &Link) {
        let (markers, through) = link.queue.with(|queue| queue.take_flush_markers());
        for number in markers {
            let numbering = link.numbering();
            self.send_session_frame(link.peer, SessionFrame::Fenced { number, numbering, through });
        }
    }
}

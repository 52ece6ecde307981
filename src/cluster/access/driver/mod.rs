//! Replicates users, access rules and API keys. Each linked peer gets every entry that is new to this node,
//! regardless of its origin, so entries reach all nodes that are connected directly or indirectly.

mod registry;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub use self::registry::{AccessEdit, AccessRegistry};
use super::frame::{AccessFrame, FEATURE_ACCESS};
use super::peer::{Peer, Sending};
use crate::context::Context;
use crate::feature::{ControlWriter, Feature};
use crate::frame::feature_bits::FEATURE_IMPORTS;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;

/// Replicates the registry to all peers. Does nothing until it has one.
pub struct AccessDriver {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    registry: OnceLock<Arc<AccessRegistry>>,
    /// This node's last change at the moment when it first had the whole table of any peer.
    first_exchange: OnceLock<u64>,
}

/// The trust that an entry deserves, which may have been removed while this node was down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// A peer's entries are in force here, the entry is new, or the node has no peers.
    Current,
    /// The node has just started, and waits for the entries of its peers.
    Starting,
    /// The node has given up waiting without meeting a peer.
    Unconfirmed,
}

/// A peer's state with regard to one change of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The change is in force and stored at the peer.
    Given,
    /// The peer has not confirmed the change yet.
    Awaited,
    /// The peer runs a release without this feature.
    Unsupported,
}

/// The exchange with a link's peer, from its first digests on. Locked before the table.
#[derive(Default)]
struct Exchange(Mutex<Option<Peer>>);

impl AccessDriver {
    pub(crate) fn new(context: &Arc<Context>, membership: &Arc<MembershipDriver>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            registry: OnceLock::new(),
            first_exchange: OnceLock::new(),
        })
    }

    /// Sets the registry to replicate, before the cluster starts.
    pub fn set_registry(&self, registry: &Arc<AccessRegistry>) {
        let context = Arc::downgrade(&self.context);
        let wake = move || {
            let links = context.upgrade().map(|context| context.links.all()).unwrap_or_default();
            links.iter().for_each(|link| link.wake_control());
        };
        // Nobody else sets them, and this runs once.
        _ = registry.wake_links.set(Box::new(wake));
        _ = self.registry.set(Arc::clone(registry));
    }

    /// The state of a peer with regard to this node's change `number`.
    #[must_use]
    pub fn confirmation(&self, peer: NodeId, number: u64) -> Confirmation {
        let Some(link) = self.context.links.get(peer) else { return Confirmation::Awaited };
        if link.is_greeted() && !link.has(FEATURE_ACCESS) {
            return Confirmation::Unsupported;
        }
        let is_given = link.state::<Exchange>().0.lock().as_ref().is_some_and(|it| number <= it.confirmed);
        if is_given { Confirmation::Given } else { Confirmation::Awaited }
    }

    /// Whether a peer enforces imported rules and hashes, which earlier releases only confirm. `None` if this node has
    /// had no handshake with it.
    #[must_use]
    pub fn enforces_imports(&self, peer: NodeId) -> Option<bool> {
        self.context.links.get(peer).filter(|link| link.is_greeted()).map(|link| link.has(FEATURE_IMPORTS))
    }

    /// The freshness of the entry `key`.
    pub(crate) fn freshness(&self, key: &str, seeds_are_known: bool) -> Freshness {
        let Some(registry) = self.registry.get() else { return Freshness::Current };
        let is_join_over = self.context.is_join_over();
        let is_confirmed = match self.first_exchange.get() {
            Some(number) => *number <= registry.applied(),
            // A node without seeds is ready at once, but its former peers need a moment to find it.
            None => {
                seeds_are_known && (is_join_over || self.context.is_grace_over() && self.is_caught_up(false))
            }
        };
        match is_confirmed || registry.is_recent(key) {
            true if is_join_over || self.membership.has_been_ready() => Freshness::Current,
            false if is_join_over => Freshness::Unconfirmed,
            true | false => Freshness::Starting,
        }
    }

    /// Whether the entries of the present peers are in force here. After the grace period, only peers that have
    /// begun to send theirs are waited for.
    pub(crate) fn is_caught_up(&self, grace_is_over: bool) -> bool {
        let Some(registry) = self.registry.get().filter(|_| !self.context.is_join_over()) else {
            return true;
        };
        let present: Vec<NodeId> = self.membership.with_peers(|peers| peers.present().collect());
        present.into_iter().all(|peer| {
            let Some(link) = self.context.links.get(peer) else { return grace_is_over };
            let exchange = link.state::<Exchange>().0.lock();
            match &*exchange {
                _ if link.is_greeted() && !link.has(FEATURE_ACCESS) => true,
                Some(peer) => peer.caught_up_at.is_some_and(|number| number <= registry.applied()),
                None => grace_is_over,
            }
        })
    }
}

impl Feature for AccessDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, from: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        let frame = AccessFrame::decode(kind, body)?;
        let Some(registry) = self.registry.get() else { return Ok(()) };
        let mut exchange = link.state::<Exchange>().0.lock();
        let is_known = exchange.as_ref().is_some_and(|peer| peer.incarnation == from.incarnation);
        if !is_known && matches!(frame, AccessFrame::Digests(_)) {
            *exchange = Some(Peer::new(from.incarnation));
        }
        let Some(peer) = exchange.as_mut().filter(|peer| peer.incarnation == from.incarnation) else {
            return Ok(());
        };
        let mut table = registry.table.lock();
        let before = table.last();
        match frame {
            AccessFrame::Digests(digests) => peer.on_digests(&table, &digests),
            AccessFrame::Entries { entries, complete } => {
                let has_taken_all = registry.merge(&mut table, entries);
                if !has_taken_all {
                    self.context.count_rejected("access_entry");
                }
                peer.on_entries(&table, complete, has_taken_all);
                if let Some(number) = peer.caught_up_at {
                    self.first_exchange.get_or_init(|| number);
                }
            }
            AccessFrame::Confirmed(number) => {
                peer.on_confirmed(&table, number);
                registry.on_confirmed();
            }
        }
        let has_changed = before != table.last();
        drop((table, exchange));
        if has_changed {
            registry.on_progress();
        }
        link.wake_control();
        Ok(())
    }

    fn control_writer<'a>(&'a self, link: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        let registry = self.registry.get().filter(|_| peer.features & FEATURE_ACCESS != 0)?;
        let (incarnation, sending) = (peer.incarnation, Sending::default());
        Some(Box::new(AccessWriter { registry, exchange: link.state(), incarnation, sending }))
    }
}

/// Sends one connection the entries and confirmations that its peer lacks.
struct AccessWriter<'a> {
    registry: &'a AccessRegistry,
    exchange: &'a Exchange,
    /// The incarnation of the peer at the other end.
    incarnation: u64,
    sending: Sending,
}

impl ControlWriter for AccessWriter<'_> {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let frames = {
            let mut exchange = self.exchange.0.lock();
            let peer = exchange.as_mut().filter(|peer| peer.incarnation == self.incarnation);
            self.sending.next(&self.registry.table.lock(), peer, self.registry.settled())
        };
        Ok(frames.iter().try_for_each(|frame| frame.encode(out))?)
    }
}

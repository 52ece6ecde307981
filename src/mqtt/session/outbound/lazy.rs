//! The outbound state of a session, which takes no memory before there is a message for the client.

use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

use super::Outbound;

/// State of a session to which nothing was ever sent.
static UNUSED: LazyLock<Outbound> = LazyLock::new(Outbound::default);

/// An [`Outbound`] that is made when it is first changed. Most clients of a node only publish, or are idle.
#[derive(Debug, Default)]
pub(in crate::session) struct LazyOutbound(Option<Box<Outbound>>);

impl LazyOutbound {
    /// Returns the state if it is allocated; for changes that have no effect on an unused one.
    pub(in crate::session) fn if_used(&mut self) -> Option<&mut Outbound> {
        self.0.as_deref_mut()
    }

    /// Frees the buffers that hold nothing.
    pub(in crate::session) fn shrink(&mut self) {
        let Some(outbound) = self.if_used() else { return };
        if outbound.load() == 0 {
            outbound.inflight.shrink_to_fit();
            outbound.queue.shrink_to_fit();
        }
    }

    /// The state if it was ever changed or is about to be.
    pub(in crate::session) fn if_needed(&mut self, is_changing: bool) -> Option<&mut Outbound> {
        if is_changing { Some(self) } else { self.if_used() }
    }
}

impl From<Outbound> for LazyOutbound {
    fn from(outbound: Outbound) -> Self {
        Self(Some(Box::new(outbound)))
    }
}

impl Deref for LazyOutbound {
    type Target = Outbound;

    #[inline]
    fn deref(&self) -> &Outbound {
        match &self.0 {
            Some(outbound) => outbound,
            None => &UNUSED,
        }
    }
}

impl DerefMut for LazyOutbound {
    #[inline]
    fn deref_mut(&mut self) -> &mut Outbound {
        self.0.get_or_insert_default()
    }
}

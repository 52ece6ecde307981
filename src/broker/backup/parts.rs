//! The features that a backup reads and a restore fills.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crate::bans::Bans;
use crate::capture::Capture;
use crate::clients::Clients;
use crate::context::Context;
use crate::publish::DelayedMessages;
use crate::retained::Retained;
use crate::shared::Dispatcher;
use crate::takeover::Takeover;
use crate::wills::Wills;

/// Longest wait for the store within one step; well below the time limit of an HTTP request.
const STORE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The handles to those features.
pub(crate) struct Parts {
    pub(crate) context: Context,
    pub(crate) clients: Arc<Clients>,
    pub(crate) retained: Arc<Retained>,
    pub(crate) bans: Arc<Bans>,
    pub(crate) capture: Arc<Capture>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) delayed: Arc<DelayedMessages>,
    pub(crate) wills: Arc<Wills>,
    pub(crate) takeover: Arc<Takeover>,
}

/// Gives `ask` a callback for the store, and blocks until that is called. `None` if the store takes too long.
pub(super) fn await_store<T: Send + 'static>(ask: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> Option<T> {
    let (sender, receiver) = sync_channel(1);
    ask(Box::new(move |value| _ = sender.try_send(value)));
    receiver.recv_timeout(STORE_WAIT_MAX).ok()
}

//! Closing connections from the server side, with a reason for the client and for the log, and the work left
//! over afterwards.
//!
//! Packets that have already arrived on a connection when another one takes over are handled before the new
//! connection is admitted. The old connection's task handles them; see
//! [`Duty::TakeLastPackets`](super::Duty::TakeLastPackets). The new connection waits for at most
//! [`LAST_PACKETS_WAIT_MAX`](crate::LAST_PACKETS_WAIT_MAX).

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Packets};
use flockmq_runtime::incidents::{Kind, Who};
use tokio::sync::oneshot;

use super::Clients;
use super::client::{Client, Generation, Wire, write_all};
use super::state::{ClientState, Output};

/// Connections that are asked for their last packets at once when the node stops.
const ASKED_MAX: usize = 1_024;

/// Short-lived state of a connection that is ending.
#[derive(Default)]
pub(super) struct Ending {
    /// The final packets of a connection that was detached while another thread was writing to it.
    parting: Option<Parting>,
    /// Connections waiting to take over from the current or last one.
    newcomers: Newcomers,
    /// The Will of the last connection is being published.
    has_will: bool,
    /// The present connection is to be closed once its last packets are handled.
    pub(super) notice: Option<LeaveNotice>,
}

/// The final packets that the writer of a detached connection must still send.
pub(super) struct Parting {
    generation: Generation,
    packets: Packets,
}

/// The wait for the last packets of one connection. Dropping it ends the wait, and the packets are handled all the same.
pub struct LastPackets {
    client: Arc<Client>,
    generation: Generation,
    handled: oneshot::Receiver<()>,
}

/// New connections waiting for the last packets of an old one. Dropping this releases them.
#[derive(Default)]
pub struct Newcomers(Vec<oneshot::Sender<()>>);

/// The reason code and Server Reference of a pending DISCONNECT.
pub(super) struct LeaveNotice {
    reason: ReasonCode,
    server_reference: Option<Box<str>>,
}

impl Client {
    /// Sends DISCONNECT with `reason` and asks the connection task to close.
    pub(crate) fn close(&self, generation: Generation, reason: ReasonCode) {
        self.close_because(generation, reason, &"");
    }

    /// Closes the connection with `reason` and adds `detail` to the log.
    pub(crate) fn close_because(
        &self,
        generation: Generation,
        reason: ReasonCode,
        detail: &dyn fmt::Display,
    ) {
        let is_open = self.with_state(|state| state.generation == generation && !state.closing);
        self.send_away(generation, reason, None);
        if is_open {
            self.tell(Kind::CutOff, reason.name(), detail);
        }
    }

    /// Records an incident for this client.
    pub(crate) fn tell(&self, kind: Kind, reason: &'static str, detail: &dyn fmt::Display) {
        let (metrics, user, address) = self.with_state(|state| {
            let metrics = Arc::clone(state.queue_metrics.account().metrics());
            (metrics, state.session.user().cloned(), state.address())
        });
        let who = Who { client: self.id().as_str(), user: user.as_deref(), address };
        metrics.incidents.tell(kind, who, reason, detail);
    }

    /// Closes the connection with `reason` and an optional Server Reference.
    fn send_away(&self, generation: Generation, reason: ReasonCode, server_reference: Option<&str>) {
        let wire = {
            let mut state = self.state.lock();
            if state.generation != generation || state.closing {
                return;
            }
            if state.wire.as_ref().is_some_and(|wire| wire.is_forbidden()) {
                drop(state);
                return self.close_isolated();
            }
            let wire = state.say_goodbye(reason, server_reference);
            self.note(&state);
            wire
        };
        self.flush();
        if let Some(wire) = wire {
            wire.wake();
        }
    }

    /// Closes the connection with 0x9C, and discards the output that waits. Another node may have the client by now.
    pub(crate) fn close_isolated(&self) {
        self.abandon("no_lease");
    }

    /// Like [`Client::close_isolated`], with another cause for the log.
    pub(crate) fn abandon(&self, cause: &'static str) {
        let wire = self.with_state(|state| {
            if state.wire.is_none() || state.is_isolated {
                return None;
            }
            state.isolate();
            state.say_goodbye(ReasonCode::UseAnotherServer, None)
        });
        let Some(wire) = wire else { return };
        self.tell(Kind::CutOff, cause, &"");
        self.flush();
        wire.wake();
    }

    /// Writes the final packets of a connection that was detached during a write. Skips them if that write
    /// was incomplete, since they would corrupt the stream.
    pub(super) fn write_parting(&self, wire: &dyn Wire, generation: Generation, was_all_written: bool) {
        let packets = self.with_state(|state| {
            state.parting(generation).map(|parting| std::mem::take(&mut parting.packets))
        });
        let Some(packets) = packets else { return };
        if was_all_written {
            _ = write_all(wire, &packets);
        }
        // Only now may the connection task close the socket.
        self.with_state(|state| state.end_parting(generation));
        wire.wake();
    }

    /// Takes the waiting newcomers as the connection task starts on the packets that have arrived. Later
    /// newcomers trigger another round.
    #[must_use]
    pub fn take_newcomers(&self, generation: Generation) -> Newcomers {
        self.with_connected(generation, ClientState::take_newcomers).unwrap_or_default()
    }

    /// Releases the newcomers, now that the last packets have been processed up to the limit.
    pub fn let_in(&self, generation: Generation, newcomers: Newcomers) {
        let notice = self.with_connected(generation, |state| {
            state.end_if_broken();
            state.take_notice()
        });
        if let Some(LeaveNotice { reason, server_reference }) = notice.flatten() {
            self.send_away(generation, reason, server_reference.as_deref());
        }
        drop(newcomers);
    }

    /// Closes the client's connection with `reason` as soon as all packets that have arrived on it are handled.
    pub(crate) fn give_notice(&self, reason: ReasonCode, server_reference: Option<&str>) {
        let generation = self.with_state(|state| {
            let wire = state.wire.as_ref().filter(|wire| !state.closing && wire.takes_last_packets());
            let Some(wire) = wire else { return Some(state.generation) };
            wire.wake();
            let server_reference = server_reference.map(Box::from);
            state.rare.ending.get_or_insert_default().notice = Some(LeaveNotice { reason, server_reference });
            None
        });
        if let Some(generation) = generation {
            self.send_away(generation, reason, server_reference);
        }
    }
}

impl ClientState {
    /// The time of the client's CONNECT, if it is connected.
    pub(crate) fn connected_since(&self) -> Option<std::time::Instant> {
        Some(self.wire.as_ref()?.arrival()?.at)
    }

    /// The address of the client, if it is connected.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        Some(self.wire.as_ref()?.arrival()?.address)
    }

    fn say_goodbye(&mut self, reason: ReasonCode, server_reference: Option<&str>) -> Option<Arc<dyn Wire>> {
        self.session.say_where_to_go(reason, server_reference, &mut self.outbox);
        self.closing = true;
        self.goodbye.get_or_insert(reason);
        drop(self.take_newcomers());
        self.wire.clone().inspect(|wire| wire.on_goodbye(reason))
    }

    /// Replaces the output that waits by a DISCONNECT with 0x9C. A thread that is writing sends it afterwards, if its
    /// write is complete.
    pub(super) fn isolate(&mut self) {
        self.is_isolated = true;
        // No DISCONNECT may precede the CONNACK [MQTT5-3.14.0-1].
        let lacks_connack = self.outbox.starts_with_connack();
        if lacks_connack && !seeded_bugs::has(Bug::NewSessionUnannounced) {
            self.session.on_connack_discarded(&self.outbox);
            self.on_other_head();
        }
        self.discard_output();
        self.session.say_goodbye(ReasonCode::UseAnotherServer, &mut self.outbox);
        // A DISCONNECT behind a part of a packet would be read as the rest of that packet.
        if lacks_connack || self.is_mid_packet || matches!(self.output, Output::Blocked | Output::Broken) {
            self.outbox.clear();
        }
    }

    /// Leaves the final packets of the ending connection to the thread that is writing to it.
    pub(super) fn leave_to_writer(&mut self, packets: Packets) {
        let parting = Parting { generation: self.generation, packets };
        self.rare.ending.get_or_insert_default().parting = Some(parting);
    }

    /// Returns the unwritten final packets of a detached connection.
    pub(super) fn parting(&mut self, generation: Generation) -> Option<&mut Parting> {
        let parting = self.rare.if_used()?.ending.as_mut()?.parting.as_mut();
        parting.filter(|parting| parting.generation == generation)
    }

    fn end_parting(&mut self, generation: Generation) {
        if let Some(ending) = &mut self.rare.ending {
            ending.parting.take_if(|parting| parting.generation == generation);
        }
        self.rare.ending.take_if(|ending| ending.is_over());
    }

    /// Whether the client has a connection, other than `heard`, that may have unprocessed packets.
    pub(crate) fn has_last_packets(&self, client: &Arc<Client>, heard: Option<&LastPackets>) -> bool {
        let is_heard = heard.is_some_and(|heard| heard.are_of(client, self.generation));
        !is_heard && self.open_wire().is_some()
    }

    /// Returns the current connection if its incoming packets are still processed.
    fn open_wire(&self) -> Option<&Arc<dyn Wire>> {
        let is_over = self.closing || seeded_bugs::has(Bug::LastPacketsForgotten);
        self.wire.as_ref().filter(|wire| !is_over && wire.takes_last_packets())
    }

    /// Registers a newcomer. Returns `None` if there are neither last packets nor a Will to wait for.
    fn await_last_packets(&mut self) -> Option<oneshot::Receiver<()>> {
        let has_will = self.rare.ending.as_ref().is_some_and(|ending| ending.has_will);
        match self.open_wire() {
            Some(wire) => wire.wake(),
            None if has_will && self.wire.is_none() => {}
            None => return None,
        }
        let (newcomer, handled) = oneshot::channel();
        self.rare.ending.get_or_insert_default().newcomers.0.push(newcomer);
        Some(handled)
    }

    /// The connection has ended and its Will is published now: newcomers wait for that.
    pub(crate) fn begin_will(&mut self) {
        self.rare.ending.get_or_insert_default().has_will = true;
    }

    /// Finishes the cleanup of the last connection. Returns the newcomers to release, unless a new connection
    /// is responsible for them.
    pub(crate) fn end_will(&mut self) -> Newcomers {
        if let Some(ending) = &mut self.rare.ending {
            ending.has_will = false;
        }
        if self.wire.is_none() { self.take_newcomers() } else { Newcomers::default() }
    }

    /// Whether somebody waits for the last packets of the present connection.
    pub(super) fn awaits_last_packets(&self) -> bool {
        self.rare
            .ending
            .as_ref()
            .is_some_and(|ending| !ending.newcomers.is_empty() || ending.notice.is_some())
    }

    pub(super) fn take_notice(&mut self) -> Option<LeaveNotice> {
        let notice = self.rare.ending.as_mut()?.notice.take();
        self.rare.ending.take_if(|ending| ending.is_over());
        notice
    }

    /// Takes the waiting newcomers, because the last packets are now being processed or never will be.
    pub(crate) fn take_newcomers(&mut self) -> Newcomers {
        let newcomers = self.rare.ending.as_mut().map(|ending| std::mem::take(&mut ending.newcomers));
        self.rare.ending.take_if(|ending| ending.is_over());
        newcomers.unwrap_or_default()
    }
}

impl Ending {
    pub(super) fn is_over(&self) -> bool {
        self.parting.is_none() && self.newcomers.is_empty() && !self.has_will && self.notice.is_none()
    }
}

impl LastPackets {
    /// Returns once the packets are handled, or the connection is closed or taken over. Cancelling loses nothing.
    pub async fn handled(&mut self) {
        // The sender is dropped, never used.
        _ = (&mut self.handled).await;
    }

    fn are_of(&self, client: &Arc<Client>, generation: Generation) -> bool {
        Arc::ptr_eq(&self.client, client) && self.generation == generation
    }
}

impl Clients {
    /// Asks the owner of the client's connection at this node to handle all packets that have arrived on it by now: in
    /// order, whatever rates the client has, up to the bounds that `server` states. Returns `None` when there is nothing to
    /// wait for: the client has no connection, or its connection is the one that `before` was about.
    ///
    /// Call it before [`Connector::connect`](crate::Connector::connect) or [`Connector::connect_here`](crate::Connector::connect_here), and before a session is given to another node; wait for
    /// [`LastPackets::handled`], at most for [`LAST_PACKETS_WAIT_MAX`](crate::LAST_PACKETS_WAIT_MAX); then call it again with the outcome, since another
    /// newcomer may have been faster. Afterwards:
    ///
    /// - Every PUBLISH among these packets has been published, before anything that the newcomer sends.
    /// - A DISCONNECT among them counts: no Will is published, and the session ends or goes on as that packet says.
    /// - A connection whose client had closed it is gone, and its Will is published if there was no DISCONNECT.
    /// - Any other connection is still open and in use. It ends when the newcomer takes it over, as ever.
    #[must_use]
    pub fn last_packets(&self, client: &ClientId, before: Option<&LastPackets>) -> Option<LastPackets> {
        let client = self.get(client.as_str())?;
        let (generation, handled) = client.with_state(|state| {
            let is_known = before.is_some_and(|before| before.are_of(&client, state.generation));
            if is_known {
                None
            } else {
                state.await_last_packets().map(|handled| (state.generation, handled))
            }
        })?;
        Some(LastPackets { client, generation, handled })
    }

    /// Waits for the last packets of all connections, before the node stops.
    pub async fn all_last_packets(&self) {
        let clients = self.select(|_, client| {
            let state = client.state.lock();
            state.is_connected() || state.rare.ending.is_some()
        });
        for clients in clients.chunks(ASKED_MAX) {
            let asked = clients.iter().filter_map(|client| self.last_packets(client.id(), None));
            for mut last in asked.collect::<Vec<_>>() {
                last.handled().await;
            }
        }
    }
}

impl Newcomers {
    /// Whether nobody waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

//! The old owner's side of a takeover: sends the session, collects its tail, and drops it once the new owner
//! has it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use flockmq_mqtt::session::{ClientId, Snapshot};

use super::frame::{Applicant, SessionFrame};
use super::{Action, DEPARTURE_MAX, MoveId, Takeover, TakeoverReply, TakeoverRequest};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Time for which requests are redirected after a session has moved, to cover requests in flight.
const MOVED_MAX: Duration = Duration::from_secs(10);

/// The new owners of sessions that have moved away.
#[derive(Debug, Default)]
pub(super) struct Moved {
    owners: BTreeMap<ClientId, (NodeId, Instant)>,
    /// The entries in order of departure, for expiry.
    order: VecDeque<(Instant, ClientId)>,
    keeps_all: bool,
}

impl Moved {
    /// Disables the expiry of entries.
    pub(super) fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    fn note(&mut self, now: Instant, client: ClientId, to: NodeId) {
        self.owners.insert(client.clone(), (to, now));
        if self.keeps_all {
            return;
        }
        self.order.push_back((now, client));
        while let Some((_, old)) = self.order.pop_front_if(|(at, _)| *at + MOVED_MAX <= now) {
            if self.owners.get(&old).is_some_and(|(_, at)| *at + MOVED_MAX <= now) {
                self.owners.remove(&old);
            }
        }
    }

    /// Removes the redirect for a session that this node is claiming.
    pub(super) fn forget(&mut self, client: &ClientId) {
        self.owners.remove(client);
    }

    /// Removes the redirects to a node that is gone or unreachable.
    pub(super) fn forget_owner(&mut self, node: NodeId) {
        self.owners.retain(|_, (owner, _)| *owner != node);
    }

    fn owner(&self, now: Instant, client: &ClientId) -> Option<NodeId> {
        let is_known = |(_, at): &&(NodeId, Instant)| self.keeps_all || now < *at + MOVED_MAX;
        self.owners.get(client).filter(is_known).map(|(owner, _)| *owner)
    }
}

/// A session on its way to another node.
#[derive(Debug)]
pub(super) struct Departure {
    takeover_request: TakeoverRequest,
    state: State,
    /// Late messages sent in place of a session, with their session's epoch.
    late_messages: Option<(Stamp, Box<Snapshot>)>,
    /// The broker has yielded the session for a superseded request with the same number.
    has_set_out: bool,
    /// The new owner's incarnation has ended.
    pub(super) is_orphaned: bool,
    pub(super) deadline: Instant,
    /// Other requests for the session, deferred until this departure ends.
    pub(super) blocked: Vec<TakeoverRequest>,
}

#[derive(Debug)]
enum State {
    /// Waiting for the broker to yield the session.
    Asked,
    /// The session was sent and is not confirmed yet.
    Sent,
    /// The new owner has it; the routes of the session of this epoch are being withdrawn here.
    Withdrawing(Stamp),
    /// The tail of a session of this epoch was sent, and may have to be sent again.
    Tail(Stamp, Box<Snapshot>),
}

impl Departure {
    fn new(
        now: Instant,
        takeover_request: TakeoverRequest,
        state: State,
        blocked: Vec<TakeoverRequest>,
    ) -> Self {
        let deadline = now + DEPARTURE_MAX;
        Self {
            takeover_request,
            state,
            late_messages: None,
            has_set_out: false,
            is_orphaned: false,
            deadline,
            blocked,
        }
    }

    /// Whether the session is no longer here, only its tail is.
    pub(super) fn is_in_tail(&self) -> bool {
        matches!(self.state, State::Tail(..))
    }

    /// Resends frames that the new owner may have missed.
    pub(super) fn repeat(&mut self, id: MoveId, out: &mut Vec<Action>) {
        match &self.state {
            State::Sent => out.push(Action::Yield(self.takeover_request.clone())),
            State::Asked | State::Withdrawing(_) => {}
            State::Tail(_, tail) => {
                out.push(Action::SendSession { id, begin: None, snapshot: tail.clone() });
            }
        }
    }
}

impl Takeover {
    pub(super) fn on_takeover_request(
        &mut self,
        now: Instant,
        takeover_request: TakeoverRequest,
        out: &mut Vec<Action>,
    ) {
        let known = self.departures.get(&takeover_request.id).map(|departure| &departure.state);
        if matches!(known, Some(State::Withdrawing(_) | State::Tail(..))) {
            return; // The new owner has the session: this is a stale duplicate of its request.
        }
        if self.meet_claim(&takeover_request, out) || self.defer_behind_merge(&takeover_request, out) {
            return;
        }
        self.serve(now, takeover_request, out);
    }

    /// Starts a departure for a request that no claim of this node holds up, unless the session is leaving already.
    pub(super) fn serve(&mut self, now: Instant, wanted: TakeoverRequest, out: &mut Vec<Action>) {
        let leaving = self.leaving.get(&wanted.client).copied();
        let Some((id, departure)) = leaving.and_then(|id| Some((id, self.departures.get_mut(&id)?))) else {
            return self.depart(now, wanted, Vec::new(), out);
        };
        let (known, MoveId { to, request }) = (&departure.takeover_request, wanted.id);
        let (is_anothers, is_sent) = (known.by.excludes(&wanted.by), matches!(departure.state, State::Sent));
        let is_confirmed = matches!(departure.state, State::Withdrawing(_));
        let are_rivals =
            id.to != to && !known.joins && !wanted.joins && !known.by.is_another_than(&wanted.by);
        if is_sent && is_anothers {
            // The session is moving to its own user. Deferring another user's request could deadlock the two claims.
            out.push(Action::Send { to, frame: SessionFrame::NotTheirs { request } });
        } else if are_rivals && !is_confirmed && wanted.epoch < known.epoch {
            // The later claim waits for the earlier one, which therefore must not wait for it.
            out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch: known.epoch } });
        } else if id.to != to || is_anothers || is_confirmed || wanted.joins && !known.joins {
            wanted.defer(&mut departure.blocked, out);
        } else if id == wanted.id && departure.late_messages.is_none() {
            // The peer may already have the answer to its first request, so no client may use the session meanwhile.
            departure.has_set_out |= is_sent;
            (departure.state, departure.deadline) = (State::Asked, now + DEPARTURE_MAX);
            departure.takeover_request = wanted.clone();
            out.push(Action::Yield(wanted));
        } else {
            // A new request from the same node for the same user supersedes the earlier one.
            if !is_sent {
                known.dismiss(&wanted, out);
            }
            let blocked = std::mem::take(&mut departure.blocked);
            self.end_departure(now, id, out);
            self.depart(now, wanted, blocked, out);
        }
    }

    fn depart(
        &mut self,
        now: Instant,
        takeover_request: TakeoverRequest,
        blocked: Vec<TakeoverRequest>,
        out: &mut Vec<Action>,
    ) {
        let id = takeover_request.id;
        self.leaving.insert(takeover_request.client.clone(), id);
        out.push(Action::Yield(takeover_request.clone()));
        let departure = Departure::new(now, takeover_request, State::Asked, blocked);
        self.departures.insert(id, departure);
    }

    /// Whether this [`Action::Yield`] is still current. A peer that repeats a request number uses a new
    /// epoch, and only its latest request is answered.
    #[must_use]
    pub fn is_wanted(&self, takeover_request: &TakeoverRequest) -> bool {
        let departure =
            self.departures.get(&takeover_request.id).filter(|it| it.takeover_request == *takeover_request);
        departure.is_some_and(|it| matches!(it.state, State::Asked | State::Sent))
    }

    /// The broker's answer to [`Action::Yield`].
    pub fn on_takeover_reply(
        &mut self,
        now: Instant,
        takeover_request: TakeoverRequest,
        reply: TakeoverReply,
        out: &mut Vec<Action>,
    ) {
        let id = takeover_request.id;
        let MoveId { to, request } = id;
        let is_wanted = self.is_wanted(&takeover_request);
        if let Some(departure) = self.departures.get_mut(&id).filter(|_| !is_wanted) {
            // The peer has asked again since, and the broker answers that, too.
            departure.has_set_out |= matches!(reply, TakeoverReply::Session(..));
            return;
        }
        let Some(departure) = self.departures.get_mut(&id) else {
            // The departure was abandoned meanwhile.
            if matches!(reply, TakeoverReply::Session(..)) {
                out.push(Action::Keep { client: takeover_request.client, id });
            }
            return;
        };
        match reply {
            TakeoverReply::Session(snapshot, epoch) => {
                departure.state = State::Sent;
                departure.deadline = now + DEPARTURE_MAX;
                let late_messages = departure.late_messages.take();
                out.push(Action::SendSession { id, begin: Some(epoch), snapshot });
                if let Some((epoch, messages)) = late_messages {
                    self.on_late_messages(now, takeover_request.client, epoch, *messages);
                }
                return;
            }
            TakeoverReply::Nothing | TakeoverReply::Ended(_) => {
                let late_messages = departure.late_messages.take();
                let late_messages = late_messages.or_else(|| {
                    let is_for_them = takeover_request.joins || takeover_request.clean;
                    if is_for_them {
                        self.take_late_messages(&takeover_request.client, &takeover_request.by)
                    } else {
                        None
                    }
                });
                match late_messages {
                    Some((_, messages)) if takeover_request.clean => out.push(Action::GiveUp(messages)),
                    Some((epoch, messages)) => {
                        self.send_late_messages(now, id, epoch, messages, out);
                        return;
                    }
                    None => {}
                }
                let frame = match self.moved.owner(now, &takeover_request.client) {
                    Some(owner) if owner != to => SessionFrame::Moved { request, to: owner },
                    _ => SessionFrame::Unknown { request },
                };
                out.push(Action::Send { to, frame });
            }
            TakeoverReply::NotTheirs => {
                out.push(Action::Send { to, frame: SessionFrame::NotTheirs { request } })
            }
            TakeoverReply::Newer(epoch) if takeover_request.joins => {
                out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch } });
            }
            // Either the request was delayed and the client has since connected here, or the peer's clock is
            // behind and its client is still waiting. Only the peer can tell.
            TakeoverReply::Newer(epoch) => {
                out.push(Action::Send {
                    to,
                    frame: SessionFrame::Held(vec![(takeover_request.client.clone(), epoch)]),
                });
                // A reserved session has a lower epoch, and its claim stays unanswered.
                if takeover_request.epoch <= epoch && !self.unnumbered.contains(&to) {
                    out.push(Action::Send { to, frame: SessionFrame::Newer { request, epoch } });
                }
            }
        }
        // Nothing is on its way, unless it was yielded for a superseded request.
        self.departures.entry(id).and_modify(|departure| departure.state = State::Asked);
        self.end_departure(now, id, out);
    }

    /// Restarts the wait for the new owner, who is still reading a long queue.
    pub(crate) fn on_sending(&mut self, now: Instant, id: MoveId) {
        self.departures.entry(id).and_modify(|departure| departure.deadline = now + DEPARTURE_MAX);
    }

    fn send_late_messages(
        &mut self,
        now: Instant,
        id: MoveId,
        epoch: Stamp,
        messages: Box<Snapshot>,
        out: &mut Vec<Action>,
    ) {
        if let Some(departure) = self.departures.get_mut(&id) {
            departure.state = State::Sent;
            departure.deadline = now + DEPARTURE_MAX;
            departure.late_messages = Some((epoch, messages.clone()));
            out.push(Action::SendSession { id, begin: Some(epoch), snapshot: messages });
        }
    }

    pub(super) fn on_done(
        &mut self,
        now: Instant,
        id: MoveId,
        client: ClientId,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) {
        let departure = self.departures.entry(id).or_insert_with(|| {
            // This node abandoned the departure, but the new owner did not. The broker checks by the epoch
            // whether the session is unchanged.
            let by = Applicant::Unsaid;
            let takeover_request =
                TakeoverRequest { id, client: client.clone(), clean: false, joins: false, epoch, by };
            Departure::new(now, takeover_request, State::Sent, Vec::new())
        });
        match &departure.state {
            State::Asked | State::Sent => {
                departure.state = State::Withdrawing(epoch);
                departure.late_messages = None;
                self.moved.note(now, client.clone(), id.to);
                out.push(Action::Withdraw { client, id, epoch });
            }
            State::Withdrawing(_) => {}
            State::Tail(_, tail) => {
                out.push(Action::SendSession { id, begin: None, snapshot: tail.clone() });
            }
        }
    }

    /// Redirects the deferred requests once the broker has removed the session. Before that it could yield it again.
    pub fn on_removed(&mut self, now: Instant, id: MoveId, out: &mut Vec<Action>) {
        let departure = self.departures.get_mut(&id).filter(|it| matches!(it.state, State::Withdrawing(_)));
        let Some(departure) = departure else { return };
        let (client, blocked) = (&departure.takeover_request.client, std::mem::take(&mut departure.blocked));
        if self.leaving.get(client) == Some(&id) {
            self.leaving.remove(client);
        }
        self.unblock(now, blocked, out);
    }

    /// Sends the tail, the messages collected since the snapshot, once in-flight messages have arrived or
    /// timed out.
    pub fn on_withdrawn(&mut self, now: Instant, id: MoveId, tail: Snapshot, out: &mut Vec<Action>) {
        self.on_removed(now, id, out);
        let Some(departure) = self.departures.get_mut(&id) else { return };
        let State::Withdrawing(epoch) = departure.state else { return };
        let tail = Box::new(tail);
        departure.state = State::Tail(epoch, tail.clone());
        departure.deadline = now + DEPARTURE_MAX;
        if departure.is_orphaned {
            self.end_departure(now, id, out);
        } else {
            out.push(Action::SendSession { id, begin: None, snapshot: tail });
        }
    }

    /// Cancels an older departure because the client has resumed its session here with this epoch.
    pub fn on_connected(&mut self, now: Instant, client: &ClientId, epoch: Stamp, out: &mut Vec<Action>) {
        if let Some(id) = self.leaving.get(client).copied()
            && let Some(departure) = self.departures.get(&id)
            && matches!(departure.state, State::Sent)
            && departure.takeover_request.epoch < epoch
        {
            self.end_departure(now, id, out);
        }
    }

    /// Copies of the messages that sessions on this peer may lack: unconfirmed tails, and all late messages. Each has
    /// its session's client and epoch.
    #[must_use]
    pub fn unconfirmed_tails(&self, peer: NodeId) -> Vec<(ClientId, Stamp, Snapshot)> {
        let tail = |departure: &Departure| {
            let State::Tail(epoch, tail) = &departure.state else { return None };
            let TakeoverRequest { client, by, .. } = &departure.takeover_request;
            Some((client.clone(), *epoch, Snapshot::clone(tail).of_user(by.user().cloned())))
        };
        let tails = self.departures.iter().filter(|(id, _)| id.to == peer).filter_map(|(_, it)| tail(it));
        let late = self.late_messages.iter().map(|(client, late)| late.copy(client));
        late.chain(tails).filter(|(.., messages)| !messages.queue.is_empty()).collect()
    }

    /// The moves to this peer whose tails are still being collected, each with its session's client and epoch.
    pub(crate) fn collecting_for(&self, peer: NodeId) -> Vec<(MoveId, ClientId, Stamp)> {
        let collecting = |(id, departure): (&MoveId, &Departure)| {
            let State::Withdrawing(epoch) = departure.state else { return None };
            (id.to == peer).then(|| (*id, departure.takeover_request.client.clone(), epoch))
        };
        self.departures.iter().filter_map(collecting).collect()
    }

    /// Processes deferred takeover requests.
    pub(super) fn unblock(&mut self, now: Instant, requests: Vec<TakeoverRequest>, out: &mut Vec<Action>) {
        for takeover_request in requests {
            self.on_takeover_request(now, takeover_request, out);
        }
    }

    pub(super) fn on_closed(&mut self, id: MoveId) {
        if self.departures.get(&id).is_some_and(|it| matches!(it.state, State::Tail(..))) {
            self.departures.remove(&id);
        }
    }

    pub(super) fn on_refused(&mut self, now: Instant, id: MoveId, out: &mut Vec<Action>) {
        if self.departures.get(&id).is_some_and(|it| matches!(it.state, State::Sent | State::Tail(..))) {
            self.end_departure(now, id, out);
        }
    }

    /// Ends a departure whose new owner is gone or silent. The session stays here unless the new owner had
    /// confirmed it.
    pub(super) fn end_departure(&mut self, now: Instant, id: MoveId, out: &mut Vec<Action>) {
        let Some(departure) = self.departures.get_mut(&id) else { return };
        let client = departure.takeover_request.client.clone();
        let late_messages = departure.late_messages.take();
        match &departure.state {
            State::Sent if late_messages.is_none() => out.push(Action::Keep { client: client.clone(), id }),
            State::Asked if departure.has_set_out => out.push(Action::Keep { client: client.clone(), id }),
            // The withdrawal is still running; wait for its report.
            State::Withdrawing(_) => {
                departure.deadline += DEPARTURE_MAX;
                return;
            }
            State::Asked | State::Sent => {}
            // The session may still exist on the new owner or another node, so treat the tail as late
            // messages.
            State::Tail(epoch, tail) => {
                let (epoch, tail, of) =
                    (*epoch, Snapshot::clone(tail), departure.takeover_request.by.clone());
                self.on_late_messages_of(now, client.clone(), epoch, of, tail);
            }
        }
        if let Some((epoch, messages)) = late_messages {
            self.on_late_messages(now, client.clone(), epoch, *messages);
        }
        let departure = self.departures.remove(&id);
        if self.leaving.get(&client) == Some(&id) {
            self.leaving.remove(&client);
        }
        self.unblock(now, departure.map_or_else(Vec::new, |it| it.blocked), out);
    }
}

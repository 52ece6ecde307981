//! Drives the directory of sessions: frames to links, and what a registrar says to the claims.

use super::Mesh;
use crate::cluster::directory::{Action, Directory, Located};
use crate::cluster::frame::{Control, RegistryFrame};
use crate::cluster::link::Abilities;
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::metrics::ReasonLabel;
use crate::net::clock::now;
use crate::session::ClientId;

/// A registrar has this part of `cluster.session_timeout` for its answer; everybody is asked in the rest.
pub(super) const ANSWERS_PER_TIMEOUT: u32 = 4;

impl Mesh {
    /// Frames about sessions can be sent to a peer.
    pub(in crate::cluster) fn on_courier_open(&self, peer: NodeId, abilities: Abilities) {
        self.direct(|directory, out| directory.on_open(now(), peer, abilities.directory, out));
        if abilities.wills {
            self.bequest(|wills, out| wills.on_open(now(), peer, out));
        }
    }

    /// They cannot any more.
    pub(in crate::cluster) fn on_courier_closed(&self, peer: NodeId) {
        self.fences.lock().ask_again(peer);
        self.direct(|directory, out| directory.on_close(now(), peer, out));
        self.bequest(|wills, _| wills.on_close(now(), peer));
        self.questions.lock().on_gone(peer);
    }

    pub(in crate::cluster) fn on_directory_frame(&self, from: NodeId, frame: RegistryFrame) {
        if let RegistryFrame::Where { client, epoch, .. } = &frame {
            if !self.observe(from, *epoch) {
                return; // It asks everybody when its time is up.
            }
            self.bequest(|wills, _| wills.on_claim(now(), client, *epoch, from));
        }
        self.direct(|directory, out| directory.on_frame(from, frame, out));
    }

    pub(in crate::cluster) fn note_session(&self, client: &ClientId, epoch: Stamp) {
        self.direct(|directory, out| directory.note(client, epoch, out));
    }

    pub(in crate::cluster) fn forget_session(&self, client: &ClientId, epoch: Stamp) {
        if !self.ends_later(client, epoch) {
            self.forget_session_now(client, epoch);
        }
    }

    pub(super) fn forget_session_now(&self, client: &ClientId, epoch: Stamp) {
        self.direct(|directory, out| directory.forget(client, epoch, out));
    }

    /// A claim of this node is over.
    pub(super) fn close_claim(&self, request: u64, client: &ClientId) {
        let is_here = self.with_sessions(|sessions| sessions.has(client)).unwrap_or(false);
        self.direct(|directory, out| directory.close(request, client, is_here, out));
    }

    /// Does what is due.
    pub(super) fn keep_directory(&self) {
        let begun = self.directory.lock().begin_telling(now());
        if let Some(number) = begun {
            let sessions = self.with_sessions(|sessions| sessions.all()).unwrap_or_default();
            self.direct(|directory, out| directory.tell(number, sessions, out));
        }
        self.direct(|directory, out| directory.on_timeout(now(), out));
        let records = self.directory.lock().records();
        self.metrics.directory_records.set(i64::try_from(records).unwrap_or(i64::MAX));
    }

    fn direct(&self, act: impl FnOnce(&mut Directory, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.directory.lock(), &mut actions);
        self.perform_all_of_directory(actions);
    }

    pub(super) fn perform_all_of_directory(&self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { to, frame } => {
                    if matches!(frame, RegistryFrame::Where { .. }) {
                        self.metrics.directory_asked.inc();
                    }
                    self.send_for_sure(to, frame);
                }
                Action::Tell { to, number, view, sessions } => {
                    if let Some(link) = self.known_link(to) {
                        link.courier.send_list(RegistryFrame::telling(number, view, sessions));
                        link.wake_control();
                    }
                }
                Action::Located { request, at, is_done } => {
                    let peers = match at {
                        // Those without a link were asked at the beginning.
                        Located::Everywhere => self.peers_with_sessions(),
                        Located::At(peers) => peers,
                    };
                    self.move_sessions(|takeover, out| {
                        takeover.on_located(now(), request, peers, is_done, out);
                    });
                }
                Action::Fallback(reason) => {
                    let label = ReasonLabel { reason: reason.as_str() };
                    self.metrics.directory_fallbacks.get_or_create(&label).inc();
                }
            }
        }
    }

    /// Sends what must not be missed as long as the connection lasts: a peer that lets so much wait that there is no
    /// room for it gets a new one, and is told everything anew.
    pub(super) fn send_for_sure(&self, to: NodeId, frame: impl Into<Control>) {
        let Some(link) = self.known_link(to) else { return };
        if link.courier.send(frame) {
            link.wake_control();
        } else if link.courier.is_open() {
            link.restart_connections();
        }
    }
}

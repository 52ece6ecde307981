//! Drives the questions to peers, and answers theirs.

use std::sync::Arc;

use super::Mesh;
use crate::cluster::frame::QueryFrame;
use crate::cluster::node_id::NodeId;
use crate::cluster::questions::{Answer, RemoteQuery};

/// Closes a question that nobody waits for any longer.
struct Waiting<'a> {
    mesh: &'a Mesh,
    number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.mesh.questions.lock().close(self.number);
    }
}

impl Mesh {
    /// Whether a peer can be asked over its link.
    pub(in crate::cluster) fn can_ask(&self, peer: NodeId) -> bool {
        self.known_link(peer).is_some_and(|link| link.answers_questions())
    }

    /// `None` when there will be no answer.
    pub(in crate::cluster) async fn ask(&self, to: NodeId, question: RemoteQuery) -> Option<Answer> {
        let link = self.known_link(to)?;
        let (number, answer) = self.questions.lock().open(to)?;
        let _waiting = Waiting { mesh: self, number };
        if !link.courier.send(QueryFrame::Ask { number, question }) {
            return None;
        }
        link.wake_control();
        answer.await.ok()
    }

    pub(in crate::cluster) fn on_question_frame(self: &Arc<Self>, from: NodeId, frame: QueryFrame) {
        match frame {
            QueryFrame::Ask { number, question } => {
                let mesh = Arc::clone(self);
                let reply = move |answer| mesh.send_answer(from, number, answer);
                match self.answerer.get() {
                    Some(answerer) => answerer.answer(question, Box::new(reply)),
                    None => reply(Answer { status: 503, body: b"null".to_vec() }),
                }
            }
            QueryFrame::Answer { number, status, is_last, bytes } => {
                self.questions.lock().on_piece(from, number, status, is_last, &bytes);
            }
        }
    }

    fn send_answer(&self, to: NodeId, number: u64, answer: Answer) {
        if let Some(link) = self.known_link(to) {
            link.courier.send_list(QueryFrame::pieces(number, answer));
            link.wake_control();
        }
    }
}

//! Gives an adopter the tails of the sessions that were moving to its owner, so that they precede newer messages. The
//! old node keeps each tail too, and later offers it as late messages, which the session then knows as duplicates.

use std::sync::Arc;

use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::net::clock::now;

use super::questions::{Questions, Reply};
use crate::context::Context;
use crate::forwarding::driver::ForwardingDriver;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::standby::frame::{Answer, Question, Tail};
use crate::takeover::driver::TakeoverDriver;

/// Most bytes of messages that are sent of one tail. The rest follows as late messages.
const TAIL_BYTES_MAX: usize = 8 << 20;

/// Both ends of the way from an old node to an adopter.
pub(super) struct Tails {
    pub(super) context: Arc<Context>,
    pub(super) forwarding: Arc<ForwardingDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
}

impl Tails {
    /// Sends the tails that the owner may lack, and then tells the adopter that this node is done.
    pub(super) fn send(&self, owner: NodeId, adopter: NodeId, reply: Reply) {
        let tails = self.takeover.unconfirmed_tails(owner);
        if tails.is_empty() {
            return reply(Answer::Done);
        }
        let bytes = |tail: &Snapshot| tail.queue.iter().map(|queued| queued.bytes()).sum::<usize>();
        let patience =
            self.forwarding.patience(tails.iter().map(|(_, _, tail)| bytes(tail).min(TAIL_BYTES_MAX)).sum());
        let questions = Arc::clone(&self.questions);
        self.context.tasks.spawn("mesh-tails", async move {
            let question = |(client, epoch, tail): (ClientId, Stamp, Snapshot)| {
                let (client, user) = (client.as_str().to_owned(), tail.user.as_deref().map(str::to_owned));
                Question::Tail(Tail { owner, client, epoch, user, messages: encode(tail) })
            };
            let is_taken = questions
                .ask_all(adopter, tails.into_iter().map(question).collect(), patience)
                .await
                .is_some();
            reply(if is_taken { Answer::Done } else { Answer::Wait });
        });
    }

    /// Adds a tail to its adopted session. Nothing waits for the disk, since the sender keeps the tail.
    pub(super) fn take(&self, Tail { owner, client, epoch, user, messages }: Tail) -> Answer {
        let mut tail = Snapshot::default();
        let client = ClientId::parse(&client, usize::MAX).ok();
        let Some(client) = client.filter(|_| tail.take_piece(now(), &messages).is_ok() && tail.is_whole())
        else {
            self.context.count_rejected("mesh_log");
            return Answer::No;
        };
        let Some(host) = self.context.standby_host() else { return Answer::No };
        host.add_tail(
            now(),
            owner,
            &client,
            epoch,
            Snapshot::of_queue(tail.queue).of_user(user.map(Arc::from)),
        );
        Answer::Done
    }
}

/// Encodes the first messages. Those without an id are left out, because their second copy would be delivered too.
fn encode(tail: Snapshot) -> Vec<u8> {
    let mut bytes = 0;
    let messages = tail.queue.into_iter().filter(|queued| queued.id.is_some()).take_while(|queued| {
        bytes += queued.bytes();
        bytes <= TAIL_BYTES_MAX
    });
    Snapshot::of_queue(messages).give_piece(now(), usize::MAX).unwrap_or_default()
}

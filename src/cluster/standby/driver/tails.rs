//! Gives an adopter the tails of the sessions that were moving to its owner, so that they precede newer messages. The
//! old node keeps each tail too, and later offers it as late messages, which the session then knows as duplicates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::questions::{Questions, Reply};
use crate::context::Context;
use crate::forwarding::driver::ForwardingDriver;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::standby::frame::{Answer, Question, Tail};
use crate::takeover::driver::TakeoverDriver;

/// Bytes of messages in one part of a tail, beside its last message.
const PART_BYTES: usize = 1 << 20;

/// Both ends of the way from an old node to an adopter.
#[derive(Clone)]
pub(super) struct Tails {
    pub(super) context: Arc<Context>,
    pub(super) forwarding: Arc<ForwardingDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
    pub(super) transfers: Arc<Mutex<BTreeMap<(NodeId, NodeId), Transfer>>>,
}

/// The running transfer of an owner's tails to an adopter.
pub(super) struct Transfer {
    /// The reply to the adopter's latest question. A long transfer outlasts the earlier ones.
    reply: Reply,
    is_asked_again: bool,
}

/// The messages that a transfer has sent, so that each further pass is shorter.
#[derive(Default)]
struct Sent(BTreeMap<ClientId, BTreeSet<MessageId>>);

impl Sent {
    /// Removes the messages of earlier passes from the tails, and notes the others.
    fn additions(&mut self, mut tails: Vec<(ClientId, Stamp, Snapshot)>) -> Vec<(ClientId, Stamp, Snapshot)> {
        for (client, _, tail) in &mut tails {
            let sent = self.0.entry(client.clone()).or_default();
            // Overlapping subscriptions give several copies one id.
            tail.queue.retain(|queued| queued.id.is_some_and(|id| !sent.contains(&id)));
            sent.extend(tail.queue.iter().filter_map(|queued| queued.id));
        }
        tails
    }
}

impl Tails {
    /// Sends the tails that the owner may lack, and then tells the adopter that this node is done.
    pub(super) fn send(&self, owner: NodeId, adopter: NodeId, reply: Reply) {
        let (key, tails) = ((owner, adopter), self.takeover.unconfirmed_tails(owner));
        if tails.is_empty() {
            return reply(Answer::Done);
        }
        let earlier = {
            let mut transfers = self.transfers.lock();
            let is_asked_again = transfers.contains_key(&key);
            transfers.insert(key, Transfer { reply, is_asked_again })
        };
        if let Some(earlier) = earlier {
            return (earlier.reply)(Answer::Wait);
        }
        let this = self.clone();
        self.context.tasks.spawn("mesh-tails", async move {
            let (mut tails, mut sent) = (tails, Sent::default());
            loop {
                let is_taken = this.transfer(owner, adopter, sent.additions(tails)).await;
                if this.finish(key, is_taken) {
                    return;
                }
                // The owner's spools may have added to the tails before the later question.
                tails = this.takeover.unconfirmed_tails(owner);
            }
        });
    }

    /// Answers the adopter and returns true, unless it has asked again during a successful transfer.
    fn finish(&self, key: (NodeId, NodeId), is_taken: bool) -> bool {
        let mut transfers = self.transfers.lock();
        if is_taken && transfers.get_mut(&key).is_some_and(|it| std::mem::take(&mut it.is_asked_again)) {
            return false;
        }
        let transfer = transfers.remove(&key);
        drop(transfers);
        if let Some(Transfer { reply, .. }) = transfer {
            reply(if is_taken { Answer::Done } else { Answer::Wait });
        }
        true
    }

    /// Returns true once the adopter has all these tails.
    async fn transfer(
        &self,
        owner: NodeId,
        adopter: NodeId,
        tails: Vec<(ClientId, Stamp, Snapshot)>,
    ) -> bool {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for (client, epoch, tail) in tails {
            let user = tail.user.as_deref().map(str::to_owned);
            for messages in encode(self.takeover.readable_by(adopter, tail)) {
                bytes += messages.len();
                let (client, user) = (client.as_str().to_owned(), user.clone());
                parts.push(Question::Tail(Tail { owner, client, epoch, user, messages }));
            }
        }
        self.questions.ask_all(adopter, parts, self.forwarding.patience(bytes)).await.is_some()
    }

    /// Takes a tail. The answer lets the adoption end, so it waits for the direct copies of the tail's newest messages,
    /// which would otherwise pass for old ones.
    pub(super) fn take(&self, tail: Tail, reply: Reply) {
        let answer = self.add(tail);
        self.takeover.after_direct_messages(move || reply(answer));
    }

    /// Adds a tail to its adopted session. Nothing waits for the disk, since the sender keeps the tail.
    fn add(&self, Tail { owner, client, epoch, user, messages }: Tail) -> Answer {
        let mut tail = Snapshot::default();
        let client = ClientId::parse(&client, usize::MAX).ok();
        let Some(client) = client.filter(|_| tail.take_piece(now(), &messages).is_ok() && tail.is_whole())
        else {
            self.context.count_rejected("mesh_log");
            return Answer::No;
        };
        let Some(host) = self.context.standby_host() else { return Answer::No };
        let anchor = tail.anchor();
        host.add_tail(
            now(),
            owner,
            &client,
            epoch,
            Snapshot::of_queue(tail.queue).anchored(anchor).of_user(user.map(Arc::from)),
        );
        Answer::Done
    }
}

/// Encodes a tail in parts, each with its anchor. Messages without an id are left out, because their second copy would
/// be delivered too.
fn encode(tail: Snapshot) -> impl Iterator<Item = Vec<u8>> {
    let anchor = tail.anchor();
    let mut messages = tail.queue.into_iter().filter(|queued| queued.id.is_some());
    std::iter::from_fn(move || {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES {
            let Some(queued) = messages.next() else { break };
            bytes += queued.bytes();
            part.push(queued);
        }
        Snapshot::of_queue(part).anchored(anchor).give_piece(now(), usize::MAX)
    })
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::message::{Publication, Qos, Tag};
    use flockmq_mqtt::topic::TopicRef;

    use super::*;

    fn tail(length: usize) -> Snapshot {
        let payload = vec![0; PART_BYTES / 2];
        let publication = Publication {
            topic: TopicRef::parse("t").unwrap(),
            payload: &payload,
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        let mut tail = Snapshot::of_messages(std::iter::repeat_n(publication.to_message(), length));
        for (queued, seq) in tail.queue.iter_mut().zip(0..) {
            queued.id = Some(MessageId { node: 1, incarnation: 1, seq });
        }
        tail
    }

    #[test]
    fn each_pass_has_only_the_new_messages_of_its_client() {
        let mut sent = Sent::default();
        let mut pass = |client, length| -> Vec<u64> {
            let client = ClientId::parse(client, usize::MAX).unwrap();
            let tails = sent.additions(vec![(client, Stamp { time: 1, node: NodeId::new(1) }, tail(length))]);
            tails[0].2.queue.iter().map(|queued| queued.id.unwrap().seq).collect()
        };
        assert_eq!(pass("a", 2), [0, 1]);
        assert_eq!(pass("a", 4), [2, 3]);
        assert!(pass("a", 4).is_empty());
        assert_eq!(pass("b", 1), [0]);
    }

    #[test]
    fn long_tail_reaches_the_adopter_whole() {
        let mut taken = Snapshot::default();
        for part in encode(tail(20)) {
            taken.take_piece(now(), &part).unwrap();
            assert!(taken.is_whole() && part.len() < 2 * PART_BYTES);
        }
        assert!(taken.queue.iter().map(|queued| queued.id.unwrap().seq).eq(0..20));
    }
}

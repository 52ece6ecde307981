//! The cluster's way into the broker: passes each call to the feature that owns the subject.

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{
    self as cluster, Inbound, InboundBurst, Members, NodeId, OutOfDate, PublishRun, RetainedStore, Sessions,
    SpoolStore, Stamp, WillId,
};
use flockmq_mqtt::codec::PublishProperties;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{MessageId, Publication, Receipt, Room, Step};
use flockmq_mqtt::topic::{DELAY_PREFIX, SubscriptionFilter, TopicRef};
use flockmq_runtime::metrics::DropReason;
use flockmq_storage::{Ticket, Write};

use super::Broker;
use super::clients::Burst;
use super::publish::{Bottleneck, SessionKinds};
use super::retained::LiveDelivery;
use super::shared::Ask;
use super::takeover::LateQueues;

/// A batch of messages from a peer, and the clients to flush afterwards.
struct PeerBurst<'a> {
    broker: &'a Broker,
    burst: Burst,
    /// The spool watermark to persist together with the next message.
    spooled: Option<(NodeId, LogPosition)>,
    /// The subscribers for which the next message is.
    recipients: SessionKinds,
    /// Messages for sessions that have left.
    late_queues: LateQueues,
    /// The highest ticket of this burst's writes.
    ticket: u64,
}

impl Inbound for Broker {
    fn burst(&self) -> Box<dyn InboundBurst + '_> {
        Box::new(PeerBurst {
            broker: self,
            burst: Burst::default(),
            spooled: None,
            recipients: SessionKinds::ALL,
            late_queues: LateQueues::new(),
            ticket: 0,
        })
    }

    fn sessions(&self) -> Option<&dyn Sessions> {
        Some(&*self.takeover)
    }

    fn retained(&self) -> Option<&dyn RetainedStore> {
        Some(&*self.retained)
    }

    fn members(&self) -> Option<&dyn Members> {
        Some(&*self.dispatcher)
    }

    fn spool_store(&self) -> Option<&dyn SpoolStore> {
        self.context.store.is_some().then_some(&*self.spool)
    }

    fn standby_host(&self) -> Option<&dyn cluster::StandbyHost> {
        Some(&self.standby)
    }

    fn continuity_host(&self) -> Option<&dyn cluster::ContinuityHost> {
        Some(&self.continuity)
    }

    fn raft_host(&self) -> Option<&dyn cluster::RaftHost> {
        Some(&self.takeover.strict_clients)
    }

    fn bans(&self) -> Option<&dyn cluster::Bans> {
        Some(&*self.bans)
    }

    fn on_out_of_date(&self, now: Instant, until: Option<Instant>, out_of_date: OutOfDate) {
        self.recovery.on_out_of_date(now, until, out_of_date);
    }

    fn when_written(&self, ticket: u64, then: Box<dyn FnOnce() + Send>) {
        match &self.context.store {
            Some(store) => store.on_written(Ticket::of_number(ticket), then),
            None => then(),
        }
    }

    fn on_fetched(&self, now: Instant, peer: NodeId, ask: Option<u64>) {
        self.fetcher.on_fetched_all(now, peer, ask);
    }

    fn on_arriving(&self, now: Instant, peer: NodeId) {
        self.fetcher.prolong_fetches(now, peer);
    }

    fn is_behind(&self) -> bool {
        [Bottleneck::Store, Bottleneck::Standby].into_iter().any(|it| self.backpressure.is_bottleneck(it))
    }

    fn on_standby_relief(&self, now: Instant, publishers_max: usize) {
        self.backpressure.resume(now, Bottleneck::Standby, publishers_max);
    }

    fn on_relief(&self, now: Instant, peer: NodeId, publishers_max: usize) {
        self.backpressure.resume(now, Bottleneck::Peer(peer), publishers_max);
    }

    fn on_retain_moved(&self, topic: TopicRef<'_>, stamp: Stamp) {
        self.retained.on_moved(topic, stamp);
        self.retained.update_gauges();
    }
}

impl PeerBurst<'_> {
    /// Validates relayed properties before they are copied into packets for clients. A peer is authenticated,
    /// but may be faulty.
    fn is_sound(&self, publication: &Publication<'_>) -> bool {
        let is_sound = has_sound_properties(publication);
        if !is_sound {
            self.broker.context.metrics.dropped(DropReason::PeerMalformed).inc();
        }
        is_sound
    }

    /// Records the arrival, and returns the message with its tag.
    fn receive<'m>(&self, now: Instant, id: MessageId, publication: &Publication<'m>) -> Publication<'m> {
        self.broker.context.record(now, Some(id), Step::Received, publication)
    }

    fn publish(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        publication: &Publication<'_>,
        will: Option<WillId>,
    ) {
        let recipients = std::mem::replace(&mut self.recipients, SessionKinds::ALL);
        if recipients.persistent {
            let run = PublishRun::single(id, publication);
            self.broker.late_messages.collect_for_moved(from, &run, &mut self.late_queues);
        }
        let fan_out = &self.broker.fan_out;
        if will.is_none() && recipients == SessionKinds::ALL {
            fan_out.publish_from_peer(now, id, publication, &mut self.burst);
        } else {
            fan_out.publish_to_some(now, id, publication, will, recipients, &mut self.burst);
        }
    }

    /// Persists the watermark. Must be called in the same transaction as the spooled message's delivery.
    fn keep_progress(&mut self) {
        if let (Some((from, position)), Some(store)) = (self.spooled.take(), &self.broker.context.store) {
            store.push(Write::Taken { from: from.as_u128(), place: position });
        }
    }
}

impl InboundBurst for PeerBurst<'_> {
    fn on_publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>) {
        let _transaction = self.broker.context.transaction();
        self.keep_progress();
        // A delayed message that comes again has been stored the first time, and has no subscribers yet.
        let is_delayed = || match self.recipients {
            SessionKinds::CLEAN => publication.topic.as_str().starts_with(DELAY_PREFIX),
            _ => self.broker.delayed.take_from_peer(now, publication),
        };
        if self.is_sound(publication) && !is_delayed() {
            if WillId::is_in(publication) {
                let (publication, will) = WillId::split_off(publication);
                self.publish(now, from, id, &self.receive(now, id, &publication), will);
            } else {
                self.publish(now, from, id, &self.receive(now, id, publication), None);
            }
        }
        self.recipients = SessionKinds::ALL;
        self.ticket = self.ticket.max(self.broker.context.ticket().number());
    }

    fn on_run(&mut self, now: Instant, from: NodeId, spooled_at: Option<LogPosition>, run: &PublishRun<'_>) {
        let broker = self.broker;
        // One transaction has all messages of the run, and the position of the last.
        let _transaction = broker.context.transaction();
        let followers = run.payloads.len().saturating_sub(1) as u64;
        self.spooled = spooled_at.map(|first| (from, LogPosition { seq: first.seq + followers, ..first }));
        self.recipients = SessionKinds::ALL;
        self.keep_progress();
        let is_special = !has_sound_properties(run.publication)
            || run.publication.topic.as_str().starts_with(DELAY_PREFIX)
            || WillId::is_in(run.publication);
        if is_special {
            return run.messages().for_each(|(id, message)| self.on_publish(now, from, id, &message));
        }
        let payloads = run.payloads.iter().copied();
        let tag = broker.context.record_run(now, Some(run.first), Step::Received, run.publication, payloads);
        let run = PublishRun { publication: &Publication { tag, ..*run.publication }, ..*run };
        broker.late_messages.collect_for_moved(from, &run, &mut self.late_queues);
        broker.fan_out.publish_run_from_peer(now, &run, &mut self.burst);
        self.ticket = self.ticket.max(broker.context.ticket().number());
    }

    fn on_spooled(&mut self, from: NodeId, position: LogPosition, is_late: bool) {
        self.spooled = Some((from, position));
        self.recipients = if is_late { SessionKinds::PERSISTENT } else { SessionKinds::ALL };
    }

    fn on_repeated(&mut self) {
        self.recipients = SessionKinds::CLEAN;
    }

    fn ticket(&self) -> u64 {
        self.ticket
    }

    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    ) {
        let _transaction = self.broker.context.transaction();
        self.keep_progress();
        if self.is_sound(publication) {
            let publication = &self.receive(now, id, publication);
            self.broker.dispatcher.take_spooled_delivery(now, id, share, publication, &mut self.burst);
            if publication.qos == flockmq_mqtt::message::Qos::ExactlyOnce {
                // An adopter could give the message to another member.
                self.broker.context.note_unrepeatable();
            }
        }
        self.ticket = self.ticket.max(self.broker.context.ticket().number());
    }

    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        least: Room,
        receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    ) {
        let _transaction = self.broker.context.transaction();
        if self.is_sound(publication) {
            let publication = &self.receive(now, id, publication);
            let ask = Ask { least, receipt: Some(&receipt) };
            self.broker.dispatcher.take_delivery(now, id, share, ask, publication, &mut self.burst);
            // Dropping the receipt lets the sender forget the message, so wait for the commit.
            self.broker.context.drop_when_written(receipt);
        }
    }

    fn on_retain(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        arrival: cluster::Arrival,
        stamp: Stamp,
        publication: &Publication<'_>,
    ) {
        let _transaction = self.broker.context.transaction();
        self.keep_progress();
        // Reserved topics are local to each node.
        if self.is_sound(publication) && !publication.topic.is_reserved() {
            let is_live = arrival == cluster::Arrival::Live;
            let (publication, will) = WillId::split_off(publication);
            let publication = &if is_live { self.receive(now, id, &publication) } else { publication };
            // Retain before delivering, as on the publishing node.
            match arrival {
                cluster::Arrival::Fetched(fetch) if !publication.payload.is_empty() => {
                    self.broker.fetcher.on_fetched_message(fetch, publication, stamp);
                }
                _ => {
                    let is_repeated = will.is_some_and(|will| self.broker.fan_out.is_repeated_will(will, id));
                    let delivery = match self.recipients {
                        _ if is_repeated => LiveDelivery::None,
                        SessionKinds::PERSISTENT => LiveDelivery::PersistentOnly,
                        _ => LiveDelivery::Complete,
                    };
                    self.broker.retained.retain_from_peer(now, from, publication, stamp, arrival, delivery);
                    self.broker.wills.outlived.on_retained_elsewhere(now, publication, stamp);
                }
            }
            if is_live {
                self.publish(now, from, id, publication, will);
            }
        }
        self.recipients = SessionKinds::ALL;
        self.ticket = self.ticket.max(self.broker.context.ticket().number());
    }
}

impl Drop for PeerBurst<'_> {
    fn drop(&mut self) {
        self.broker.late_messages.send_on(std::mem::take(&mut self.late_queues));
        self.broker.flush(&mut self.burst);
    }
}

fn has_sound_properties(publication: &Publication<'_>) -> bool {
    publication.properties.is_empty() || PublishProperties::from_forwarded(publication.properties).is_ok()
}

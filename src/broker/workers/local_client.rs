//! A client without a socket, for a program that embeds the node. It has an ordinary clean session.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use flockmq_auth::external::{ClientGrant, Grant, Login};
use flockmq_mqtt::codec::{
    self, Connect, ConnectProperties, Packet, PacketId, ProtocolVersion, PubAck, Publish, Qos, ReasonCode,
    Subscribe, SubscribeFilter, SubscribeOptions, UserProperties,
};
use flockmq_mqtt::session::{Negotiated, Settings};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::{Content, ContentProperties};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::{WorkerHost, Workers};
use crate::clients::{Attached, Burst, Duty, Wire};
use crate::events::is_of_worker;
use flockmq_cluster::Claimed;

/// The size of the unread messages at which the connection counts as full.
const INBOX_BYTES_MAX: usize = 8 << 20;

/// Most requests that wait for their answers.
const REQUESTS_MAX: u16 = 1_024;

/// The attempts to get a session that is busy, and the pause between them.
const ATTEMPTS: (usize, Duration) = (100, Duration::from_millis(50));

/// One connection. It ends when it is dropped.
pub struct LocalClient {
    workers: Arc<Workers>,
    host: Arc<dyn WorkerHost>,
    attached: Attached,
    wire: Arc<LocalWire>,
    limits: Arc<Settings>,
    requests: Semaphore,
}

#[derive(Default)]
struct LocalWire {
    inbox: Mutex<Inbox>,
    changed: Notify,
}

#[derive(Default)]
struct Inbox {
    /// The beginning of a packet.
    partial: BytesMut,
    /// The unread messages, each with its size on the wire.
    messages: VecDeque<(Option<PacketId>, Content, usize)>,
    bytes: usize,
    waiters: BTreeMap<PacketId, oneshot::Sender<ReasonCode>>,
    last_id: Option<PacketId>,
    is_closed: bool,
}

impl LocalClient {
    /// Connects with a superuser's rights.
    pub(crate) async fn connect(
        workers: &Arc<Workers>,
        host: Arc<dyn WorkerHost>,
        client_id: &str,
        tasks: &Tasks,
    ) -> Result<Self, ReasonCode> {
        let limits = Arc::new(Settings {
            receive_maximum: REQUESTS_MAX,
            ..Settings::clone(&workers.clients.away_limits())
        });
        let (negotiated, wire) = (negotiate(client_id, &limits)?, Arc::<LocalWire>::default());
        for _ in 0..ATTEMPTS.0 {
            if let Some(attached) = attach(workers, &*host, &negotiated, &wire).await {
                tasks.spawn(
                    "local-client",
                    serve(Arc::clone(workers), attached.clone(), Arc::clone(&wire), tasks.clone()),
                );
                let (workers, requests) = (Arc::clone(workers), Semaphore::new(REQUESTS_MAX.into()));
                return Ok(Self { workers, host, attached, wire, limits, requests });
            }
            tokio::time::sleep(ATTEMPTS.1).await;
        }
        Err(ReasonCode::ServerUnavailable)
    }

    /// Publishes at QoS 1. Returns the code of the PUBACK, or `None` if the connection has ended.
    pub async fn publish(&self, topic: &str, payload: &[u8], retain: bool) -> Option<ReasonCode> {
        let packet = |packet_id| Publish {
            qos: Qos::AtLeastOnce,
            retain,
            packet_id: Some(packet_id),
            ..Publish::new(topic, payload)
        };
        // A client would lose its connection for these.
        if !TopicRef::parse(topic).is_ok_and(|it| self.limits.takes_topic(topic, it.levels())) {
            return Some(ReasonCode::TopicNameInvalid);
        }
        if !packet(PacketId::MAX)
            .encoded_len(ProtocolVersion::V5)
            .is_ok_and(|len| len <= self.limits.packet_size_max as usize)
        {
            return Some(ReasonCode::PacketTooLarge);
        }
        self.request(|id| Packet::Publish(packet(id))).await
    }

    /// Subscribes at QoS 1. Returns the code of the SUBACK, or `None` if the connection has ended.
    pub async fn subscribe(&self, filter: &str) -> Option<ReasonCode> {
        if SubscriptionFilter::parse(filter).is_err() {
            return Some(ReasonCode::TopicFilterInvalid);
        }
        let options = SubscribeOptions { qos: Qos::AtLeastOnce, ..SubscribeOptions::default() };
        let packet = |packet_id| {
            let filters = vec![SubscribeFilter { filter, options }];
            Packet::Subscribe(Subscribe {
                packet_id,
                subscription_id: None,
                user: UserProperties::default(),
                filters,
            })
        };
        self.request(packet).await
    }

    /// Takes and acknowledges the next message. Returns `None` if the connection has ended. Cancelling loses nothing.
    pub async fn receive(&self) -> Option<Content> {
        loop {
            let changed = self.wire.changed.notified();
            let (next, is_closed) = {
                let mut inbox = self.wire.inbox.lock();
                (inbox.messages.pop_front().inspect(|(.., bytes)| inbox.bytes -= bytes), inbox.is_closed)
            };
            match next {
                Some((id, message, _)) => {
                    let (reason, user) = (ReasonCode::Success, UserProperties::default());
                    id.and_then(|packet_id| {
                        self.send(Packet::PubAck(PubAck { packet_id, reason, reason_string: None, user }))
                    });
                    self.wire.wake();
                    return Some(message);
                }
                None if is_closed => return None,
                None => changed.await,
            }
        }
    }

    async fn request<'a>(&self, packet: impl Fn(PacketId) -> Packet<'a>) -> Option<ReasonCode> {
        let Attached { client, generation } = &self.attached;
        let _turn = self.requests.acquire().await.ok()?;
        let answer = loop {
            self.workers.context.thawed().await;
            let changed = self.wire.changed.notified();
            let is_full = usize::from(REQUESTS_MAX) <= self.wire.open_requests()?;
            let must_wait = |it: Packet<'_>| matches!(it, Packet::Publish(it) if self.host.backpressure().must_wait(clock::now(), client, *generation, &it));
            if !is_full && !must_wait(packet(PacketId::MAX)) {
                let (id, answer) = self.wire.inbox.lock().add_waiter()?;
                self.send(packet(id))?;
                break answer;
            }
            changed.await;
        };
        answer.await.ok()
    }

    fn send(&self, packet: Packet<'_>) -> Option<()> {
        let mut burst = Burst::default();
        let taken = self.host.take_packet(clock::now(), &self.attached, packet, &mut burst);
        burst.touch(&self.attached.client);
        burst.flush(&self.workers.context);
        taken.ok()
    }
}

impl Drop for LocalClient {
    fn drop(&mut self) {
        self.workers.lifecycle.on_closed(clock::now(), &self.attached.client, self.attached.generation);
        self.wire.wake();
    }
}

fn negotiate(client_id: &str, limits: &Arc<Settings>) -> Result<Negotiated, ReasonCode> {
    if is_of_worker(client_id) {
        return Err(ReasonCode::ClientIdentifierNotValid);
    }
    let connect = Connect {
        version: ProtocolVersion::V5,
        is_bridge: false,
        clean_start: true,
        keep_alive: 0,
        client_id,
        will: None,
        user_name: None,
        password: None,
        properties: ConnectProperties::default(),
    };
    let mut negotiated = Negotiated::new(&connect, limits, rand::random())?;
    let grant = Grant {
        source: Some("the embedding application".into()),
        is_superuser: true,
        is_complete: true,
        ..Grant::default()
    };
    negotiated.grant = Some(Arc::new(ClientGrant::new(Login::new(negotiated.client_id.clone()), grant)));
    Ok(negotiated)
}

async fn attach(
    workers: &Workers,
    host: &dyn WorkerHost,
    negotiated: &Negotiated,
    wire: &Arc<LocalWire>,
) -> Option<Attached> {
    if let Some(mut claim) = host.claims().claim(negotiated)
        && claim.settled().await != Claimed::Settled
    {
        return None;
    }
    let (_transaction, mut burst) = (workers.context.transaction(), Burst::default());
    let attached =
        host.connector().connect(clock::now(), negotiated, &(Arc::clone(wire) as Arc<dyn Wire>), &mut burst);
    burst.flush(&workers.context);
    attached.ok()
}

/// Does the work of a connection's task until the connection ends.
async fn serve(
    workers: Arc<Workers>,
    Attached { client, generation }: Attached,
    wire: Arc<LocalWire>,
    tasks: Tasks,
) {
    loop {
        let changed = wire.changed.notified();
        client.settle(generation);
        workers.clients.send_read(clock::now(), &client, generation);
        match client.duty(generation) {
            Duty::Close | Duty::Part { .. } | Duty::TakeLastPackets => break,
            Duty::AwaitRoom | Duty::AwaitRoomOnly if wire.inbox.lock().bytes < INBOX_BYTES_MAX => {
                let _transaction = workers.context.transaction();
                client.on_writable(generation, clock::now());
            }
            _ if tasks.stopping().run_until_cancelled(changed).await.is_none() => break,
            _ => {}
        }
        tokio::task::coop::consume_budget().await;
    }
    workers.lifecycle.on_closed(clock::now(), &client, generation);
    let mut inbox = wire.inbox.lock();
    (inbox.is_closed, inbox.waiters) = (true, BTreeMap::new());
    wire.wake();
}

impl LocalWire {
    /// Returns `None` if the connection has ended. Cancelled requests count until they are answered.
    fn open_requests(&self) -> Option<usize> {
        let inbox = self.inbox.lock();
        (!inbox.is_closed).then(|| inbox.waiters.len())
    }
}

impl Wire for LocalWire {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut inbox = self.inbox.lock();
        if INBOX_BYTES_MAX <= inbox.bytes {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut written = std::mem::take(&mut inbox.partial);
        written.extend_from_slice(bytes);
        while let Some(len) = codec::peek(&written, u32::MAX)
            .ok()
            .flatten()
            .map(|it| it.total_len)
            .filter(|len| *len <= written.len())
        {
            codec::decode(ProtocolVersion::V5, &written[..len])
                .into_iter()
                .for_each(|packet| inbox.take(packet, len));
            written.advance(len);
        }
        inbox.partial = written;
        self.wake();
        Ok(bytes.len())
    }

    fn wake(&self) {
        self.changed.notify_waiters();
    }

    fn wake_ups(&self) -> Option<&Notify> {
        Some(&self.changed)
    }
}

impl Inbox {
    fn take(&mut self, packet: Packet<'_>, bytes: usize) {
        let (id, code) = match packet {
            Packet::PubAck(it) => (it.packet_id, it.reason),
            Packet::SubAck(it) => {
                (it.packet_id, it.codes.first().copied().unwrap_or(ReasonCode::UnspecifiedError))
            }
            Packet::Publish(Publish { topic, payload, qos, retain, packet_id, .. }) => {
                let (topic, payload, properties) =
                    (topic.to_owned(), payload.to_vec().into(), ContentProperties::default());
                let bytes = bytes + size_of::<Content>();
                self.bytes += bytes;
                return self.messages.push_back((
                    packet_id,
                    Content { topic, payload, qos, retain, properties },
                    bytes,
                ));
            }
            _ => return,
        };
        _ = self.waiters.remove(&id).map(|waiter| waiter.send(code));
    }

    fn add_waiter(&mut self) -> Option<(PacketId, oneshot::Receiver<ReasonCode>)> {
        let mut ids =
            std::iter::successors(Some(self.last_id.unwrap_or(PacketId::MAX).next()), |id| Some(id.next()));
        let id = ids.find(|id| !self.waiters.contains_key(id)).filter(|_| !self.is_closed)?;
        let (waiter, answer) = oneshot::channel();
        self.last_id = Some(id);
        self.waiters.insert(id, waiter);
        Some((id, answer))
    }
}

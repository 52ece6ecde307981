//! Single-threaded connection tests over in-memory streams: the effect of one client's input on the others.

mod login_backoff;
mod parking;
mod takeover;
mod turn;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flockmq_broker::Broker;
use flockmq_mqtt::session::Settings;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;

use super::{Acceptor, Listener, Shared, Socket};

/// The address of every test client.
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 50_000);
const PINGREQ: [u8; 2] = [0xC0, 0];
const PINGRESP: [u8; 2] = [0xD0, 0];

/// The client's end of a stream, and the node's.
#[derive(Clone, Default)]
struct Stream(Arc<Mutex<Ends>>);

#[derive(Default)]
struct Ends {
    to_node: Vec<u8>,
    from_node: Vec<u8>,
    is_closed: bool,
    /// Bytes or an EOF have arrived, but the runtime has not been notified.
    is_unheard: bool,
    /// Bytes that the client sends repeatedly.
    endless: Vec<u8>,
    /// Writes to the client fail.
    is_reset: bool,
    reader: Option<Waker>,
}

impl Socket for Stream {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut ends = self.0.lock();
        if !ends.is_readable() {
            ends.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::poll_fn(|context| {
            let mut ends = self.0.lock();
            if ends.is_closed && !ends.is_unheard {
                return Poll::Ready(());
            }
            ends.reader = Some(context.waker().clone());
            Poll::Pending
        }))
    }

    fn poll_write_ready(&self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let mut ends = self.0.lock();
        if ends.to_node.is_empty() {
            ends.to_node = ends.endless.clone();
        }
        if !ends.is_readable() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = into.len().min(ends.to_node.len());
        into[..len].copy_from_slice(&ends.to_node[..len]);
        ends.to_node.drain(..len);
        Ok(len)
    }

    fn has_bytes(&self) -> bool {
        !self.0.lock().to_node.is_empty()
    }

    fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        let ends = self.0.lock();
        let arrived = ends.to_node.len().min(into.len());
        into[..arrived].copy_from_slice(&ends.to_node[..arrived]);
        arrived
    }

    fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        self.0.lock().is_unheard = false;
        self.try_read(into)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut ends = self.0.lock();
        if ends.is_reset {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        ends.from_node.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn finish(&self) {}
}

impl Ends {
    fn is_readable(&self) -> bool {
        let has_bytes = !self.to_node.is_empty() || !self.endless.is_empty();
        !self.is_unheard && (has_bytes || self.is_closed)
    }
}

impl Stream {
    /// Sends and optionally closes, without notifying the runtime until the socket is read directly.
    fn send_unheard(&self, bytes: &[u8], closes: bool) {
        let mut ends = self.0.lock();
        ends.to_node.extend_from_slice(bytes);
        (ends.is_unheard, ends.is_closed) = (true, closes);
    }

    fn send(&self, bytes: &[u8]) {
        let mut ends = self.0.lock();
        ends.to_node.extend_from_slice(bytes);
        if let Some(reader) = ends.reader.take() {
            reader.wake();
        }
    }

    /// Closes without having read what the node sends.
    fn reset(&self) {
        self.0.lock().is_reset = true;
        self.close();
    }

    fn close(&self) {
        let mut ends = self.0.lock();
        ends.is_closed = true;
        if let Some(reader) = ends.reader.take() {
            reader.wake();
        }
    }

    fn has_got(&self, bytes: &[u8]) -> bool {
        self.0.lock().from_node.ends_with(bytes)
    }
}

/// A node with one listener.
struct Node {
    metrics: Arc<Metrics>,
    acceptor: Acceptor,
    shared: Arc<Shared>,
}

impl Node {
    fn new(session: Settings) -> Self {
        let metrics = Arc::new(Metrics::new());
        Self::around(Broker::for_tests(Arc::clone(&metrics), None), metrics, session)
    }

    fn around(broker: Arc<Broker>, metrics: Arc<Metrics>, session: Settings) -> Self {
        let shared = Shared::start(broker, Arc::clone(&metrics), &Tasks::new());
        let acceptor =
            Acceptor::new(Arc::clone(&shared), Listener::new(([127, 0, 0, 1], 0).into()), &Arc::new(session));
        Self { metrics, acceptor, shared }
    }

    /// A client of MQTT 3.1.1 that is connected.
    async fn client(&self, name: u8) -> Stream {
        let stream = self.arrive(&[0x10, 13, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, 1, name]);
        until(|| stream.has_got(&[0x20, 2, 0, 0])).await;
        stream
    }

    /// Opens a connection and sends these bytes on it.
    fn arrive(&self, bytes: &[u8]) -> Stream {
        let stream = Stream::default();
        self.acceptor.accept(Box::new(stream.clone()), ADDRESS);
        stream.send(bytes);
        stream
    }

    fn received(&self) -> u64 {
        self.metrics.messages_received.get()
    }
}

/// Yields to other tasks until the condition holds.
async fn until(is_so: impl Fn() -> bool) {
    let turns = async {
        while !is_so() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), turns).await.expect("it becomes so");
}

/// A SUBSCRIBE for every filter of `levels` levels, each `a` or `+`.
fn subscribe_overlapping(levels: u32) -> Vec<u8> {
    let mut body = vec![0, 1];
    for number in 0..1_u32 << levels {
        let filter: Vec<&str> =
            (0..levels).map(|level| if number >> level & 1 == 0 { "a" } else { "+" }).collect();
        push_text(&mut body, &filter.join("/"));
        body.push(0);
    }
    packet(0x82, &body)
}

fn publish(topic: &str) -> Vec<u8> {
    let mut body = Vec::new();
    push_text(&mut body, topic);
    packet(0x30, &body)
}

fn push_text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&u16::try_from(text.len()).unwrap().to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).unwrap();
    // The Remaining Length, padded to three bytes.
    let digits = [len & 0x7F | 0x80, len >> 7 & 0x7F | 0x80, len >> 14].map(|it| it as u8);
    let digits: &[u8] = match len {
        0..=0x7F => &[len as u8],
        _ => &digits,
    };
    [&[first], digits, body].concat()
}

#[tokio::test]
async fn expensive_publishes_do_not_starve_other_clients() {
    const MESSAGES: u64 = 200;
    let node = Node::new(Settings::default());
    let reader = node.client(b'r').await;
    reader.send(&subscribe_overlapping(12));
    until(|| reader.0.lock().from_node.len() > 4_096).await;
    let (publisher, other) = (node.client(b'p').await, node.client(b'o').await);
    // All packets arrive in one read.
    publisher.send(&publish("a/a/a/a/a/a/a/a/a/a/a/a").repeat(MESSAGES as usize));
    other.send(&PINGREQ);
    until(|| other.has_got(&PINGRESP)).await;
    assert!((1..MESSAGES / 2).contains(&node.received()), "{} messages before", node.received());
    // The backlog is handled without further input.
    until(|| node.received() == MESSAGES).await;
    publisher.send(&PINGREQ);
    until(|| publisher.has_got(&PINGRESP)).await;
}

#[tokio::test(start_paused = true)]
async fn rate_limited_client_that_closes_is_removed_at_once() {
    let node = Node::new(Settings { message_rate_max: 1, ..Settings::default() });
    let client = node.client(b'c').await;
    let packet = publish("t");
    // More than the node reads after the close.
    let sent = packet.len() * 20_000;
    let began = flockmq_runtime::net::clock::now();
    client.send(&packet.repeat(sent / packet.len()));
    until(|| node.received() == 1).await;
    assert_eq!(node.metrics.connections.get(), 1);
    client.close();
    until(|| node.metrics.connections.get() == 0).await;
    assert!(
        flockmq_runtime::net::clock::now() < began + Duration::from_secs(1),
        "no second message was within the rate"
    );
    let read = sent - client.0.lock().to_node.len();
    assert!((64 << 10..=68 << 10).contains(&read), "{read} bytes were read");
    assert_eq!(node.received(), (read / packet.len()) as u64);
}

#[tokio::test(start_paused = true)]
async fn rate_limited_publishes_are_delivered_when_the_client_closes() {
    let node = Node::new(Settings { message_rate_max: 1, ..Settings::default() });
    let (reader, client) = (node.client(b'r').await, node.client(b'c').await);
    let mut subscribe = vec![0, 1];
    push_text(&mut subscribe, "t");
    reader.send(&packet(0x82, &[&subscribe[..], &[0]].concat()));
    until(|| reader.has_got(&[0x90, 3, 0, 1, 0])).await;
    client.send(&publish("t").repeat(400));
    client.close();
    until(|| node.metrics.connections.get() == 1).await;
    assert_eq!(node.received(), 400);
    assert!(reader.has_got(&publish("t").repeat(400)));
}

/// Failed writes of acknowledgements do not stop the handling of packets already sent.
#[tokio::test(start_paused = true)]
async fn publishes_are_handled_after_a_connection_reset() {
    for (message_rate_max, messages) in [(1, 2_000), (0, 100_000)] {
        let node = Node::new(Settings { message_rate_max, ..Settings::default() });
        let (reader, client) = (node.client(b'r').await, node.client(b'c').await);
        let mut body = Vec::new();
        push_text(&mut body, "t");
        body.extend([0, 1]);
        // More than the node reads before the reset.
        client.send(&packet(0x32, &body).repeat(messages));
        until(|| node.received() > 0).await;
        client.reset();
        until(|| node.metrics.connections.get() == 1).await;
        assert_eq!(node.received(), messages as u64);
        drop(reader);
    }
}

/// A packet that arrived before the Keep Alive deadline counts, even if it is read later [MQTT5-3.1.2-22].
#[tokio::test(start_paused = true)]
async fn keep_alive_counts_packets_that_the_node_reads_late() {
    const KEEP_ALIVE: u8 = 10;
    let node = Node::new(Settings::default());
    let client = node.arrive(&[0x10, 13, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, KEEP_ALIVE, 0, 1, b'c']);
    until(|| client.has_got(&[0x20, 2, 0, 0])).await;
    client.send_unheard(&PINGREQ, false);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(client.has_got(&PINGRESP), "it was heard when its time was up");
    assert_eq!(node.metrics.connections.get(), 1);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(node.metrics.connections.get(), 0, "it has said nothing since");
}

//! The broker under test behind its server, with streams instead of sockets. Clients do not wait until their bytes are read, and the
//! node notices the end of an old connection later than the new one.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flockmq::auth::{self, Authenticator};
use flockmq::broker::{Broker, Settings};
use flockmq::metrics::Metrics;
use flockmq::net::clock;
use flockmq::server::{Acceptor, Listener, Shared, Socket};
use flockmq::tasks::Tasks;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::CLIENTS;
use super::pipe::Pipe;
use super::subject::Input;
use crate::packets::Version;
use crate::text;

/// Number of scheduler yields after which the node is idle.
const TURNS: usize = 40;

/// The client's end of a connection.
struct Connection {
    pipe: Arc<Pipe>,
    ear: Arc<Ear>,
    version: Version,
    received: Vec<u8>,
    /// Whether the node has run since the CONNECT was sent.
    is_known: bool,
}

/// Whether the node's runtime notices bytes and the end of a connection.
#[derive(Default)]
struct Ear {
    is_open: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Ear {
    fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
        self.waiting.lock().drain(..).for_each(Waker::wake);
    }

    fn close(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }

    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if self.is_open.load(Ordering::Relaxed) {
            return Poll::Ready(());
        }
        self.waiting.lock().push(context.waker().clone());
        Poll::Pending
    }
}

/// A stream whose bytes and end the node notices late.
struct Late {
    socket: Box<dyn Socket>,
    ear: Arc<Ear>,
}

impl Socket for Late {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.ear.poll(context) {
            Poll::Ready(()) => self.socket.poll_read_ready(context),
            Poll::Pending => Poll::Pending,
        }
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {
            std::future::poll_fn(|context| self.ear.poll(context)).await;
            self.socket.hung_up().await;
        })
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(context)
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        match self.ear.is_open.load(Ordering::Relaxed) {
            true => self.socket.try_read(into),
            false => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn has_bytes(&self) -> bool {
        self.socket.has_bytes()
    }

    fn look_at_bytes(&self, into: &mut [u8]) -> usize {
        self.socket.look_at_bytes(into)
    }

    fn read_arrived(&self, into: &mut [u8]) -> io::Result<usize> {
        self.socket.read_arrived(into)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.try_write(bytes)
    }

    fn finish(&self) {
        self.socket.finish();
    }
}

/// The node and its clients.
pub(super) struct Served {
    runtime: Runtime,
    broker: Arc<Broker>,
    metrics: Arc<Metrics>,
    acceptor: Acceptor,
    connections: [Option<Connection>; CLIENTS],
    /// Connections that their clients have closed or replaced.
    left: Vec<Connection>,
}

impl Served {
    pub(super) fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O can be built");
        let settings = Settings { sys_interval: Duration::ZERO, ..Settings::default() };
        let authenticator = Authenticator::new(&auth::Settings::default()).expect("nothing to read");
        let metrics = Arc::new(Metrics::new());
        let broker = Arc::new(Broker::new(settings, authenticator, Arc::clone(&metrics), None));
        let acceptor = {
            let _runtime = runtime.enter();
            let shared = Shared::start(Arc::clone(&broker), Arc::clone(&metrics), &Tasks::new());
            Acceptor::new(shared, Listener::new(([127, 0, 0, 1], 0).into()), &Arc::default())
        };
        Self { runtime, broker, metrics, acceptor, connections: [const { None }; CLIENTS], left: Vec::new() }
    }

    /// Sends a client's packets. The node has not seen them when this returns.
    pub(super) fn send(&mut self, input: &Input) {
        match input {
            Input::Connect { client, version, bytes, .. } => {
                self.leave(*client);
                let pipe = Pipe::new(Arc::new(AtomicU64::new(0)));
                let ear = Arc::new(Ear::default());
                ear.open();
                pipe.send(bytes);
                let socket = Late { socket: pipe.server_end(), ear: Arc::clone(&ear) };
                let _runtime = self.runtime.enter();
                self.acceptor.accept(Box::new(socket), ([127, 0, 0, 1], 50_000).into());
                let connection =
                    Connection { pipe, ear, version: *version, received: Vec::new(), is_known: false };
                self.connections[*client] = Some(connection);
            }
            Input::Bytes { client, bytes } => {
                if let Some(connection) = &self.connections[*client] {
                    connection.pipe.send(bytes);
                }
            }
            Input::Drop { client } => self.leave(*client),
            Input::Stall { .. } | Input::Unstall { .. } => panic!("these clients read what they are sent"),
            Input::Advance { seconds } => {
                for _ in 0..*seconds {
                    self.runtime.block_on(tokio::time::advance(Duration::from_secs(1)));
                    let _runtime = self.runtime.enter();
                    while self.broker.on_tick(clock::now()) {}
                }
            }
        }
    }

    /// The client closes. Its bytes have arrived, and the node notices them later than a new connection.
    pub(super) fn leave(&mut self, client: usize) {
        if let Some(connection) = self.connections[client].take() {
            connection.pipe.end();
            if connection.is_known {
                connection.ear.close();
            }
            self.left.push(connection);
        }
    }

    /// Runs the node until idle: first with the closed connections hidden from it, then with them visible.
    pub(super) fn settle(&mut self) {
        self.turn();
        self.left.drain(..).for_each(|connection| connection.ear.open());
        self.turn();
        self.connections.iter_mut().flatten().for_each(|connection| connection.is_known = true);
    }

    fn turn(&self) {
        self.runtime.block_on(async {
            for _ in 0..TURNS {
                tokio::task::yield_now().await;
            }
        });
    }

    /// Lines that came on the client's connection since the last call.
    pub(super) fn lines(&mut self, client: usize) -> Vec<String> {
        let Some(connection) = &mut self.connections[client] else { return Vec::new() };
        connection.received.extend(connection.pipe.take());
        let received = &mut connection.received;
        std::iter::from_fn(|| text::take(received, connection.version)).map(|(line, _)| line).collect()
    }

    /// Asserts that the ledger balances: every copy is delivered, dropped, handed over or still queued.
    pub(super) fn check_ledger(&self, at: &str) {
        let ledger = &self.metrics.ledger;
        assert_eq!(ledger.difference(), 0, "{at}: {:#?}", ledger.report());
    }
}

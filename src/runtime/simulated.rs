//! Per-node faults for the simulation: pausing all of a node's tasks, like SIGSTOP, and dropping or
//! duplicating its datagrams. Not part of a normal build.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

tokio::task_local! {
    /// The node whose task is running.
    static NODE: Arc<Node>;
}

/// The fault applied to a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Sent normally.
    Sent,
    /// Dropped.
    Lost,
    /// Sent twice; the copies may be reordered with each other and with other datagrams.
    Doubled,
    /// Sent together with a replay of the previous datagram.
    Repeated,
}

type Judge = dyn Fn(SocketAddr) -> Fate + Send + Sync;

/// One incarnation of a simulated node.
pub struct Node {
    /// Chooses the fault for a datagram by its destination.
    judge: Box<Judge>,
    pause: Mutex<Pause>,
    next_task: AtomicU64,
    polls: AtomicU64,
}

#[derive(Default)]
struct Pause {
    is_paused: bool,
    /// Tasks that were woken during the pause.
    waiting: BTreeMap<u64, Waker>,
}

impl Node {
    /// Creates a running node; `judge` chooses the fault for each datagram by its destination.
    pub fn new(judge: impl Fn(SocketAddr) -> Fate + Send + Sync + 'static) -> Arc<Self> {
        let (judge, pause, next_task) = (Box::new(judge), Mutex::default(), AtomicU64::new(0));
        Arc::new(Self { judge, pause, next_task, polls: AtomicU64::new(0) })
    }

    /// Pauses all of the node's tasks. Their input and timers wait.
    pub fn pause(&self) {
        self.pause.lock().is_paused = true;
    }

    /// The number of times that its tasks were polled.
    #[doc(hidden)]
    pub fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Resumes the node's tasks.
    pub fn resume(&self) {
        let waiting = {
            let mut pause = self.pause.lock();
            pause.is_paused = false;
            std::mem::take(&mut pause.waiting)
        };
        waiting.into_values().for_each(Waker::wake);
    }

    /// Runs a task as part of this node, including the tasks it spawns and the sockets it binds.
    pub fn run<F: Future>(self: &Arc<Self>, task: F) -> impl Future<Output = F::Output> {
        OfNode {
            number: self.next_task.fetch_add(1, Ordering::Relaxed),
            node: Arc::clone(self),
            task: Box::pin(task),
        }
    }

    fn is_paused(&self, task: u64, waker: &Waker) -> bool {
        let mut pause = self.pause.lock();
        if pause.is_paused {
            pause.waiting.insert(task, waker.clone());
        }
        pause.is_paused
    }

    fn judge(&self, to: SocketAddr) -> Fate {
        (self.judge)(to)
    }
}

/// A task of a node. While the node is paused it is not polled, whatever wakes it.
struct OfNode<F> {
    number: u64,
    node: Arc<Node>,
    task: Pin<Box<F>>,
}

impl<F: Future> Future for OfNode<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.node.is_paused(self.number, context.waker()) {
            return Poll::Pending;
        }
        self.node.polls.fetch_add(1, Ordering::Relaxed);
        let node = Arc::clone(&self.node);
        NODE.sync_scope(node, || self.task.as_mut().poll(context))
    }
}

/// Assigns a task to the node of the spawning task, if that has one.
pub(crate) fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    let node = current();
    async move {
        match node {
            Some(node) => node.run(task).await,
            None => task.await,
        }
    }
}

/// The node whose task is running.
fn current() -> Option<Arc<Node>> {
    NODE.try_with(Arc::clone).ok()
}

/// A simulated UDP socket that applies its node's datagram faults. The gossip library spawns its own task, so
/// a pause stops that task here, at its next send or receive.
pub struct UdpSocket {
    socket: turmoil::net::UdpSocket,
    node: Option<Arc<Node>>,
    sent_last: Mutex<Option<(Vec<u8>, SocketAddr)>>,
}

impl UdpSocket {
    /// Binds a socket for the node whose task is running.
    ///
    /// # Errors
    /// The address is taken.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = turmoil::net::UdpSocket::bind(address).await?;
        Ok(Self { socket, node: current(), sent_last: Mutex::default() })
    }

    /// The bound address.
    ///
    /// # Errors
    /// Never.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Sends a datagram, subject to the node's faults.
    ///
    /// # Errors
    /// There is nothing at that address.
    pub async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.of_node(async {}).await;
        let fate = self.node.as_ref().map_or(Fate::Sent, |node| node.judge(to));
        if fate == Fate::Lost {
            return Ok(datagram.len());
        }
        if fate == Fate::Doubled {
            self.socket.send_to(datagram, to).await?;
        }
        let before = self.sent_last.lock().replace((datagram.to_vec(), to));
        if fate == Fate::Repeated
            && let Some((datagram, to)) = before
        {
            self.socket.send_to(&datagram, to).await?;
        }
        self.socket.send_to(datagram, to).await
    }

    /// Waits for a datagram.
    ///
    /// # Errors
    /// Never.
    pub async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.of_node(self.socket.recv_from(buffer)).await
    }

    async fn of_node<T>(&self, task: impl Future<Output = T>) -> T {
        match &self.node {
            Some(node) => node.run(task).await,
            None => task.await,
        }
    }
}

//! A network between two nodes that the test can break.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use flockmq_runtime::net::mesh::{TcpListener, TcpStream};
use flockmq_runtime::tasks::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

pub(super) struct Proxy {
    pub(super) address: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// Grows with each cut; connections of an older number end.
    cuts: watch::Sender<u64>,
    frozen: watch::Sender<bool>,
    refuses: AtomicBool,
    corrupts: AtomicBool,
    /// Bytes that a connection carries in each direction before it breaks; 0: as many as come.
    limit: AtomicUsize,
    /// Whether a connection carries less than a megabyte per second.
    is_slow: AtomicBool,
    accepted: AtomicU64,
}

impl Proxy {
    /// An address that leads nowhere yet.
    pub(super) async fn unbound() -> (Self, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (Self { address, state: Arc::default() }, listener)
    }

    /// Lets what is dialed there through to `target`.
    pub(super) fn lead_to(&self, listener: TcpListener, target: SocketAddr) {
        let accepting = Arc::clone(&self.state);
        Tasks::new().spawn("proxy", async move {
            while let Ok((stream, _)) = listener.accept().await {
                if !accepting.refuses.load(Ordering::SeqCst) {
                    accepting.accepted.fetch_add(1, Ordering::SeqCst);
                    let state = Arc::clone(&accepting);
                    Tasks::new().spawn("proxied", async move { state.run(stream, target).await });
                }
            }
        });
    }

    /// Pauses or resumes all traffic without closing connections.
    pub(super) fn freeze(&self, frozen: bool) {
        self.state.frozen.send_replace(frozen);
    }

    /// Breaks every connection; what is in flight is lost.
    pub(super) fn cut(&self) {
        self.state.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Refuses new connections, or no longer.
    pub(super) fn refuse(&self, refuses: bool) {
        self.state.refuses.store(refuses, Ordering::SeqCst);
        if refuses {
            self.cut();
        }
    }

    /// Breaks each connection that has carried so many bytes in one direction.
    pub(super) fn limit(&self, bytes: usize) {
        self.state.limit.store(bytes, Ordering::SeqCst);
    }

    /// Carries less than a megabyte per second from now on.
    pub(super) fn slow_down(&self) {
        self.state.is_slow.store(true, Ordering::SeqCst);
    }

    /// Damages one byte of what passes next.
    pub(super) fn corrupt_once(&self) {
        self.state.corrupts.store(true, Ordering::SeqCst);
    }

    /// Connections that were let through.
    pub(super) fn accepted(&self) -> u64 {
        self.state.accepted.load(Ordering::SeqCst)
    }
}

impl State {
    async fn run(&self, mut near: TcpStream, target: SocketAddr) {
        let mut cuts = self.cuts.subscribe();
        let Ok(mut far) = TcpStream::connect(target).await else { return };
        let (mut near_read, mut near_write) = near.split();
        let (mut far_read, mut far_write) = far.split();
        let there = async {
            // Small pieces, so that a cut meets the middle of something.
            let (mut buffer, mut passed) = ([0; 1_000], 0);
            while let Ok(read @ 1..) = near_read.read(&mut buffer).await {
                passed += read;
                if self.is_over(passed) {
                    break;
                }
                if self.corrupts.swap(false, Ordering::SeqCst) {
                    buffer[read / 2] ^= 1;
                }
                self.thawed().await;
                if self.is_slow.load(Ordering::SeqCst) {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if far_write.write_all(&buffer[..read]).await.is_err() {
                    break;
                }
            }
        };
        let back = async {
            let (mut buffer, mut passed) = ([0; 1_000], 0);
            while let Ok(read @ 1..) = far_read.read(&mut buffer).await {
                passed += read;
                if self.is_over(passed) {
                    break;
                }
                self.thawed().await;
                if near_write.write_all(&buffer[..read]).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = there => {}
            () = back => {}
            _ = cuts.changed() => {}
        }
    }

    fn is_over(&self, passed: usize) -> bool {
        let limit = self.limit.load(Ordering::SeqCst);
        0 < limit && limit < passed
    }

    async fn thawed(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.frozen.subscribe().wait_for(|frozen| !frozen).await;
    }
}

//! Name resolution. The system resolver blocks uninterruptibly while no name server answers, so each name has
//! at most one lookup in flight, on a detached thread that does not delay process exit.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::clock;

/// Most concurrent lookups. Each occupies a thread until it is answered.
const LOOKUPS_MAX: usize = 64;

/// The system's resolver: hosts file, name servers.
static SYSTEM: Lookups = Lookups::new(|address| Ok(address.to_socket_addrs()?.collect()));

/// Resolves `host:port`. If the future is dropped, the lookup continues and the next caller can join it.
///
/// # Errors
/// The name has no address, or too many other lookups are in flight.
pub async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    finish(SYSTEM.begin(address)).await
}

/// Resolves all addresses concurrently, with `limit` as the overall timeout.
pub async fn look_up_all(
    addresses: Vec<String>,
    limit: Duration,
) -> Vec<(String, io::Result<Vec<SocketAddr>>)> {
    let deadline = clock::now() + limit;
    let begun: Vec<_> = addresses.iter().map(|address| SYSTEM.begin(address)).collect();
    let mut found = Vec::with_capacity(addresses.len());
    for (address, lookup) in addresses.into_iter().zip(begun) {
        let outcome = timeout_at(deadline.into(), finish(lookup)).await;
        found.push((address, outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))));
    }
    found
}

/// Connects to the first address of `host:port` that answers.
///
/// # Errors
/// The name has no address, or every attempt failed; returns the last error.
pub async fn connect<T, F>(address: &str, connect: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut outcome = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    for found in look_up(address).await? {
        outcome = connect(found).await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

async fn finish(lookup: io::Result<oneshot::Receiver<Found>>) -> io::Result<Vec<SocketAddr>> {
    let found =
        lookup?.await.unwrap_or_else(|_| Err((io::ErrorKind::Other, "the DNS lookup failed".to_owned())));
    found.map_err(|(kind, text)| io::Error::new(kind, text))
}

type Found = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

/// Lookups in flight, with their waiters.
struct Lookups {
    running: Mutex<BTreeMap<String, Vec<oneshot::Sender<Found>>>>,
    resolve: fn(&str) -> io::Result<Vec<SocketAddr>>,
}

impl Lookups {
    const fn new(resolve: fn(&str) -> io::Result<Vec<SocketAddr>>) -> Self {
        Self { running: Mutex::new(BTreeMap::new()), resolve }
    }

    /// Joins the lookup in flight for this name, or starts one.
    fn begin(&'static self, address: &str) -> io::Result<oneshot::Receiver<Found>> {
        let (waiter, found) = oneshot::channel();
        if let Ok(address) = address.parse() {
            // Cannot fail: the receiver is still in scope.
            let _ = waiter.send(Ok(vec![address]));
            return Ok(found);
        }
        let mut running = self.running.lock();
        if let Some(waiters) = running.get_mut(address) {
            waiters.retain(|waiter| !waiter.is_closed());
            waiters.push(waiter);
            return Ok(found);
        }
        if LOOKUPS_MAX <= running.len() {
            return Err(io::Error::other("too many DNS lookups are pending: is the name server responding?"));
        }
        let name = address.to_owned();
        std::thread::Builder::new().name("look-up".to_owned()).spawn(move || self.run(&name))?;
        running.insert(address.to_owned(), vec![waiter]);
        Ok(found)
    }

    fn run(&self, address: &str) {
        let found = (self.resolve)(address).map_err(|error| (error.kind(), error.to_string()));
        for waiter in self.running.lock().remove(address).unwrap_or_default() {
            // The waiter may have given up.
            let _ = waiter.send(found.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    static ASKED: AtomicUsize = AtomicUsize::new(0);
    static SILENCE: Mutex<()> = Mutex::new(());

    fn silent(address: &str) -> io::Result<Vec<SocketAddr>> {
        ASKED.fetch_add(1, Ordering::SeqCst);
        drop(SILENCE.lock());
        let is_known = address.starts_with("known");
        if is_known { Ok(vec![([10, 0, 0, 1], 7).into()]) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    #[tokio::test(start_paused = true)]
    #[expect(clippy::await_holding_lock, reason = "the look-up on another thread stands still for as long")]
    async fn a_name_is_looked_up_once_at_a_time_however_often_it_is_asked_for() {
        static NAMES: Lookups = Lookups::new(silent);
        let silence = SILENCE.lock();
        for _ in 0..100 {
            let outcome = timeout(Duration::from_millis(200), finish(NAMES.begin("known:7"))).await;
            assert!(outcome.is_err(), "nobody answers");
        }
        assert_eq!(NAMES.running.lock()["known:7"].len(), 1, "those who gave up are forgotten");
        let (known, unknown) = (NAMES.begin("known:7").unwrap(), NAMES.begin("unknown:7").unwrap());
        drop(silence);
        assert_eq!(known.await.unwrap(), Ok(vec![([10, 0, 0, 1], 7).into()]));
        assert_eq!(unknown.await.unwrap().unwrap_err().0, io::ErrorKind::NotFound);
        assert_eq!(ASKED.load(Ordering::SeqCst), 2);
        assert!(finish(NAMES.begin("known:7")).await.is_ok(), "and again afterwards");
        assert_eq!(ASKED.load(Ordering::SeqCst), 3);
    }

    #[tokio::test]
    async fn ip_address_needs_no_dns_lookup() {
        static NAMES: Lookups = Lookups::new(|_| Err(io::ErrorKind::NotFound.into()));
        assert_eq!(
            finish(NAMES.begin("[::1]:7946")).await.unwrap(),
            [SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], 7946))]
        );
    }
}

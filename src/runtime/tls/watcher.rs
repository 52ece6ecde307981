//! Replaces certificates when their files change, and reports broken files and the days until expiry.
//!
//! Files are polled. Unlike change notifications, polling also follows the swapped links of certbot and
//! Kubernetes, and works on network file systems.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::certificates::Certificates;
use super::files::{FileError, Fingerprint};
use crate::metrics::{CertificateLabels, Metrics, ServerLabel, label_value};
use crate::net::clock;
use crate::tasks::Tasks;
use crate::{error, info, warn};

const POLL_PAUSE: Duration = Duration::from_secs(1);
const DAY_SECONDS: f64 = 86_400.0;
/// A certificate with fewer days left gets one warning a day.
const WARNING_DAYS: f64 = 14.0;

/// Watches the files of all TLS servers of a node. Clones share the list.
#[derive(Clone, Debug)]
pub struct Watcher {
    metrics: Arc<Metrics>,
    watched: Arc<Mutex<Vec<Watched>>>,
    /// Kept apart from `watched`, which is locked while files are read.
    concerns: Arc<Mutex<Vec<Concern>>>,
    is_started: Arc<AtomicBool>,
}

/// A problem with the TLS files of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// The name of a listener, `http` or `cluster`.
    pub server: String,
    /// The problem, as a clause.
    pub text: String,
    /// Whether a certificate in force has expired.
    pub has_expired: bool,
    /// Whether the only problem is that a certificate will soon expire.
    is_early: bool,
}

#[derive(Debug)]
struct Watched {
    certificates: Arc<Certificates>,
    /// The state of the files at the previous poll.
    seen: Vec<Option<Fingerprint>>,
    /// The fault of the files in that state.
    broken: Option<FileError>,
    /// The labels of the expiry metric that were set last.
    labels: Vec<CertificateLabels>,
    /// The day of the last warning about expiry, counted from 1970.
    warned_on: u64,
}

impl Watcher {
    /// A watcher without servers.
    #[must_use]
    pub fn new(metrics: &Arc<Metrics>) -> Self {
        Self {
            metrics: Arc::clone(metrics),
            watched: Arc::default(),
            concerns: Arc::default(),
            is_started: Arc::default(),
        }
    }

    /// Watches one more server.
    pub fn add(&self, certificates: &Arc<Certificates>) {
        let mut watched = Watched {
            certificates: Arc::clone(certificates),
            seen: certificates.loaded().fingerprints.clone(),
            broken: None,
            labels: Vec::new(),
            warned_on: 0,
        };
        watched.report(&self.metrics, clock::unix_ms());
        self.watched.lock().push(watched);
    }

    /// Stops watching a server that has closed, and removes its metrics.
    pub fn remove(&self, certificates: &Arc<Certificates>) {
        for gone in self.watched.lock().extract_if(.., |it| Arc::ptr_eq(&it.certificates, certificates)) {
            gone.labels.iter().for_each(|label| _ = self.metrics.tls.days_left.remove(label));
            self.metrics.tls.files_broken.remove(&ServerLabel { server: label_value(certificates.name()) });
        }
    }

    /// One sentence for each server whose files are broken or whose certificate has expired.
    #[must_use]
    pub fn alarms(&self) -> Vec<String> {
        self.concerns.lock().iter().filter(|it| !it.is_early).map(|it| it.text.clone()).collect()
    }

    /// The problems of [`Watcher::alarms`], and the certificates that will soon expire.
    #[must_use]
    pub fn concerns(&self) -> Vec<Concern> {
        self.concerns.lock().clone()
    }

    /// Polls until the node stops. Does nothing if no server was added, or if it polls already.
    pub fn start(&self, tasks: &Tasks) {
        if self.watched.lock().is_empty() || self.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        let (this, own) = (self.clone(), tasks.clone());
        tasks.spawn("certificates", async move {
            while own.stopping().run_until_cancelled(tokio::time::sleep(POLL_PAUSE)).await.is_some() {
                let this = this.clone();
                own.compute("certificates", move || this.poll(clock::unix_ms())).await;
            }
        });
    }

    pub(super) fn poll(&self, unix_ms: u64) {
        let mut concerns = Vec::new();
        for watched in self.watched.lock().iter_mut() {
            watched.poll();
            watched.report(&self.metrics, unix_ms);
            concerns.extend(watched.concern(unix_ms));
        }
        *self.concerns.lock() = concerns;
    }
}

impl Watched {
    /// Reads changed files once they have been the same for two polls, since a certificate and its key are
    /// written one after the other.
    fn poll(&mut self) {
        let (server, current) = (self.certificates.name(), self.certificates.loaded());
        let found: Vec<_> = current.settings.paths().map(Fingerprint::of).collect();
        let is_steady = std::mem::replace(&mut self.seen, found) == self.seen;
        if !is_steady || self.seen == current.fingerprints {
            self.broken = None;
            return;
        }
        if self.broken.is_some() {
            return;
        }
        match current.read_again() {
            Ok(loaded) => {
                self.certificates.replace_if(&current, loaded);
                info!(server, "TLS files reloaded");
            }
            Err(error) => {
                error!(server, %error, "new TLS files are invalid: keeping the old ones");
                self.broken = Some(error);
            }
        }
    }

    fn report(&mut self, metrics: &Metrics, unix_ms: u64) {
        let (server, loaded) = (self.certificates.name(), self.certificates.loaded());
        let label = ServerLabel { server: label_value(server) };
        metrics.tls.files_broken.get_or_create(&label).set(self.broken.is_some().into());
        let today = unix_ms / 86_400_000;
        let has_warned = self.warned_on == today;
        let mut labels = Vec::new();
        for (path, end) in &loaded.expiries {
            let days_left = (*end as f64 - unix_ms as f64 / 1_000.0) / DAY_SECONDS;
            let file = path.display().to_string();
            if days_left < WARNING_DAYS && !has_warned {
                self.warned_on = today;
                warn!(
                    server,
                    file,
                    days_left = days_left.floor(),
                    "a certificate expires soon, or has expired"
                );
            }
            let label = CertificateLabels { server: label.server.clone(), file: label_value(&file) };
            metrics.tls.days_left.get_or_create(&label).set(days_left);
            labels.push(label);
        }
        for gone in self.labels.iter().filter(|old| !labels.contains(old)) {
            metrics.tls.days_left.remove(gone);
        }
        self.labels = labels;
    }

    fn concern(&self, unix_ms: u64) -> Option<Concern> {
        let (server, loaded) = (self.certificates.name().to_owned(), self.certificates.loaded());
        let has_expired = loaded.expired(unix_ms).next().is_some();
        if let Some(text) = self.alarm(unix_ms) {
            return Some(Concern { server, text, has_expired, is_early: false });
        }
        let (path, end) = loaded.expiries.iter().min_by_key(|(_, end)| *end)?;
        let days_left = (*end as f64 - unix_ms as f64 / 1_000.0) / DAY_SECONDS;
        let text = format!("the certificate {} of {server} expires in {days_left:.1} days", path.display());
        (days_left < WARNING_DAYS).then_some(Concern { server, text, has_expired, is_early: true })
    }

    fn alarm(&self, unix_ms: u64) -> Option<String> {
        let server = self.certificates.name();
        if let Some(error) = &self.broken {
            return Some(format!(
                "{server} keeps its old TLS files, because the new ones are invalid: {error}"
            ));
        }
        let loaded = self.certificates.loaded();
        let expired = loaded.expired(unix_ms).next()?;
        Some(format!("a certificate of {server} has expired: replace {}", expired.display()))
    }
}

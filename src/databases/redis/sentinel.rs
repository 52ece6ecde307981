//! Follows the primary that Redis Sentinel names.
//!
//! One thread asks all sentinels again and again, so that no request waits for one that is down. While none answers,
//! the last primary stays in use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use flockmq_runtime::net::clock;
use flockmq_runtime::{info, warn};
use redis::Value;
use rustls::ClientConfig;
use tokio::sync::watch;

use super::blocking::finish;
use super::connection::{RedisConnection, RedisFailure};
use super::connector::{Account, Dialer};
use crate::{Address, SentinelSettings};

/// Pause between two rounds of requests.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// Longest silence of one sentinel.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Polling interval of a thread that waits for the first round.
const WAIT_PAUSE: Duration = Duration::from_millis(5);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// The sentinels of one primary. Their thread starts at the first request, and ends when this is dropped.
pub(super) struct Sentinels {
    settings: SentinelSettings,
    dialer: Dialer,
    own_account: Account,
    /// The account at Redis, for a sentinel that demands one although none is configured.
    redis_account: Arc<Account>,
    is_started: AtomicBool,
    view: watch::Sender<View>,
}

/// The outcome of the rounds so far. Sans-io.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct View {
    primary: Option<Primary>,
    /// The failures of the last round, if no sentinel has named a primary in it.
    failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Primary {
    address: Address,
    /// Each failover has a higher one.
    epoch: u64,
}

impl Sentinels {
    pub(super) fn new(
        settings: &SentinelSettings,
        tls: Option<Arc<ClientConfig>>,
        redis_account: &Arc<Account>,
    ) -> Arc<Self> {
        Arc::new(Self {
            settings: settings.clone(),
            dialer: Dialer { tls, timeout: TIMEOUT, response_bytes_max: RESPONSE_BYTES_MAX },
            own_account: Account::new(settings.user.clone(), settings.password.clone()),
            redis_account: Arc::clone(redis_account),
            is_started: AtomicBool::new(false),
            view: watch::Sender::default(),
        })
    }

    pub(super) fn is_primary(&self, address: &Address) -> bool {
        self.view.borrow().primary.as_ref().is_some_and(|it| it.address == *address)
    }

    /// The primary, after the first round.
    pub(super) async fn primary(self: &Arc<Self>) -> Result<Address, RedisFailure> {
        self.start()?;
        _ = self.view.subscribe().wait_for(View::is_known).await;
        self.view.borrow().address()
    }

    /// Like [`Sentinels::primary`], for a thread that blocks.
    pub(super) fn primary_blocking(self: &Arc<Self>, timeout: Duration) -> Result<Address, RedisFailure> {
        self.start()?;
        let until = clock::now() + timeout;
        while !self.view.borrow().is_known() && clock::now() < until {
            thread::sleep(WAIT_PAUSE);
        }
        self.view.borrow().address()
    }

    fn start(self: &Arc<Self>) -> Result<(), RedisFailure> {
        if !self.is_started.swap(true, Ordering::Relaxed) {
            let own = Arc::downgrade(self);
            let thread = thread::Builder::new().name("sentinel".to_owned()).spawn(move || Self::follow(&own));
            thread.inspect_err(|_| self.is_started.store(false, Ordering::Relaxed))?;
        }
        Ok(())
    }

    fn follow(own: &Weak<Self>) {
        let mut connections = Vec::new();
        while let Some(own) = own.upgrade() {
            connections.resize_with(own.settings.addresses.len(), || None);
            let answers = own.settings.addresses.iter().zip(&mut connections).map(|(address, connection)| {
                finish(own.ask(address, connection)).map_err(|failure| format!("{address}: {failure}"))
            });
            own.record(answers.collect());
            drop(own);
            thread::sleep(POLL_PAUSE);
        }
    }

    fn record(&self, answers: Vec<Result<Primary, String>>) {
        let before = self.view.borrow().clone();
        let (after, name) = (before.after(answers), &self.settings.name);
        if let (None, Some(cause)) = (&before.failure, &after.failure) {
            warn!(name, cause, "no sentinel reports the Redis primary");
        }
        if let (Ok(old), Ok(new)) = (before.address(), after.address())
            && old != new
        {
            info!(name, old = %old, new = %new, "the sentinels report a different Redis primary");
        }
        self.view.send_replace(after);
    }

    /// Asks one sentinel. Its connection is kept only after a success.
    async fn ask(
        &self,
        address: &Address,
        kept: &mut Option<RedisConnection>,
    ) -> Result<Primary, RedisFailure> {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => self.connect(address).await?,
        };
        let request = |what: &str| redis::cmd("SENTINEL").arg(what).arg(&self.settings.name).clone();
        // The epoch comes first, so that the address is at least as recent. Only the second request has the new
        // address from the moment of the promotion.
        let state = match connection.ask(&request("MASTER")).await {
            Err(failure) if failure.is_unexplained() => Value::Nil,
            state => state?,
        };
        let state: Vec<(String, String)> = redis::from_redis_value(state).unwrap_or_default();
        let epoch =
            state.iter().find(|(field, _)| field == "config-epoch").and_then(|(_, it)| it.parse().ok());
        let named = redis::from_redis_value(connection.ask(&request("GET-MASTER-ADDR-BY-NAME")).await?);
        let (host, port) =
            named.map_err(|_| RedisFailure::Unavailable("it monitors no primary of that name".into()))?;
        *kept = Some(connection);
        Ok(Primary { address: Address { host, port }, epoch: epoch.unwrap_or_default() })
    }

    async fn connect(&self, address: &Address) -> Result<RedisConnection, RedisFailure> {
        let mut connection = self.dialer.dial_blocking(address)?;
        self.own_account.log_in(&mut connection).await?;
        match connection.ask(&redis::cmd("PING")).await {
            Err(RedisFailure::Refused { code, .. }) if code == "NOAUTH" => {
                self.redis_account.log_in(&mut connection).await?;
            }
            Ok(_) | Err(RedisFailure::Refused { .. }) => {}
            Err(failure) => return Err(failure),
        }
        Ok(connection)
    }
}

impl View {
    fn is_known(&self) -> bool {
        self.primary.is_some() || self.failure.is_some()
    }

    fn address(&self) -> Result<Address, RedisFailure> {
        let cause = || self.failure.as_deref().unwrap_or("they did not respond in time");
        let unknown = || RedisFailure::Unavailable(format!("no sentinel reports the primary: {}", cause()));
        self.primary.as_ref().map(|it| it.address.clone()).ok_or_else(unknown)
    }

    /// The highest epoch wins, since a sentinel that is cut off goes on naming the former primary. Only a majority
    /// leads back to a lower one, as after the sentinels have lost their state.
    fn after(&self, answers: Vec<Result<Primary, String>>) -> Self {
        let named: Vec<&Primary> = answers.iter().flatten().collect();
        let known = self.primary.as_ref();
        let Some(newest) = named.iter().copied().max_by_key(|it| (it.epoch, Some(*it) == known)) else {
            let failures: Vec<&str> =
                answers.iter().filter_map(|it| it.as_ref().err()).map(String::as_str).collect();
            return Self { primary: self.primary.clone(), failure: Some(failures.join("; ")) };
        };
        let is_majority = answers.len() < 2 * named.len();
        let primary = known.filter(|known| newest.epoch < known.epoch && !is_majority).unwrap_or(newest);
        Self { primary: Some(primary.clone()), failure: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_epoch_names_the_primary_and_silence_changes_nothing() {
        let named = |port, epoch| Ok(Primary { address: Address { host: "a".to_owned(), port }, epoch });
        let down = || Err("down".to_owned());
        let mut view = View::default().after(vec![down(), down()]);
        assert_eq!(view.address().unwrap_err().to_string(), "no sentinel reports the primary: down; down");
        for (answers, port) in [
            ([named(1, 0), down(), down()], 1),
            ([named(1, 0), named(2, 1), named(1, 0)], 2),
            ([named(1, 0), down(), down()], 2),
            ([down(), down(), down()], 2),
            ([named(3, 0), named(3, 0), down()], 3),
        ] {
            view = view.after(answers.into());
            assert_eq!(view.address().unwrap().port, port);
        }
    }
}

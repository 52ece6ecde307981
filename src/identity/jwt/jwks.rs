//! Follows the JSON Web Key Set at a URL. Logins cause the fetches, and the last good set stays while the URL fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flockmq_runtime::net::clock;
use flockmq_runtime::net::http_client::HttpClient;
use flockmq_runtime::tasks::spawn_for_library;
use flockmq_runtime::warn;
use hyper::Request;
use tokio::sync::watch;
use tokio::time::timeout;

use super::keys::KeySet;
use super::token::Token;
use crate::LOG_TARGET;
use crate::endpoint::Endpoint;
use crate::settings::CommonSettings;
use crate::source::{ANSWER_BYTES_MAX, OpenError, SourceError};
use crate::template::Facts;

/// Shortest time between two fetches for unknown keys, and between two attempts while old keys serve.
const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// Time between two attempts while there are no keys.
const FIRST_FETCH_PAUSE: Duration = Duration::from_millis(500);
/// Time that a token of a known key waits for a fetch that might withdraw the key.
const KNOWN_KEY_WAIT_MAX: Duration = Duration::from_millis(500);

pub(super) struct RemoteKeys {
    source: Arc<str>,
    url: Endpoint,
    age_max: Duration,
    fetch_timeout: Duration,
    client: HttpClient,
    state: watch::Sender<State>,
}

#[derive(Clone, Default)]
struct State {
    keys: Option<Arc<KeySet>>,
    /// The cause for which the last fetch has failed.
    error: Option<String>,
    is_fetching: bool,
    /// The time from which any login causes a fetch; `None` for now.
    due_at: Option<Instant>,
    /// The time from which an unknown key causes a fetch; `None` for now.
    unknown_due_at: Option<Instant>,
}

impl RemoteKeys {
    pub(super) fn new(
        url: &Endpoint,
        age_max: Duration,
        common: &CommonSettings,
    ) -> Result<Arc<Self>, OpenError> {
        let tls = url.is_tls().then(|| common.tls.client_config()).transpose()?;
        Ok(Arc::new(Self {
            source: Arc::clone(&common.name),
            url: url.clone(),
            age_max,
            // A fetch ends before the chain's limit, which would count against the tokens of known keys too.
            fetch_timeout: common.timeout * 9 / 10,
            client: HttpClient::new(tls, common.timeout),
            state: watch::Sender::default(),
        }))
    }

    /// Whether one of the keys has signed the token.
    pub(super) async fn has_signed(
        self: &Arc<Self>,
        token: &Token<'_>,
        facts: &Facts<'_>,
    ) -> Result<bool, SourceError> {
        let before = self.state.borrow().clone();
        let is_signed = before.keys.as_ref().is_some_and(|keys| keys.has_signed(token));
        let is_known = is_signed || before.keys.as_ref().is_some_and(|keys| keys.has_key_of(token));
        let is_outdated = self.fetch_if_due(facts, !is_known && before.keys.is_some());
        if is_known && (!is_outdated || before.error.is_some()) {
            return Ok(is_signed);
        }
        let wait = if is_known { KNOWN_KEY_WAIT_MAX.min(self.fetch_timeout) } else { Duration::MAX };
        _ = timeout(wait, self.state.subscribe().wait_for(|state| !state.is_fetching)).await;
        let State { keys, error, .. } = self.state.borrow().clone();
        match (keys, error) {
            (None, error) => Err(SourceError::Unavailable(error.unwrap_or_default())),
            (Some(keys), _) if keys.has_signed(token) => Ok(true),
            (Some(_), Some(error)) if !is_known => Err(SourceError::BadAnswer(error)),
            (Some(_), _) => Ok(false),
        }
    }

    /// The problem of the key that the token names.
    pub(super) fn problem_of(&self, token: &Token<'_>) -> Option<String> {
        self.state.borrow().keys.as_ref()?.problem_of(token)
    }

    /// Fetches the keys, and leaves those in use as they are.
    pub(super) async fn probe(&self, facts: &Facts<'_>) -> Result<(), SourceError> {
        let request = self.url.request(facts, "").and_then(|it| it.body(Bytes::new()).ok());
        let fetched = self.fetch(request).await;
        fetched.map(drop).map_err(|cause| SourceError::Unavailable(format!("jwks_url: {cause}")))
    }

    /// Lets the next login fetch the keys.
    pub(super) fn outdate(&self) {
        self.state.send_modify(|state| (state.due_at, state.error) = (None, None));
    }

    /// Takes the keys from before a reload, in case the URL fails now.
    pub(super) fn inherit(&self, earlier: &Self) {
        let keys = earlier.state.borrow().keys.clone().filter(|_| self.url == earlier.url);
        self.state.send_modify(|state| state.keys = keys);
    }

    /// Starts a fetch if one is due. Returns whether the keys are outdated.
    fn fetch_if_due(self: &Arc<Self>, facts: &Facts<'_>, is_unknown: bool) -> bool {
        let (now, mut is_outdated) = (clock::now(), false);
        let begins = self.state.send_if_modified(|state| {
            let is_due = |time: Option<Instant>| time.is_none_or(|time| time <= now);
            is_outdated = is_due(state.due_at);
            let begins = !state.is_fetching && (is_outdated || (is_unknown && is_due(state.unknown_due_at)));
            if begins {
                state.is_fetching = true;
                state.due_at.get_or_insert(now);
                state.unknown_due_at = is_unknown.then_some(now + FETCH_PAUSE).or(state.unknown_due_at);
            }
            begins
        });
        if begins {
            let request = self.url.request(facts, "").and_then(|it| it.body(Bytes::new()).ok());
            // The task ends with its time limit, and outlives a client that hangs up.
            spawn_for_library(Arc::clone(self).update(request));
        }
        is_outdated
    }

    async fn update(self: Arc<Self>, request: Option<Request<Bytes>>) {
        let fetched = timeout(self.fetch_timeout, self.fetch(request)).await;
        let fetched = fetched.unwrap_or_else(|_| Err(SourceError::timed_out(self.fetch_timeout).to_string()));
        let fetched = fetched.map_err(|cause| format!("jwks_url: {cause}"));
        let earlier = self.state.borrow().keys.clone();
        let pause = match &fetched {
            Ok(keys) => {
                let is_new =
                    |cause: &&str| !earlier.iter().flat_map(|it| it.problems()).any(|it| it == *cause);
                for cause in keys.problems().filter(is_new) {
                    warn!(target: LOG_TARGET, source = &*self.source, cause, "a key of jwks_url is ignored");
                }
                self.age_max
            }
            Err(cause) if earlier.is_some() => {
                warn!(target: LOG_TARGET, source = &*self.source, cause, "an auth source keeps its previous keys");
                FETCH_PAUSE.min(self.age_max)
            }
            Err(_) => FIRST_FETCH_PAUSE,
        };
        self.state.send_modify(|state| {
            // A refresh during the fetch leaves the keys outdated.
            state.due_at = state.due_at.map(|_| clock::now() + pause);
            state.is_fetching = false;
            state.error = fetched.map(|keys| state.keys = Some(Arc::new(keys))).err();
        });
    }

    async fn fetch(&self, request: Option<Request<Bytes>>) -> Result<KeySet, String> {
        let request = request.ok_or("the URL is invalid")?;
        let response =
            self.client.send(request, ANSWER_BYTES_MAX).await.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("the status is {}", response.status().as_u16()));
        }
        KeySet::of_jwks(response.body())
    }
}

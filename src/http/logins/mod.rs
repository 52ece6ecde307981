//! Identifies the sender of a request: by the token of `http.token_file`, by an API key, or as a user of
//! `http.users_file`.
//!
//! Tokens are too long to be guessed, so a right one is accepted even from an address that is locked out. The
//! passwords of such an address are not looked at, because any answer would continue the guessing.

pub(crate) mod failures;
pub(crate) mod login_tokens;
pub(crate) mod token;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_api::ErrorCode;
use flockmq_auth::http_users::{LOGIN_PREFIX, User, Users};
use flockmq_auth::managed::{ApiKeys, KEY, KEY_PREFIX};
use flockmq_runtime::metrics::{Metrics, ReasonLabel};
use flockmq_runtime::net::clock;
use flockmq_runtime::net::places::Source;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::failures::{FAILURES_MAX, FailedLogins};
use self::login_tokens::{LoginTokens, TokenError};
use self::token::{Claim, Token, credentials};
use crate::counters::HttpMetrics;
use crate::responses::refuse;

/// Most password checks at a time. One leaves the other cores to the clients, and lets no guess pass the limit on
/// failures while another is being checked.
const PASSWORD_CHECKS_MAX: usize = 1;

/// The token, the users and the keys that the server accepts. Clones share them, so a renewal reaches all.
#[derive(Clone, Debug, Default)]
pub struct Accounts {
    known: Arc<ArcSwap<Known>>,
    keys: Arc<ArcSwap<ApiKeys>>,
    /// Cancelled and replaced by each renewal.
    renewal: Arc<ArcSwap<CancellationToken>>,
}

#[derive(Debug, Default)]
struct Known {
    token: Option<Token>,
    users: Option<Arc<Users>>,
}

impl Accounts {
    /// Replaces the token and the users, from the next request on.
    pub fn renew(&self, token: Option<Token>, users: Option<Users>) {
        self.known.store(Arc::new(Known { token, users: users.map(Arc::new) }));
        self.renewal.swap(Arc::default()).cancel();
    }

    /// Replaces the API keys, from the next request on. Keys never make a login necessary.
    pub fn renew_keys(&self, keys: ApiKeys) {
        self.keys.store(Arc::new(keys));
        self.renewal.swap(Arc::default()).cancel();
    }

    /// Whether requests need a login.
    pub(crate) fn has_users(&self) -> bool {
        self.known.load().users.is_some()
    }

    /// Whether credentials can allow changes.
    pub(crate) fn has_any(&self) -> bool {
        self.has_users()
            || self.known.load().token.is_some()
            || self.keys.load().has_operator(clock::unix_ms())
    }
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A sender without credentials, on a node without users.
    Anonymous,
    /// A holder of the token of `http.token_file`.
    TokenHolder,
    /// A user of `http.users_file`, or the holder of an API key.
    User(User),
}

impl Caller {
    /// The entry of the caller's API key, such as `key:deploy`. The name of an HTTP user has no colon.
    pub(crate) fn key(&self) -> Option<&str> {
        let Self::User(user) = self else { return None };
        Some(user.name.as_str()).filter(|name| matches!(name.split_once(':'), Some((KEY, _))))
    }
}

/// The reason why a request's sender is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The request has no credentials.
    Missing,
    /// The token is wrong, on a node without users.
    WrongToken,
    /// The API key is unknown, revoked or expired.
    WrongKey,
    /// The user, password or token is wrong.
    Wrong,
    /// The token of a login has expired.
    ExpiredToken,
    /// The address has failed too often, and may try again after this time.
    LockedOut(Duration),
    /// The password cannot be checked, because the node stops.
    Stopping,
    /// The API key cannot be checked, because the node has not heard from its peers yet.
    Unconfirmed,
}

/// Checks the credentials of requests, and counts the failures of each address.
#[derive(Clone)]
pub(crate) struct Logins {
    accounts: Accounts,
    failed: Arc<Mutex<FailedLogins>>,
    checks: Arc<Semaphore>,
    counters: HttpMetrics,
    tasks: Tasks,
    /// `None` without `emqx.api`.
    emqx: Option<LoginTokens>,
}

impl Logins {
    pub(crate) fn new(accounts: Accounts, metrics: Arc<Metrics>, tasks: Tasks) -> Self {
        let checks = Arc::new(Semaphore::new(PASSWORD_CHECKS_MAX));
        Self {
            accounts,
            failed: Arc::default(),
            checks,
            counters: HttpMetrics::new(&metrics),
            tasks,
            emqx: None,
        }
    }

    /// Also accepts the credentials of EMQX's API, if it is served: keys by Basic, and login tokens.
    pub(crate) fn with_emqx_logins(self, emqx: Option<LoginTokens>) -> Self {
        Self { emqx, ..self }
    }

    /// Checks the password of a user of `http.users_file`.
    pub(crate) async fn log_in(
        &self,
        address: IpAddr,
        name: String,
        password: String,
    ) -> Result<User, Denial> {
        let (source, known) = (Source::of(address), self.accounts.known.load_full());
        let users = known.users.as_ref().ok_or_else(|| self.on_failure(source, Denial::Wrong))?;
        self.check_password(source, users, name, password.into_bytes()).await
    }

    /// Makes a login token; `None` if the user is gone.
    pub(crate) fn login_token(&self, user: &User) -> Option<String> {
        self.emqx.as_ref()?.issue(self.accounts.known.load().users.as_ref()?, user, clock::unix_ms())
    }

    /// Checks credentials that only EMQX's API has. Returns `None` for all others.
    fn identify_as_emqx(&self, source: Source, headers: &HeaderMap) -> Option<Result<User, Denial>> {
        let (tokens, now) = (self.emqx.as_ref()?, clock::unix_ms());
        if let Some(token) =
            credentials(headers, "Bearer").filter(|it| it.starts_with(LOGIN_PREFIX.as_bytes()))
        {
            let known = self.accounts.known.load();
            let users = known.users.as_ref().ok_or(TokenError::Invalid);
            let user = users.and_then(|users| tokens.check(users, token, now));
            // A token cannot be guessed, and an expired one must not lock its user out of the next login.
            return Some(user.map_err(|error| match error {
                TokenError::Invalid => self.count("wrong", Denial::Wrong),
                TokenError::Expired => self.count("wrong", Denial::ExpiredToken),
            }));
        }
        let ((name, secret), keys) = (basic(headers)?, self.accounts.keys.load());
        let holder = keys.check_secret(&name, &secret, now);
        // A user of `http.users_file` may have the name of a key.
        if !keys.has_login(&name) || (holder.is_none() && self.accounts.has_users()) {
            return None;
        }
        // An imported secret may be short, so a lockout applies.
        let admitted = if secret.starts_with(KEY_PREFIX.as_bytes()) { Ok(()) } else { self.admit(source) };
        Some(admitted.and_then(|()| holder.cloned().ok_or_else(|| self.on_failure(source, Denial::WrongKey))))
    }

    /// A token that is cancelled when the accounts are replaced next.
    pub(crate) fn next_renewal(&self) -> CancellationToken {
        CancellationToken::clone(&self.accounts.renewal.load())
    }

    pub(crate) async fn identify(&self, address: IpAddr, headers: &HeaderMap) -> Result<Caller, Denial> {
        let source = Source::of(address);
        if let Some(user) = self.identify_as_emqx(source, headers) {
            return user.map(Caller::User);
        }
        let known = self.accounts.known.load_full();
        let is_anonymous = !headers.contains_key(header::AUTHORIZATION) || is_logged_out(headers);
        let claim = if is_anonymous { Claim::None } else { token::claim(known.token.as_ref(), headers) };
        let key = credentials(headers, "Bearer").filter(|token| token.starts_with(KEY_PREFIX.as_bytes()));
        if let Some(key) = key.filter(|_| claim != Claim::Proven) {
            let holder = self.accounts.keys.load().check(key, clock::unix_ms()).cloned();
            return holder.map(Caller::User).ok_or_else(|| self.on_failure(source, Denial::WrongKey));
        }
        let users = match (claim, &known.users) {
            (Claim::Proven, _) => return Ok(Caller::TokenHolder),
            (Claim::None, None) => return Ok(Caller::Anonymous),
            (Claim::Wrong, None) => return Err(self.on_failure(source, Denial::WrongToken)),
            (Claim::None | Claim::Wrong, Some(users)) => users,
        };
        if is_anonymous {
            return Err(self.count("missing", Denial::Missing));
        }
        if let Some((name, password)) = basic(headers) {
            // A browser can open the dashboard only with a name and a password.
            if name == "token" && known.token.as_ref().is_some_and(|token| token.matches(&password)) {
                return Ok(Caller::TokenHolder);
            }
            return self.check_password(source, users, name, password).await.map(Caller::User);
        }
        let owner = credentials(headers, "Bearer").and_then(|token| users.check_token(token));
        owner.cloned().map(Caller::User).ok_or_else(|| self.on_failure(source, Denial::Wrong))
    }

    async fn check_password(
        &self,
        source: Source,
        users: &Arc<Users>,
        name: String,
        password: Vec<u8>,
    ) -> Result<User, Denial> {
        self.admit(source)?;
        // The quick check waits for its turn too. Otherwise many guesses at once would all be answered before
        // the first is counted.
        let turn = Arc::clone(&self.checks).acquire_owned().await.map_err(|_| Denial::Stopping)?;
        self.admit(source)?;
        if let Some(user) = users.recall_password(&name, &password) {
            return Ok(user.clone());
        }
        let (this, users) = (self.clone(), Arc::clone(users));
        // The thread counts the failure, because the sender may hang up meanwhile.
        let checked = self.tasks.compute("http-password", move || {
            let _turn = turn;
            let user = users.check_password(&name, &password).cloned();
            user.ok_or_else(|| this.on_failure(source, Denial::Wrong))
        });
        checked.await.unwrap_or(Err(Denial::Stopping))
    }

    /// Refuses an address that is locked out.
    fn admit(&self, source: Source) -> Result<(), Denial> {
        let lockout = self.failed.lock().lockout(clock::now(), source);
        lockout.map_or(Ok(()), |left| Err(self.count("locked_out", Denial::LockedOut(left))))
    }

    /// Counts wrong credentials. The name is not logged: people type passwords into that field.
    fn on_failure(&self, source: Source, denial: Denial) -> Denial {
        if let Err(locked_out) = self.admit(source) {
            return locked_out;
        }
        let failures = self.failed.lock().on_failure(clock::now(), source);
        match failures {
            1 => warn!(from = %source, "HTTP login failed"),
            FAILURES_MAX => {
                warn!(from = %source, failures, "HTTP logins keep failing: the address is locked out")
            }
            _ => {}
        }
        self.count("wrong", denial)
    }

    fn count(&self, reason: &'static str, denial: Denial) -> Denial {
        self.counters.http_logins_refused.get_or_create(&ReasonLabel { reason }).inc();
        denial
    }
}

/// Whether the request has the placeholder that replaces a browser's password when its user logs out.
pub(crate) fn is_logged_out(headers: &HeaderMap) -> bool {
    basic(headers).is_some_and(|(name, password)| name == "logged-out" && password == b"-")
}

/// The name and password of Basic authentication (RFC 7617).
fn basic(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let pair = BASE64_STANDARD.decode(credentials(headers, "Basic")?).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(pair[..colon].to_vec()).ok()?, pair[colon + 1..].to_vec()))
}

impl IntoResponse for Denial {
    fn into_response(self) -> Response {
        let challenge = |scheme, code, error: &str| {
            let header = [(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme))];
            (header, refuse(code, error)).into_response()
        };
        let basic = r#"Basic realm="FlockMQ", charset="UTF-8""#;
        match self {
            Self::Missing => challenge(
                basic,
                ErrorCode::LoginRequired,
                "this node needs a login: a user of http.users_file (--login NAME) or a token (--token-file FILE)",
            ),
            Self::WrongToken => {
                challenge("Bearer", ErrorCode::WrongCredentials, "the token does not match http.token_file")
            }
            Self::WrongKey => {
                challenge("Bearer", ErrorCode::WrongCredentials, "the API key is unknown, revoked or expired")
            }
            Self::Wrong => {
                challenge(basic, ErrorCode::WrongCredentials, "the user, password or token is wrong")
            }
            Self::ExpiredToken => {
                challenge("Bearer", ErrorCode::TokenExpired, "the token has expired: log in again")
            }
            Self::LockedOut(left) => {
                let seconds = left.as_secs() + 1;
                let error = format!("too many failed logins from this address: try again in {seconds} s");
                let header = [(header::RETRY_AFTER, HeaderValue::from(seconds))];
                (header, refuse(ErrorCode::LockedOut, &error)).into_response()
            }
            Self::Unconfirmed => refuse(
                ErrorCode::Unavailable,
                "no peer has confirmed the API key since this node started: use another node, or log in with \
                 http.token_file or http.users_file",
            ),
            Self::Stopping => refuse(ErrorCode::Unavailable, "the node is stopping"),
        }
    }
}

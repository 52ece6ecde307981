//! `etcd:`: each node keeps the key `PREFIX/CLUSTER_NAME/nodes/NODE_ID` under a lease, and reads those of the others.
//!
//! Requests go to the JSON gateway of API version 3. It writes bytes in base64 and numbers as strings, and leaves
//! out every field that is empty or zero.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::seeds::{LocalNode, SeedListing, SeedSource};
use flockmq_runtime::secret::{Secret, ServerPassword};
use flockmq_runtime::tls::KeyPairSettings;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::hosts::{self, HOSTS_MAX};
use crate::json_api::{JsonApi, ServerUrl, parse};

/// `[cluster.etcd]`.
#[derive(Clone, Debug)]
pub struct EtcdSettings {
    /// The time for which the key outlives a node that has died.
    pub ttl: Duration,
    /// The user's name.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// The authorities of the server's certificate. If unset, those of the system.
    pub cafile: Option<PathBuf>,
    /// The certificate that the node shows.
    pub key_pair: Option<KeyPairSettings>,
}

impl Default for EtcdSettings {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(60), user: None, password: None, cafile: None, key_pair: None }
    }
}

pub(crate) struct Etcd {
    api: JsonApi,
    prefix: String,
    ttl: Duration,
    login: Option<(String, ServerPassword)>,
    token: Option<Secret>,
    /// The id of the lease that was last granted.
    lease: Option<String>,
    /// Whether the last attempt to renew that lease has failed. The next one takes a new lease instead.
    is_lease_doubted: bool,
    renew_at: Instant,
    /// Whether the last renewal has succeeded, and the key has been there since.
    is_registered: bool,
}

impl Etcd {
    pub(crate) fn open(server: ServerUrl, prefix: String, settings: &EtcdSettings) -> Result<Self, String> {
        let EtcdSettings { ttl, user, password, cafile, key_pair } = settings.clone();
        if user.is_some() != password.is_some() {
            return Err("cluster.etcd.user and its password or password_file must be set together".to_owned());
        }
        let api = JsonApi::open(server, cafile, key_pair)?;
        let login = user.map(|user| (user, ServerPassword::new(password)));
        Ok(Self {
            api,
            prefix,
            ttl,
            login,
            token: None,
            lease: None,
            is_lease_doubted: false,
            renew_at: now(),
            is_registered: false,
        })
    }

    /// Renews the lease when that is due, and writes the key if it may be missing.
    async fn register(&mut self, own: &KeyValue) -> Result<(), String> {
        if self.is_registered && now() < self.renew_at {
            return Ok(());
        }
        self.renew_at = now() + self.ttl / 3;
        let was_registered = std::mem::take(&mut self.is_registered);
        let is_renewed = self.renew().await?;
        if !is_renewed {
            let granted: Lease = self.call("/v3/lease/grant", json!({ "TTL": self.ttl.as_secs() })).await?;
            (self.lease, self.is_lease_doubted) = (Some(granted.id), false);
        }
        if !is_renewed || !was_registered {
            let put = json!({ "key": own.key, "value": own.value, "lease": self.lease });
            self.call::<IgnoredAny>("/v3/kv/put", put).await?;
        }
        self.is_registered = true;
        Ok(())
    }

    /// Returns whether there is a lease, and it is alive. The renewal of a dead one succeeds without a `TTL`.
    async fn renew(&mut self) -> Result<bool, String> {
        let Some(id) = self.lease.clone().filter(|_| !self.is_lease_doubted) else { return Ok(false) };
        self.is_lease_doubted = true;
        let renewed: KeepAlive = self.call("/v3/lease/keepalive", json!({ "ID": id })).await?;
        self.is_lease_doubted = false;
        Ok(renewed.result.ttl.is_some_and(|ttl| matches!(ttl.parse::<i64>(), Ok(1..))))
    }

    /// Sends a request. A token expires, and a restart of etcd or a change of its users ends it too, so a refusal is
    /// followed by one new login. A token is kept only after an answer: an etcd that was restored from a snapshot never
    /// answers one from before.
    async fn call<T: DeserializeOwned>(&mut self, path: &str, body: Value) -> Result<T, String> {
        let mut token = self.token.take();
        let mut response = None;
        if token.is_some() {
            response = Some(self.api.send(path, token.as_ref(), Some(&body)).await?);
        }
        let response = match response.filter(|it| it.status().is_success()) {
            Some(response) => response,
            None => {
                token = self.log_in().await?;
                self.api.send(path, token.as_ref(), Some(&body)).await?
            }
        };
        self.token = token;
        parse(&response)
    }

    /// Returns a new token; `None` without a user, or if etcd has no logins, as after the loss of its data.
    async fn log_in(&mut self) -> Result<Option<Secret>, String> {
        let Some((name, password)) = &self.login else { return Ok(None) };
        let (mut spelling, mut is_last) = (password.first(), false);
        loop {
            let login = json!({ "name": name, "password": spelling });
            let error = match parse(&self.api.send("/v3/auth/authenticate", None, Some(&login)).await?) {
                Ok(Login { token }) => return Ok(Some(Secret::new(token))),
                Err(error) if error.contains("authentication is not enabled") => return Ok(None),
                Err(error) => error,
            };
            let is_refused = !is_last && error.contains("authentication failed");
            (spelling, is_last) =
                (is_refused.then(|| password.after(spelling)).flatten().ok_or(error)?, true);
        }
    }
}

#[async_trait]
impl SeedSource for Etcd {
    async fn poll(&mut self, node: &LocalNode) -> Result<SeedListing, String> {
        let folder = format!("{}/{}/nodes", self.prefix, node.cluster_name);
        let own = KeyValue {
            key: BASE64.encode(format!("{folder}/{}", node.id)),
            value: BASE64.encode(&node.address),
        };
        // Writing comes first, so that of two nodes that start together at least one sees the other.
        let registration = self.register(&own).await;
        // The byte `0` follows `/`.
        let [key, range_end] = ['/', '0'].map(|last| BASE64.encode(format!("{folder}{last}")));
        let request = json!({ "key": key, "range_end": range_end, "limit": HOSTS_MAX + 1 });
        let range: Range = self.call("/v3/kv/range", request).await?;
        self.is_registered &= range.kvs.contains(&own);
        let entries: Vec<String> = range.kvs.iter().map(KeyValue::text).collect();
        let mut listing = hosts::listing(entries, hosts::by_system).await?;
        if let Err(error) = registration {
            listing.problem = Some(format!("this node cannot register: {error}"));
        }
        Ok(listing)
    }

    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String> {
        self.api.addresses().await
    }

    async fn due(&mut self, _: &LocalNode) {
        tokio::time::sleep_until(self.renew_at.into()).await;
    }

    async fn withdraw(&mut self) -> Result<(), String> {
        let Some(id) = self.lease.take() else { return Ok(()) };
        self.call("/v3/lease/revoke", json!({ "ID": id })).await.map(|IgnoredAny| ())
    }
}

#[derive(Deserialize)]
struct Login {
    token: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
struct Lease {
    id: String,
    ttl: Option<String>,
}

#[derive(Deserialize)]
struct KeepAlive {
    result: Lease,
}

#[derive(Deserialize)]
struct Range {
    /// Tells an empty range from the JSON of another server.
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default)]
    kvs: Vec<KeyValue>,
}

/// A key and its value, both in base64.
#[derive(Deserialize, PartialEq, Eq)]
struct KeyValue {
    key: String,
    #[serde(default)]
    value: String,
}

impl KeyValue {
    fn text(&self) -> String {
        String::from_utf8_lossy(&BASE64.decode(&self.value).unwrap_or_default()).trim().to_owned()
    }
}

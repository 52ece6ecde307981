//! The CLI's client for a node's HTTP API.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flockmq_runtime::net::ask::{Access, Answer, AskError, Method, ask_with};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tls::is_self_signed;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::console::{Failure, visible};
use super::login::Login;
use super::probe_tls::ChainCounter;
use super::serve::environment;
use crate::config::{self, CliSettings};
use crate::node::LocalApi;

/// Request timeout. A healthy node on the same network answers in milliseconds.
const PATIENCE: Duration = Duration::from_secs(5);
/// Size limit of a response; far above the JSON listing of a million routes.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// The remedy for an answer that is not a node's.
const OTHER_PROGRAM: &str =
    "if another application uses that port, pass the node's configuration with --config FILE";

/// Which node to ask, and as whom.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Target {
    /// The node's HTTP address, prefixed with https:// for TLS; defaults to cli.node, then FLOCKMQ__HTTP__BIND, then
    /// http.bind of --config, then 127.0.0.1:8080
    #[arg(long, value_name = "HOST:PORT", global = true, value_parser = parse_node)]
    node: Option<NodeAddress>,
    /// A configuration file, whose sections cli and http are used
    #[arg(short, long, value_name = "FILE", global = true)]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    login: Login,
}

/// The address of a node's HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeAddress {
    host_port: String,
    /// `None` if the address has no scheme.
    is_https: Option<bool>,
}

/// The credentials that this process sends to nodes, and its transport.
static ACCESS: OnceLock<Access> = OnceLock::new();
/// Whether a node has refused those credentials.
static IS_TURNED_AWAY: AtomicBool = AtomicBool::new(false);

tokio::task_local! {
    /// The node that gets all requests of a command that runs inside it.
    pub(super) static OWN_NODE: LocalApi;
}

/// Whether the command runs inside a node, to which the terminal and the signals belong.
pub(super) fn is_inside_node() -> bool {
    OWN_NODE.try_with(|_| ()).is_ok()
}

impl Target {
    /// The file of `--config`.
    pub(super) fn config_file(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// `host:port` to connect to. The first call also collects the credentials for all requests.
    pub(super) fn address(&self) -> Result<String, Failure> {
        let failed = |error: config::ConfigError| Failure::new(error.to_string());
        let file = self.config.as_deref();
        let cli = match config::cli_settings(file, environment()) {
            Err(_) if self.node.is_some() => CliSettings::default(),
            read => read.and_then(|cli| cli).map_err(failed)?,
        };
        let node = match (&self.node, &cli.node) {
            (Some(node), _) => node.clone(),
            (None, Some(node)) => {
                parse_node(node).map_err(|error| Failure::new(format!("cli.node: {error}")))?
            }
            (None, None) => {
                let bind = config::http_bind(file, environment()).map_err(failed)?;
                NodeAddress { host_port: reachable(bind).to_string(), is_https: None }
            }
        };
        if ACCESS.get().is_none() {
            _ = ACCESS.set(self.login.access(&cli, file, node.is_https)?);
        }
        Ok(node.host_port)
    }

    /// Like `address`, for a health check. Without `--node` it goes to `http.bind` on this machine, sends no
    /// credentials and accepts any certificate.
    pub(super) fn probe_address(&self) -> Result<String, Failure> {
        if self.node.is_some() {
            return self.address();
        }
        let failed = |error: config::ConfigError| Failure::new(error.to_string());
        let file = self.config.as_deref();
        let cli = config::cli_settings(file, environment()).and_then(|cli| cli).map_err(failed)?;
        let tls = cli.node_has_tls.then(|| Arc::new(ChainCounter::default()).client_config());
        let tls = tls.transpose().map_err(|error| Failure::new(error.to_string()))?;
        _ = ACCESS.set(Access { authorization: None, tls });
        Ok(reachable(config::http_bind(file, environment()).map_err(failed)?).to_string())
    }
}

/// Takes the credentials from the environment, for a command that has no flags for them.
pub(super) fn log_in_by_environment() -> Result<(), Failure> {
    if ACCESS.get().is_some() {
        return Ok(());
    }
    Target { login: Login::of_environment(), ..Target::default() }.address().map(drop)
}

/// Whether a node has refused the credentials. Asking again would only get this address locked out.
pub(super) fn is_turned_away() -> bool {
    IS_TURNED_AWAY.load(Ordering::Relaxed)
}

fn parse_node(text: &str) -> Result<NodeAddress, String> {
    let (is_https, rest) = match text.split_once("://") {
        None => (None, text),
        Some(("https", rest)) => (Some(true), rest.trim_end_matches('/')),
        Some(("http", rest)) => (Some(false), rest.trim_end_matches('/')),
        Some(_) => return Err("the address must begin with https://, http:// or the host".to_owned()),
    };
    Ok(NodeAddress { host_port: parse_host_port(rest)?, is_https })
}

/// Checks that an address has the form HOST:PORT, and returns it unchanged.
pub(super) fn parse_host_port(text: &str) -> Result<String, String> {
    let is_bare_ipv6 = text.parse::<std::net::Ipv6Addr>().is_ok();
    let missing = |example: &str| Err(format!("the port is missing: expected HOST:PORT, such as {example}"));
    match text.rsplit_once(':') {
        _ if is_bare_ipv6 => missing(&format!("[{text}]:8080")),
        None | Some((_, "")) => missing(&format!("{}:8080", text.trim_end_matches(':'))),
        Some(("", _)) => Err("the host is missing: expected HOST:PORT".to_owned()),
        Some((_, port)) if port.parse::<u16>().is_err() => Err(format!("{port:?} is not a valid port")),
        Some(_) => Ok(text.to_owned()),
    }
}

/// The address at which to reach a local server bound to `bind`.
fn reachable(bind: SocketAddr) -> SocketAddr {
    let mut address = bind;
    if bind.ip().is_unspecified() {
        address.set_ip(match bind {
            SocketAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Timeout for mutating requests, during which the node may have to contact other nodes.
const PATIENCE_WITH_CHANGES: Duration = Duration::from_secs(10);
/// The pause before a request to a restarting node is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The JSON that a node answers to GET `path`.
pub(super) async fn get(address: &str, path: &str) -> Result<Value, Failure> {
    exchange_in(PATIENCE, address, Method::GET, path, String::new()).await
}

/// A node that did not answer the node that was asked.
#[derive(Debug, Deserialize)]
pub(super) struct Unreachable {
    /// The node's id; empty if the answer has none.
    #[serde(default)]
    pub(super) id: String,
    pub(super) name: String,
    pub(super) reason: String,
}

/// The way to reach one node of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// Its HTTP address; empty when that is not known.
    http: String,
    /// The HTTP address of the node that proxies the request, and the id of the target node.
    through: Option<(String, String)>,
}

impl Place {
    /// The node that the user named.
    pub(super) fn first(http: &str) -> Self {
        Self { http: http.to_owned(), through: None }
    }

    /// A peer reached through the first node, since its own HTTP address may be unreachable from here.
    pub(super) fn other(first: &str, id: &str, http: &str) -> Self {
        Self { http: http.to_owned(), through: Some((first.to_owned(), id.to_owned())) }
    }

    /// The node's HTTP address, for error messages.
    pub(super) fn http(&self) -> &str {
        &self.http
    }

    /// The node's JSON response to GET `/api/v1/` followed by `path`.
    pub(super) async fn get(&self, path: &str) -> Result<Value, Failure> {
        if let Some((first, id)) = &self.through {
            match get(first, &format!("/api/v1/at/{id}/{path}")).await {
                // The first node may be cut off from the peer, so try the peer directly.
                Err(_) if !self.http.is_empty() => {}
                answered => return answered,
            }
        }
        get(&self.http, &format!("/api/v1/{path}")).await
    }
}

/// The JSON that a node answers to POST `path` with this body.
pub(super) async fn post(address: &str, path: &str, body: &Value) -> Result<Value, Failure> {
    exchange_in(PATIENCE_WITH_CHANGES, address, Method::POST, path, body.to_string()).await
}

/// Like [`post`], for a request that may be repeated. After a 503 it is, until the node is back or `time_max` has passed.
pub(super) async fn post_across_restart(
    address: &str,
    path: &str,
    body: &Value,
    time_max: Duration,
) -> Result<Value, Failure> {
    let mut deadline = None;
    loop {
        let failure = match ask(PATIENCE_WITH_CHANGES, address, Method::POST, path, body.to_string()).await {
            Ok(Answer { status, body }) if status.is_success() => return read(address, &body),
            Ok(Answer { status, body }) if status == StatusCode::SERVICE_UNAVAILABLE => {
                deadline.get_or_insert_with(|| now() + time_max);
                error_of(address, status, path, &body)
            }
            Ok(Answer { status, body }) => return Err(error_of(address, status, path, &body)),
            Err(failure) => failure,
        };
        if deadline.is_none_or(|deadline| deadline <= now()) {
            return Err(failure);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The JSON that a node answers to DELETE `path`.
pub(super) async fn delete(address: &str, path: &str) -> Result<Value, Failure> {
    exchange_in(PATIENCE_WITH_CHANGES, address, Method::DELETE, path, String::new()).await
}

/// The node's response to GET `path`, as text.
pub(super) async fn text(address: &str, path: &str) -> Result<String, Failure> {
    let body = answer_in(PATIENCE, address, Method::GET, path, String::new()).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

async fn exchange_in(
    patience: Duration,
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<Value, Failure> {
    read(address, &answer_in(patience, address, method, path, body).await?)
}

/// The node's JSON response to GET `path`, even for an error status, together with the error to display.
pub(super) async fn look_up(address: &str, path: &str) -> Result<(Value, Option<Failure>), Failure> {
    let Answer { status, body } = ask(PATIENCE, address, Method::GET, path, String::new()).await?;
    let error = (!status.is_success()).then(|| error_of(address, status, path, &body));
    Ok((read(address, &body)?, error))
}

fn read(address: &str, body: &[u8]) -> Result<Value, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        Failure::new(format!("{address} does not look like a FlockMQ node: {error}; {OTHER_PROGRAM}"))
    })
}

async fn answer_in(
    patience: Duration,
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<Bytes, Failure> {
    let Answer { status, body } = ask(patience, address, method, path, body).await?;
    if status.is_success() { Ok(body) } else { Err(error_of(address, status, path, &body)) }
}

/// Deserializes a response into the type that a command expects.
pub(super) fn parse<T: DeserializeOwned>(address: &str, value: Value) -> Result<T, Failure> {
    serde_json::from_value(value)
        .map_err(|error| Failure::new(format!("{address} sent a response in an unknown format: {error}")))
}

/// The error to display for an answer that is no success.
pub(super) fn error_of(address: &str, status: StatusCode, path: &str, body: &[u8]) -> Failure {
    let said: Option<Value> = serde_json::from_slice(body).ok();
    Failure::new(match said.as_ref().and_then(|said| said["error"].as_str()) {
        Some(error) => visible(error),
        None => format!("{address} answers {status} to {path}; {OTHER_PROGRAM}"),
    })
}

/// Sends one request with the credentials of this process. The caller applies the timeout.
pub(super) async fn send(
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<Answer, AskError> {
    if let Ok(node) = OWN_NODE.try_with(LocalApi::clone) {
        return Ok(node.ask(method, path, body).await);
    }
    let anonymous = Access::default();
    let answer =
        ask_with(ACCESS.get().unwrap_or(&anonymous), address, method, path, body, ANSWER_BYTES_MAX).await?;
    if [StatusCode::UNAUTHORIZED, StatusCode::TOO_MANY_REQUESTS].contains(&answer.status) {
        IS_TURNED_AWAY.store(true, Ordering::Relaxed);
    }
    Ok(answer)
}

/// The answer to one request, whatever its status.
pub(super) async fn ask(
    patience: Duration,
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<Answer, Failure> {
    let asked = send(address, method, path, body);
    let answered = match tokio::time::timeout(patience, asked).await {
        Ok(answered) => answered.map_err(|error| match error {
            AskError::Connect(error) => format!(
                "cannot reach a node at {address}: {error}; is it running? Use --node HOST:PORT for another node"
            ),
            AskError::Tls(error) if is_self_signed(&error) => {
                format!("the certificate of {address} is self-signed: pass it with --cafile FILE")
            }
            AskError::Tls(error) => format!(
                "no TLS connection to {address}: {error}; the node needs [http.tls], --cafile FILE must be its CA, \
                 and --node needs a name that is in its certificate"
            ),
            AskError::Talk(error) => format!("{address} does not look like a FlockMQ node: {error}"),
            AskError::Request(error) => format!("{address} is not a valid address: {error}"),
            AskError::Broken(error) => format!("the response from {address} was interrupted: {error}"),
        }),
        Err(_) => Err(format!(
            "no response from {address} within {}s; is the node busy or stopped?",
            patience.as_secs()
        )),
    };
    answered.map_err(Failure::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_every_address_is_reached_by_loopback() {
        let check = |bind: &str, expected: &str| {
            assert_eq!(reachable(bind.parse().unwrap()).to_string(), expected);
        };
        check("0.0.0.0:8080", "127.0.0.1:8080");
        check("[::]:8080", "[::1]:8080");
        check("10.0.0.5:8080", "10.0.0.5:8080");
    }

    #[test]
    fn an_address_without_a_port_says_so() {
        let check = |text: &str, expected: Result<(), &str>| match (parse_host_port(text), expected) {
            (Ok(taken), Ok(())) => assert_eq!(taken, text),
            (Err(error), Err(word)) => assert!(error.contains(word), "{word:?} is not in {error:?}"),
            (result, _) => panic!("{text:?}: {result:?}"),
        };
        check("node1:8080", Ok(()));
        check("127.0.0.1:8080", Ok(()));
        check("[::1]:8080", Ok(()));
        check("node1", Err("the port is missing: expected HOST:PORT, such as node1:8080"));
        check("node1:", Err("such as node1:8080"));
        check("fd00::5", Err("such as [fd00::5]:8080"));
        check(":8080", Err("the host is missing"));
        check("node1:http", Err("\"http\" is not a valid port"));
        check("node1:80800", Err("\"80800\" is not a valid port"));
    }

    #[test]
    fn a_node_address_may_have_a_scheme() {
        let parsed = |text| parse_node(text).ok().map(|node| (node.host_port, node.is_https));
        assert_eq!(parsed("a:1"), Some(("a:1".to_owned(), None)));
        assert_eq!(parsed("https://[::1]:1/"), Some(("[::1]:1".to_owned(), Some(true))));
        assert_eq!(parsed("http://a:1"), Some(("a:1".to_owned(), Some(false))));
        assert_eq!((parsed("https://a"), parsed("mqtt://a:1")), (None, None));
    }

    #[test]
    fn node_flag_overrides_the_config_file() {
        let target = Target {
            node: parse_node("node1:8080").ok(),
            config: Some("/nowhere".into()),
            ..Target::default()
        };
        assert_eq!(target.address().unwrap(), "node1:8080");
        let target = Target { config: Some("/nowhere".into()), ..Target::default() };
        assert!(target.address().is_err());
    }
}

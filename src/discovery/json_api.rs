//! Requests to a server that answers in JSON over HTTP or HTTPS, as etcd and Kubernetes do.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use flockmq_runtime::net::http_client::HttpClient;
use flockmq_runtime::net::names;
use flockmq_runtime::secret::Secret;
use flockmq_runtime::tls::{KeyPairSettings, client_config};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::Url;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
const REQUEST_TIME_MAX: Duration = Duration::from_secs(7);
/// Largest answer. An endpoint of Kubernetes takes about 400 bytes.
const ANSWER_BYTES_MAX: usize = 4 << 20;
const JSON: &str = "application/json";

/// An `http` or `https` URL without credentials and query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    has_tls: bool,
    /// `host:port`.
    address: String,
    /// The path without a final slash.
    path: String,
}

impl ServerUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// The reason, which does not quote the URL.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const FORM: &str = "the URL must be http://HOST:PORT or https://HOST:PORT";
        if text.contains('@') {
            return Err("the URL must not have a user or a password");
        }
        if text.contains(|c: char| c.is_whitespace() || c.is_control() || "?#".contains(c)) {
            return Err("the URL must not have a space, a query or a fragment");
        }
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(FORM)?;
        let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or(FORM)?;
        let path = url.path().trim_end_matches('/').to_owned();
        Ok(Self { has_tls: url.scheme() == "https", address: format!("{host}:{port}"), path })
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.has_tls
    }

    pub(crate) fn split_path(self) -> (Self, String) {
        (Self { has_tls: self.has_tls, address: self.address, path: String::new() }, self.path)
    }
}

/// The client of one server.
pub(crate) struct JsonApi {
    connector: Connector,
    /// `None` after a failure, so that the next request reads renewed certificates and takes a new connection.
    client: Option<HttpClient>,
}

impl JsonApi {
    pub(crate) fn open(
        server: ServerUrl,
        cafile: Option<PathBuf>,
        key_pair: Option<KeyPairSettings>,
    ) -> Result<Self, String> {
        if !server.has_tls && (cafile.is_some() || key_pair.is_some()) {
            return Err("cafile and cert need a URL with https://".to_owned());
        }
        let connector = Connector { server, cafile, key_pair };
        Ok(Self { client: Some(connector.client()?), connector })
    }

    pub(crate) async fn addresses(&self) -> Result<Vec<SocketAddr>, String> {
        names::look_up(&self.connector.server.address).await.map_err(|error| error.to_string())
    }

    /// Sends a POST if there is a body, and otherwise a GET.
    pub(crate) async fn send(
        &mut self,
        path: &str,
        authorization: Option<&Secret>,
        body: Option<&Value>,
    ) -> Result<Response<Bytes>, String> {
        let request = self.request(path, authorization, body)?;
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let connector = self.connector.clone();
                read_files(move || connector.client()).await?
            }
        };
        let response = tokio::time::timeout(REQUEST_TIME_MAX, client.send(request, ANSWER_BYTES_MAX))
            .await
            .map_err(|_| format!("no answer within {REQUEST_TIME_MAX:?}"))?
            .map_err(|error| error.to_string())?;
        self.client = Some(client);
        Ok(response)
    }

    fn request(
        &self,
        path: &str,
        authorization: Option<&Secret>,
        body: Option<&Value>,
    ) -> Result<Request<Bytes>, String> {
        let ServerUrl { has_tls, address, path: base } = &self.connector.server;
        let url = format!("{}://{address}{base}{path}", if *has_tls { "https" } else { "http" });
        let mut request = match body {
            Some(_) => Request::post(url).header(CONTENT_TYPE, JSON),
            None => Request::get(url),
        };
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization.expose());
        }
        let body = Bytes::from(body.map(Value::to_string).unwrap_or_default());
        request
            .header(ACCEPT, JSON)
            .body(body)
            .map_err(|error| format!("the URL or the token is invalid: {error}"))
    }
}

#[derive(Clone)]
struct Connector {
    server: ServerUrl,
    cafile: Option<PathBuf>,
    key_pair: Option<KeyPairSettings>,
}

impl Connector {
    fn client(&self) -> Result<HttpClient, String> {
        let tls = self.server.has_tls.then(|| client_config(self.cafile.as_deref(), self.key_pair.as_ref()));
        Ok(HttpClient::new(tls.transpose().map_err(|error| error.to_string())?, CONNECT_TIME_MAX))
    }
}

/// Runs `read` on a blocking thread, so that a slow disk delays no client.
pub(crate) async fn read_files<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
}

/// Parses a successful answer. For another status, the error has the server's own explanation.
pub(crate) fn parse<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Failure {
        message: String,
    }
    let status = response.status();
    if status.is_success() {
        // The parser's error is left out, since it may quote a token.
        return serde_json::from_slice(response.body())
            .map_err(|_| "the answer is not the expected JSON".to_owned());
    }
    Err(match serde_json::from_slice(response.body()) {
        Ok(Failure { message }) => format!("the server answers {status}: {message}"),
        Err(_) => format!("the server answers {status}"),
    })
}

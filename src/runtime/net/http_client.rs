//! An HTTP/1.1 client for other systems that keeps its connections for reuse. It follows no redirect and uses no proxy.
//! The caller applies the timeout, and bounds the requests in flight.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;

use super::names;

/// Time after which an unused connection is closed.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// Most unused connections to one server.
const IDLE_CONNECTIONS_MAX: usize = 256;
const AGENT: &str = concat!("FlockMQ/", env!("CARGO_PKG_VERSION"));

/// A pool of connections. Clones share it, and dropping the last one closes it.
#[derive(Clone, Debug)]
pub struct HttpClient(Pool);

#[derive(Clone, Debug)]
enum Pool {
    Plain(Client<HttpConnector<Resolver>, Full<Bytes>>),
    Tls(Client<HttpsConnector<HttpConnector<Resolver>>, Full<Bytes>>),
}

/// The reason for which there is no response. It quotes neither the URL nor a header.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The name has no address, the server is away, or the TLS handshake has failed.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection ended early, or the server does not speak HTTP.
    #[error("no complete HTTP answer: {0}")]
    Broken(String),
    /// The body is longer than this limit.
    #[error("the answer has more than {0} bytes")]
    TooLarge(usize),
}

impl HttpClient {
    /// Creates a client for `http` URLs, and with `tls` also for `https`. A name's addresses share `connect_timeout`.
    #[must_use]
    pub fn new(tls: Option<Arc<ClientConfig>>, connect_timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Resolver);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        tcp.enforce_http(tls.is_none());
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new());
        builder.pool_idle_timeout(IDLE_TIME_MAX).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        Self(match tls {
            Some(tls) => Pool::Tls(builder.build(HttpsConnector::from((tcp, tls)))),
            None => Pool::Plain(builder.build(tcp)),
        })
    }

    /// Sends a request with an absolute URL, and reads the whole response. A server may close an idle connection just
    /// as it is reused, so a request whose connection breaks is sent once more, and may arrive twice.
    ///
    /// # Errors
    /// See [`HttpError`]. A response with an error status is not an error here.
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        body_bytes_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        let response = match self.begin(request.clone()).await {
            Err(error) if !error.is_connect() => self.begin(request).await,
            outcome => outcome,
        };
        let response = response.map_err(|error| match error.is_connect() {
            true => HttpError::Connect(root_cause(&error)),
            false => HttpError::Broken(root_cause(&error)),
        })?;
        let (head, body) = response.into_parts();
        match Limited::new(body, body_bytes_max).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => Err(HttpError::TooLarge(body_bytes_max)),
            Err(error) => Err(HttpError::Broken(root_cause(&*error))),
        }
    }

    fn begin(&self, request: Request<Bytes>) -> legacy::ResponseFuture {
        match &self.0 {
            Pool::Plain(client) => client.request(request.map(Full::new)),
            Pool::Tls(client) => client.request(request.map(Full::new)),
        }
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Resolves through [`names`], so that a silent name server cannot occupy the runtime's blocking threads.
#[derive(Clone, Debug)]
struct Resolver;

impl tower_service::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        // The connector replaces port 0 by the URL's.
        Box::pin(async move { Ok(names::look_up(&format!("{name}:0")).await?.into_iter()) })
    }
}

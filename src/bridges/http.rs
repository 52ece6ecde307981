//! The requests of web-hooks and of InfluxDB, and the meaning of their answers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flockmq_runtime::net::http_client::{HttpClient, HttpError};
use flockmq_runtime::secret::Secret;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response};

use crate::context::BridgeContext;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::server::Server;
use crate::settings::Login;

const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The words of Go, nginx and Apache in the status 400 with which a port with TLS answers a client that lacks it.
const TLS_COMPLAINTS: [&str; 5] = [
    "HTTP request to an HTTPS server",
    "HTTP request was sent to HTTPS port",
    "plain HTTP to an SSL-enabled server",
    "No required SSL certificate was sent",
    "The SSL certificate error",
];

/// The connections to one server, and the account there.
pub(crate) struct HttpTarget {
    pub(crate) server: Server,
    client: HttpClient,
    authorization: Option<HeaderValue>,
}

impl HttpTarget {
    /// Reads the token, which is sent behind the word `token_scheme`.
    pub(crate) async fn new(
        context: &BridgeContext,
        server: &Server,
        token_scheme: &str,
    ) -> Result<Self, ProbeFailure> {
        let token = context.token().await.map_err(|error| ProbeStep::Login.failure(error))?;
        let authorization = match (token, &context.settings.login) {
            (Some(token), _) => Some(format!("{token_scheme} {}", token.expose())),
            (None, Login { user: None, password: None }) => None,
            (None, Login { user, password }) => {
                let pair =
                    [user.as_deref(), password.as_ref().map(Secret::expose)].map(Option::unwrap_or_default);
                Some(format!("Basic {}", STANDARD.encode(pair.join(":"))))
            }
        };
        let authorization = authorization.map(HeaderValue::try_from).transpose();
        Ok(Self {
            server: server.clone(),
            client: HttpClient::new(context.tls.clone(), context.settings.timeout),
            authorization: authorization
                .map_err(|_| ProbeStep::Login.failure("the token has a control character"))?,
        })
    }

    /// Sends a request. Answers that say nothing about its content or its path are failures.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, ProbeFailure> {
        if let Some(authorization) = &self.authorization {
            headers.entry(AUTHORIZATION).or_insert_with(|| authorization.clone());
        }
        let url = format!("{}://{}{path}", if self.server.is_tls { "https" } else { "http" }, self.server);
        let request = Request::builder().method(method).uri(url).body(body);
        let mut request = request.map_err(|error| ProbeStep::Target.failure(error))?;
        *request.headers_mut() = headers;
        let response = self.client.send(request, ANSWER_BYTES_MAX).await.map_err(|error| match &error {
            // In TLS 1.3 a server refuses the client's certificate after the handshake.
            HttpError::Connect(cause) | HttpError::Broken(cause) if cause.contains("alert") => {
                ProbeStep::Tls.failure(error)
            }
            HttpError::Connect(_) => ProbeStep::Tcp.failure(error),
            HttpError::Broken(_) | HttpError::TooLarge(_) => ProbeStep::Target.failure(error),
        })?;
        let status = status_line(&response);
        let complaint =
            || TLS_COMPLAINTS.iter().find(|it| String::from_utf8_lossy(response.body()).contains(**it));
        match response.status().as_u16() {
            300..400 => Err(ProbeStep::Target.failure(format!("{status}: redirects are not followed"))),
            401 | 403 | 407 => Err(ProbeStep::Login.failure(status)),
            400 => match complaint() {
                Some(complaint) => Err(ProbeStep::Tls.failure(format!("{status}: {complaint}"))),
                None => Ok(response),
            },
            _ => Ok(response),
        }
    }
}

/// Whether the status blames the request's content or its size.
pub(crate) fn is_rejection(response: &Response<Bytes>) -> bool {
    matches!(response.status().as_u16(), 400 | 413 | 414 | 422 | 431)
}

pub(crate) fn status_line(response: &Response<Bytes>) -> String {
    format!("HTTP {}", response.status())
}

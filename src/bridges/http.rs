//! The requests of web-hooks and of InfluxDB, and the meaning of their answers.

use bytes::Bytes;
use flockmq_runtime::net::http_client::{HttpClient, HttpError};
use hyper::header::{AUTHORIZATION, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};

use crate::context::BridgeContext;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::server::{Proxy, Server, basic_authorization};
use crate::transport::{Transport, cannot_connect};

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
    transport: Transport,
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
        let authorization = match token {
            Some(token) => Some(format!("{token_scheme} {}", token.expose())),
            None => basic_authorization(&context.settings.login),
        };
        let transport = Transport::new(context, server);
        let authorization = authorization.map(HeaderValue::try_from).transpose();
        Ok(Self {
            server: server.clone(),
            client: transport.http_client(),
            transport,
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
        let response = self.exchange(method, path, headers, body).await?;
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

    /// Checks that the server can be reached. Only a request shows that behind a proxy that forwards requests.
    pub(crate) async fn check(&self) -> Result<(), String> {
        if self.transport.forwarding_proxy().is_none() {
            return self.transport.connect().await.map(drop).map_err(|failure| cannot_connect(failure).cause);
        }
        let response = self.exchange(Method::HEAD, "/", HeaderMap::new(), Bytes::new()).await;
        match response.map_err(|failure| failure.cause)? {
            response if matches!(response.status().as_u16(), 500 | 502..=504) => Err(status_line(&response)),
            _ => Ok(()),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, ProbeFailure> {
        let proxy = self.transport.forwarding_proxy();
        if let Some(login) = proxy.and_then(|proxy| proxy.authorization.as_ref()) {
            let login = login.expose().try_into().map_err(|error| ProbeStep::Proxy.failure(error))?;
            headers.insert(PROXY_AUTHORIZATION, login);
        }
        let url = format!("{}://{}{path}", if self.server.is_tls { "https" } else { "http" }, self.server);
        let request = Request::builder().method(method).uri(url).body(body);
        let mut request = request.map_err(|error| ProbeStep::Target.failure(error))?;
        *request.headers_mut() = headers;
        let mut response =
            self.client.send(request, ANSWER_BYTES_MAX).await.map_err(|error| match &error {
                // In TLS 1.3 a server refuses the client's certificate after the handshake.
                HttpError::Connect(cause) | HttpError::Broken(cause) if cause.contains("alert") => {
                    ProbeStep::Tls.failure(error)
                }
                HttpError::Connect(_) => ProbeStep::Tcp.failure(error),
                HttpError::Broken(_) | HttpError::TooLarge(_) => ProbeStep::Target.failure(error),
            })?;
        let Some(proxy) = proxy else { return Ok(response) };
        if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Err(ProbeStep::Proxy.failure(format!(
                "the proxy {proxy} has refused the request with {}; check the user and the password in proxy",
                status_line(&response)
            )));
        }
        response.extensions_mut().insert(proxy.clone());
        Ok(response)
    }
}

/// Whether the status blames the request's content or its size.
pub(crate) fn is_rejection(response: &Response<Bytes>) -> bool {
    matches!(response.status().as_u16(), 400 | 413 | 414 | 422 | 431)
}

/// Names the proxy that has forwarded the request, because its own answers look like the server's.
pub(crate) fn status_line(response: &Response<Bytes>) -> String {
    match response.extensions().get::<Proxy>() {
        Some(proxy) => format!("HTTP {} from the server or the proxy {proxy}", response.status()),
        None => format!("HTTP {}", response.status()),
    }
}

//! Sends spans to a collector, as OTLP over HTTP. A slow or absent collector costs spans, never messages.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::ask::{Answer, send};
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{info, warn};
use http_body_util::Full;
use hyper::header::HOST;
use opentelemetry::KeyValue;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::mpsc;

use super::Settings;
use super::watch::Watch;

/// Interval at which the spans are collected.
const COLLECT_PAUSE: Duration = Duration::from_millis(200);
/// Spans in one request, and requests that wait.
const BATCH_SPANS_MAX: usize = 512;
const BATCHES_MAX: usize = 64;
/// Timeout of a request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// Time that a stopping node gives its last spans.
const LAST_TIME_MAX: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// An exporter that has not started yet.
pub struct Exporter {
    otlp: SpanExporter,
    settings: Settings,
    /// The reason for the last failed request, which the library does not pass on.
    failure: Arc<Mutex<Option<String>>>,
}

impl Exporter {
    /// Returns `None` without an endpoint.
    ///
    /// # Errors
    /// The endpoint or its authorities cannot be used.
    pub fn new(settings: &Settings) -> Result<Option<Self>, String> {
        let Some(endpoint) = &settings.endpoint else { return Ok(None) };
        let is_https = endpoint.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
        let tls = is_https.then(|| flockmq_runtime::tls::client_config(settings.cafile.as_deref(), None));
        let client =
            Client { tls: tls.transpose().map_err(|error| error.to_string())?, failure: Arc::default() };
        let failure = Arc::clone(&client.failure);
        let builder = SpanExporter::builder().with_http().with_endpoint(endpoint).with_http_client(client);
        // The library would wait for a retry by blocking the thread.
        let otlp =
            builder.with_retry_policy(RetryPolicy::disabled()).build().map_err(|error| error.to_string())?;
        Ok(Some(Self { otlp, settings: settings.clone(), failure }))
    }

    /// Exports the spans of the node with this id and name, until it stops.
    pub fn start(mut self, (id, name): (u128, &str), metrics: &Arc<Metrics>, tasks: &Tasks) {
        let resource = Resource::builder_empty()
            .with_service_name(self.settings.service_name.clone())
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", format!("{id:032x}")),
                KeyValue::new("flockmq.node.name", name.to_owned()),
            ]);
        self.otlp.set_resource(&resource.build());
        let (sender, batches) = mpsc::channel(BATCHES_MAX);
        let watch = Watch::new(metrics, self.settings.sample_percent);
        tasks.spawn("spans", collect(watch, sender, Arc::clone(metrics), tasks.clone()));
        let (metrics, stopping) = (Arc::clone(metrics), tasks.stopping().clone());
        tasks.spawn("span-export", async move {
            tokio::select! {
                () = self.export(batches, &metrics) => {}
                () = async { stopping.cancelled().await; tokio::time::sleep(LAST_TIME_MAX).await } => {}
            }
        });
    }

    async fn export(&self, mut batches: mpsc::Receiver<Vec<SpanData>>, metrics: &Metrics) {
        let mut was_failing = false;
        while let Some(batch) = batches.recv().await {
            let count = batch.len() as u64;
            let outcome = self.otlp.export(batch).await;
            let failure = self.failure.lock().take();
            let error = outcome.err().map(|error| failure.unwrap_or_else(|| error.to_string()));
            match &error {
                Some(error) if !was_failing => {
                    warn!(error, "spans are lost: the OpenTelemetry collector does not accept them")
                }
                None if was_failing => info!("the OpenTelemetry collector accepts spans again"),
                _ => {}
            }
            was_failing = error.is_some();
            let counter = if was_failing { &metrics.spans.dropped } else { &metrics.spans.exported };
            counter.inc_by(count);
        }
    }
}

async fn collect(
    mut watch: Watch,
    batches: mpsc::Sender<Vec<SpanData>>,
    metrics: Arc<Metrics>,
    tasks: Tasks,
) {
    loop {
        let is_last = tasks.stopping().run_until_cancelled(tokio::time::sleep(COLLECT_PAUSE)).await.is_none();
        let collected = tasks.compute("spans", move || (watch.collect(clock::now()), watch)).await;
        let Some((spans, back)) = collected else { return };
        watch = back;
        let mut spans = spans.into_iter().peekable();
        while spans.peek().is_some() {
            if let Err(full) = batches.try_send(spans.by_ref().take(BATCH_SPANS_MAX).collect()) {
                metrics.spans.dropped.inc_by(full.into_inner().len() as u64);
            }
        }
        if is_last {
            return;
        }
    }
}

/// Carries the library's requests over the node's own HTTP client.
#[derive(Debug)]
struct Client {
    tls: Option<Arc<ClientConfig>>,
    failure: Arc<Mutex<Option<String>>>,
}

impl Client {
    async fn request(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let uri = request.uri().clone();
        let (authority, path) =
            uri.authority().zip(uri.path_and_query()).ok_or("the endpoint has no host")?;
        let port = uri.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        request.headers_mut().insert(HOST, authority.as_str().parse()?);
        *request.uri_mut() = path.clone().into();
        let address = format!("{}:{port}", authority.host());
        let sent = send(self.tls.as_ref(), &address, request.map(Full::new), ANSWER_BYTES_MAX);
        let Answer { status, body } = tokio::time::timeout(REQUEST_TIME_MAX, sent).await??;
        Ok(Response::builder().status(status).body(body)?)
    }
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        self.request(request).await.inspect_err(|error| *self.failure.lock() = Some(error.to_string()))
    }
}

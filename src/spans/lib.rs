//! OpenTelemetry spans for messages that carry a W3C `traceparent`, with the cargo feature `opentelemetry`.
//!
//! The broker reports each such message when it comes to this node, and the black box has its later steps. The
//! message's properties stay as they are [MQTT5-3.3.2-17], so subscribers continue the publisher's trace.

#[cfg(feature = "opentelemetry")]
mod export;
#[cfg(feature = "opentelemetry")]
mod watch;

use std::path::PathBuf;

#[cfg(feature = "opentelemetry")]
pub use export::Exporter;
use hyper::Uri;

/// `[opentelemetry]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The collector's URL for OTLP over HTTP; `None` exports nothing.
    pub endpoint: Option<String>,
    /// The authorities for an `https` endpoint; `None` takes those of the system.
    pub cafile: Option<PathBuf>,
    /// The `service.name` of the spans.
    pub service_name: String,
    /// The share of the sampled traces that get spans.
    pub sample_percent: u8,
}

impl Default for Settings {
    fn default() -> Self {
        Self { endpoint: None, cafile: None, service_name: "flockmq".to_owned(), sample_percent: 100 }
    }
}

impl Settings {
    /// Checks the URL of a collector, and adds the usual path to one without a path.
    ///
    /// # Errors
    /// A sentence with an example.
    pub fn endpoint(text: &str) -> Result<String, String> {
        let is_usable = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.host().is_some_and(|host| !host.is_empty())
                && uri.authority().is_some_and(|authority| !authority.as_str().contains('@'))
        };
        match text.parse().ok().filter(is_usable) {
            Some(uri) if uri.path() == "/" && uri.query().is_none() => {
                Ok(format!("{}/v1/traces", text.trim_end_matches('/')))
            }
            Some(_) => Ok(text.to_owned()),
            None => Err("expected a URL without a user, such as \"http://127.0.0.1:4318\"".to_owned()),
        }
    }
}

/// Stands in for the exporter in a build without it.
#[cfg(not(feature = "opentelemetry"))]
pub struct Exporter(());

#[cfg(not(feature = "opentelemetry"))]
impl Exporter {
    /// Returns `None` without an endpoint.
    ///
    /// # Errors
    /// An endpoint is set.
    pub fn new(settings: &Settings) -> Result<Option<Self>, String> {
        let error = "this binary was built without OpenTelemetry: build it with `--features opentelemetry`";
        settings.endpoint.as_ref().map_or(Ok(None), |_| Err(error.to_owned()))
    }

    /// Does nothing: `new` makes no exporter.
    pub fn start(
        self,
        _node: (u128, &str),
        _: &std::sync::Arc<flockmq_runtime::metrics::Metrics>,
        _: &flockmq_runtime::tasks::Tasks,
    ) {
    }
}

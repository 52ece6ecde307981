//! `flockmq bridges test` and `flockmq doctor`: tries the way to a bridge's target step by step, and sends no message.

use std::time::Duration;

use bytes::Bytes;
use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::{clock, names};
use flockmq_runtime::secret::HIDDEN;
use flockmq_runtime::workers::{Content, ContentProperties, Event, EventKind};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::sync::Semaphore;

use crate::OpenedBridge;
use crate::connector::printable;
use crate::context::{BridgeContext, within};
use crate::kinds::Wire;
use crate::record::Record;
use crate::rules::{OutRule, Target, has_message, parse_topic};
use crate::server::{Server, tokens_in_path};
use crate::template::Scope;
use crate::transport::{Transport, cannot_connect};

/// Most servers that one check of all bridges tries at once.
const CHECKS_AT_ONCE: usize = 64;
/// The client, the user, the node and the id of the sample.
const SAMPLE_NAME: &str = "test";

/// A step on the way to a target, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeStep {
    /// The name of the server, or of its proxy, has an address.
    Dns,
    /// The port accepts a connection.
    Tcp,
    /// The proxy passes the connection or the request on.
    Proxy,
    /// Both sides accept the handshake.
    Tls,
    /// The server accepts the upgrade to WebSocket.
    WebSocket,
    /// The server accepts the account.
    Login,
    /// The topic, URL, table or database can be used.
    Target,
}

impl ProbeStep {
    /// The failure of this step, with a sentence that has no secrets.
    pub fn failure(self, cause: impl ToString) -> ProbeFailure {
        ProbeFailure { step: self, cause: cause.to_string() }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Dns => "DNS",
            Self::Tcp => "TCP",
            Self::Proxy => "proxy",
            Self::Tls => "TLS",
            Self::WebSocket => "WebSocket",
            Self::Login => "login",
            Self::Target => "target",
        }
    }
}

/// The first step that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeFailure {
    /// The step.
    pub step: ProbeStep,
    /// A sentence without secrets.
    pub cause: String,
}

/// The outcome of a test.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ProbeReport {
    /// The steps of each server up to its first failure, and the step `record` if there was a sample.
    pub steps: Vec<StepOutcome>,
    /// The parts of the sample's record with their names, without secrets.
    pub record: Vec<(String, String)>,
}

/// One step of a test.
#[derive(Clone, Debug, Serialize)]
pub struct StepOutcome {
    /// The server's address.
    pub server: Option<String>,
    /// The step's name.
    pub step: &'static str,
    /// The cause of its failure.
    pub error: Option<String>,
}

/// The outcome of a quick check of one server.
#[derive(Clone, Debug)]
pub struct ServerCheck {
    /// The bridge's name.
    pub bridge: String,
    /// The server's address; `None` for a file.
    pub server: Option<String>,
    /// Whether the login and the targets were to be tried too.
    pub is_whole: bool,
    /// The cause of the failure, without secrets.
    pub error: Option<String>,
}

/// Tries all servers of running bridges at once.
pub(crate) async fn check(
    bridges: Vec<&OpenedBridge>,
    limit: Duration,
    with_requests: bool,
) -> Vec<ServerCheck> {
    let (places, mut checks) = (Semaphore::new(CHECKS_AT_ONCE), Vec::new());
    for bridge in bridges {
        let settings = &bridge.context.settings;
        // A broker that names sessions after users or certificates would disconnect the running bridge at a login.
        let is_whole = with_requests && settings.own.mqtt().is_none();
        for server in settings.servers.iter().map(Some).chain(settings.servers.is_empty().then_some(None)) {
            let places = &places;
            let attempt = async move {
                let _place = places.acquire().await;
                match server {
                    Some(server) if !is_whole && !server.is_socket() => {
                        try_transport(&Transport::new(&bridge.context, server), settings.timeout).await
                    }
                    _ => try_server(bridge, server, None).await,
                }
            };
            checks.push(async move {
                let failed = |it: ProbeFailure| format!("the {} step failed: {}", it.step.name(), it.cause);
                let outcome = within(limit, attempt).await.and_then(|it| it.map_err(failed));
                ServerCheck {
                    bridge: settings.name.clone(),
                    server: server.map(Server::to_string),
                    is_whole: is_whole || server.is_none_or(Server::is_socket),
                    error: outcome.err().map(|error| printable(&settings.redactor.apply(&error))),
                }
            });
        }
    }
    join_all(checks).await
}

/// Tests every server of a bridge, and renders a sample of a topic and a payload.
pub async fn run(bridge: &OpenedBridge, sample: Option<(String, Bytes)>) -> ProbeReport {
    examine(bridge, sample, true).await
}

/// Renders a sample, and connects to nothing.
pub async fn preview(bridge: &OpenedBridge, sample: (String, Bytes)) -> ProbeReport {
    examine(bridge, Some(sample), false).await
}

async fn examine(bridge: &OpenedBridge, sample: Option<(String, Bytes)>, connects: bool) -> ProbeReport {
    let (context, mut report) = (&bridge.context, ProbeReport::default());
    let rendered = sample.map(|(topic, payload)| render(context, &topic, payload));
    let record = rendered.as_ref().and_then(|it| it.as_ref().ok());
    let servers = &context.settings.servers;
    for server in servers.iter().map(Some).chain(servers.is_empty().then_some(None)).filter(|_| connects) {
        let failure = try_server(bridge, server, record.map(|(_, record)| record)).await.err();
        let is_remote = server.is_some_and(|server| !server.is_socket());
        for (step, applies) in [
            (ProbeStep::Dns, is_remote),
            (ProbeStep::Tcp, is_remote),
            (ProbeStep::Proxy, server.is_some_and(|server| server.proxy.is_some())),
            (ProbeStep::Tls, server.is_some_and(|server| server.is_tls)),
            (ProbeStep::WebSocket, server.is_some_and(|server| server.is_websocket)),
            (ProbeStep::Login, server.is_some()),
            (ProbeStep::Target, true),
        ] {
            let error = failure.as_ref().filter(|it| it.step == step).map(|it| printable(&it.cause));
            let has_failed = error.is_some();
            if applies || has_failed {
                report.steps.push(StepOutcome {
                    server: server.map(Server::to_string),
                    step: step.name(),
                    error,
                });
            }
            if has_failed {
                break;
            }
        }
    }
    report.record = record.map(|(rule, record)| describe(rule, record)).unwrap_or_default();
    report.steps.extend(rendered.map(|it| StepOutcome { server: None, step: "record", error: it.err() }));
    report
}

async fn try_server(
    bridge: &OpenedBridge,
    server: Option<&Server>,
    sample: Option<&Record>,
) -> Result<(), ProbeFailure> {
    let settings = &bridge.context.settings;
    if let Some(server) = server.filter(|server| !server.is_socket()) {
        try_transport(&Transport::new(&bridge.context, server), settings.timeout).await?;
    }
    let probed = within(settings.timeout * 2, bridge.driver.probe(server, sample)).await;
    // HTTP has no login before the request.
    let is_http = settings.own.kind().traits().wire == Wire::Http;
    let waiting = if is_http { ProbeStep::Target } else { ProbeStep::Login };
    probed.map_err(|silence| waiting.failure(silence))?
}

/// Takes the steps of [`Transport::connect`], each with its own time limit.
async fn try_transport(transport: &Transport, timeout: Duration) -> Result<(), ProbeFailure> {
    let found = within(timeout, names::look_up(&transport.first_hop())).await;
    found
        .and_then(|found| found.map_err(|error| error.to_string()))
        .map_err(|cause| transport.first_hop_failure(ProbeStep::Dns, cause))?;
    let connection = within(timeout, transport.tcp())
        .await
        .map_err(|silence| transport.first_hop_failure(ProbeStep::Tcp, silence))?
        .map_err(cannot_connect)?;
    let connection = step(ProbeStep::Proxy, within(timeout, transport.tunnel(connection)).await)?;
    let connection = step(ProbeStep::Tls, within(timeout, transport.tls(connection)).await)?;
    step(ProbeStep::WebSocket, within(timeout, transport.websocket(connection)).await).map(drop)
}

fn step<T>(step: ProbeStep, outcome: Result<Result<T, ProbeFailure>, String>) -> Result<T, ProbeFailure> {
    outcome.map_err(|silence| step.failure(silence))?
}

fn render<'a>(
    context: &'a BridgeContext,
    topic: &str,
    payload: Bytes,
) -> Result<(&'a OutRule, Record), String> {
    let (rules, properties) = (&context.settings.outgoing, ContentProperties::default());
    let message =
        Content { topic: parse_topic(topic)?, payload, qos: Qos::AtLeastOnce, retain: false, properties };
    let is_wanted =
        |kind: &&EventKind| has_message(**kind) && rules.iter().any(|it| it.covers(**kind, Some(topic)));
    let event = Event {
        kind: *EventKind::ALL
            .iter()
            .find(is_wanted)
            .ok_or("the topic does not match the source of any rule for messages")?,
        id: SAMPLE_NAME.to_owned(),
        unix_ns: clock::unix_us().saturating_mul(1_000),
        node: SAMPLE_NAME.to_owned(),
        client_id: Some(SAMPLE_NAME.to_owned()),
        user: Some(SAMPLE_NAME.to_owned()),
        address: Some(([127, 0, 0, 1], 0).into()),
        message: Some(message),
        ..Event::default()
    };
    let (mut scope, mut problem) = (Scope::new(&event), "`when` is false for this message".to_owned());
    for rule in rules.iter().filter(|rule| rule.covers(event.kind, Some(topic))) {
        if rule.mapping.accepts(&mut scope) {
            return Ok((rule, Record::render(context, &event).map_err(|rejection| rejection.to_string())?));
        }
        if let Some(Err(rejection)) = rule.mapping.when.as_ref().map(|when| when.value(&scope)) {
            problem = format!("`when` is false for this message, because {rejection}");
        }
    }
    Err(problem)
}

/// Hides the configured text in which tokens stand: headers, the query, and long segments of the path.
fn describe(rule: &OutRule, record: &Record) -> Vec<(String, String)> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).trim_end_matches('\n').to_owned();
    let mut target = record.target.clone();
    if let Target::Url(url) = &rule.target {
        if let Some(at) = target.find('?') {
            target.replace_range(at + 1.., HIDDEN);
        }
        target = tokens_in_path(&url.outline(|_| "/")).fold(target, |it, token| it.replace(token, HIDDEN));
    }
    let mut parts = vec![("target".to_owned(), target)];
    parts.extend(record.key.iter().map(|key| ("key".to_owned(), text(key))));
    for (name, value) in &record.headers {
        let has_literal = rule.headers.iter().any(|(own, it)| own == name && !it.outline(|_| "").is_empty());
        parts.push((format!("header {name}"), if has_literal { HIDDEN } else { value }.to_owned()));
    }
    parts.push(("body".to_owned(), text(&record.body)));
    parts.retain(|(_, value)| !value.is_empty());
    for (index, value) in record.parameters.iter().enumerate() {
        parts.push((format!("${}", index + 1), value.as_deref().unwrap_or("NULL").to_owned()));
    }
    parts
}

//! Shared by all client benchmarks: connection options, and measurement of the broker's resource use.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{Connect, ProtocolVersion, Qos, SubscribeFilter, SubscribeOptions};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tls::{FileError, client_config};
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::clients::{KEEP_ALIVE_S, run_all};
use super::process::Usage;
use crate::cli::broker_address::parse_plain;
use crate::cli::client::{Client, ClientError, Session};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, Progress};
use crate::cli::publish::parse_version;
use crate::cli::serve::runtime;
use crate::cli::signal;

/// Most concurrent connection attempts when no rate is set.
pub(super) const CONNECTING_MAX: usize = 256;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Load {
    /// MQTT addresses; clients connect to them in turn. Any broker will do
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', default_value = "127.0.0.1:1883")]
    #[arg(value_parser = parse_plain)]
    pub(super) nodes: Vec<String>,
    /// MQTT protocol version
    #[arg(short = 'V', long, value_name = "3.1|3.1.1|5", default_value = "5", value_parser = parse_version)]
    pub(super) mqtt_version: ProtocolVersion,
    /// User name of all clients
    #[arg(short = 'u', long, value_name = "NAME")]
    username: Option<String>,
    /// Password of all clients; the environment variable keeps it hidden from other users of the machine
    #[arg(short = 'P', long, value_name = "PASSWORD", env = "FLOCKMQ_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Use TLS, and trust only the CAs in this file
    #[arg(long = "cafile", value_name = "FILE", value_parser = read_authorities)]
    tls: Option<Arc<ClientConfig>>,
    /// Process ids of the broker on this machine, to report their CPU and memory use
    #[arg(long, value_name = "PID,...", value_delimiter = ',')]
    pid: Vec<u32>,
    /// Timeout for each response from the broker, and for missing messages: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", default_value = "30", value_parser = parse_seconds)]
    pub(super) timeout: Duration,
    /// Prefix of all topics and client IDs; use a different one for each concurrent benchmark
    #[arg(long, value_name = "TEXT", default_value = "bench")]
    pub(super) name: String,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(super) json: bool,
}

fn read_authorities(path: &str) -> Result<Arc<ClientConfig>, FileError> {
    let mut config = client_config(Some(Path::new(path)), None)?;
    // Separate devices cannot resume each other's TLS sessions.
    Arc::make_mut(&mut config).resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// A client to be connected.
#[derive(Clone, Debug)]
pub(super) struct Guest {
    pub(super) node: String,
    pub(super) client_id: String,
    pub(super) clean_start: bool,
    /// The Session Expiry Interval in seconds.
    pub(super) session_expiry: Option<u32>,
    pub(super) receive_maximum: Option<std::num::NonZeroU16>,
    /// A filter to subscribe to right after connecting.
    pub(super) filter: Option<(String, Qos)>,
}

impl Guest {
    pub(super) fn persistent_if(self, is_persistent: bool) -> Self {
        /// Ends the sessions of a run that could not clean up.
        const EXPIRY_S: u32 = 3_600;
        Self { clean_start: !is_persistent, session_expiry: is_persistent.then_some(EXPIRY_S), ..self }
    }
}

impl Load {
    /// Runs a bench until it ends or is stopped.
    pub(super) fn run(&self, bench: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        self.run_and_clean_up(bench, async { Ok(()) })
    }

    /// Runs a benchmark, then `clean_up` to remove its state from the broker, however the benchmark ended.
    pub(super) fn run_and_clean_up(
        &self,
        bench: impl Future<Output = Result<(), Failure>>,
        clean_up: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        runtime()?.block_on(async {
            let done = until_stopped(bench).await;
            // Report the first error, which is the cause.
            done.and(until_stopped(clean_up).await)
        })
    }

    /// Describes client `number` of a kind, with nodes assigned round-robin. Its session ends with its
    /// connection.
    pub(super) fn guest(&self, kind: &str, number: u32) -> Guest {
        Guest {
            node: self.nodes[number as usize % self.nodes.len()].clone(),
            client_id: format!("{}-{kind}-{}-{number}", self.name, std::process::id()),
            clean_start: true,
            session_expiry: None,
            receive_maximum: None,
            filter: None,
        }
    }

    /// Connects one client. Returns it with the time from CONNECT to CONNACK, opening the socket included.
    pub(super) async fn connect(&self, guest: &Guest) -> Result<(Client, Duration), ClientError> {
        let mut connect = Connect::new(self.mqtt_version, &guest.client_id);
        connect.clean_start = guest.clean_start;
        connect.keep_alive = KEEP_ALIVE_S;
        connect.user_name = self.username.as_deref();
        connect.password = self.password.as_ref().map(String::as_bytes);
        if self.mqtt_version == ProtocolVersion::V5 {
            connect.properties.session_expiry = guest.session_expiry;
            connect.properties.receive_maximum = guest.receive_maximum;
        }
        let begun = now();
        let session = Session { address: &guest.node, connect, patience: self.timeout };
        let mut client = match &self.tls {
            Some(config) => Client::connect_tls(&session, Arc::clone(config)).await?,
            None => Client::connect(&session).await?,
        };
        let took = now() - begun;
        if let Some((filter, qos)) = &guest.filter {
            let options = SubscribeOptions { qos: *qos, ..SubscribeOptions::default() };
            client.subscribe(&[SubscribeFilter { filter, options }]).await?;
        }
        Ok((client, took))
    }

    /// Like `connect`, with `gate` limiting concurrent attempts.
    pub(super) async fn connect_through(
        &self,
        gate: &Semaphore,
        guest: &Guest,
    ) -> Result<(Client, Duration), ClientError> {
        // The semaphore is never closed.
        let _permit = gate.acquire().await;
        self.connect(guest).await
    }

    /// Connects many clients, some at a time.
    pub(super) async fn connect_all(
        &self,
        guests: Vec<Guest>,
        progress: &mut Progress,
    ) -> Result<Vec<Client>, Failure> {
        let count = guests.len();
        let mut clients = Vec::with_capacity(count);
        for batch in guests.chunks(CONNECTING_MAX) {
            let jobs = batch.iter().cloned().zip(0_usize..).map(|(guest, at)| {
                let load = self.clone();
                async move { Ok((at, load.connect(&guest).await?.0)) }
            });
            let connected = clients.len();
            let mut batch =
                run_all(jobs.collect(), progress, || format!("{connected} of {count} clients connected"))
                    .await?;
            batch.sort_by_key(|(at, _)| *at);
            clients.extend(batch.into_iter().map(|(_, client)| client));
        }
        Ok(clients)
    }

    /// Ends the sessions of these clients, if the run has made them persistent.
    pub(super) async fn end_sessions(
        &self,
        are_persistent: bool,
        guests: impl Iterator<Item = Guest>,
    ) -> Result<(), Failure> {
        if !are_persistent {
            return Ok(());
        }
        self.visit_all(guests.map(|guest| Guest { filter: None, ..guest }).collect(), &mut Progress::new())
            .await
    }

    /// Connects the clients, then disconnects them cleanly.
    pub(super) async fn visit_all(&self, guests: Vec<Guest>, progress: &mut Progress) -> Result<(), Failure> {
        for client in self.connect_all(guests, progress).await? {
            client.disconnect().await.map_err(|error| Failure::new(error.to_string()))?;
        }
        Ok(())
    }

    /// Starts measuring the resource use of this process and the broker.
    pub(super) fn meter(&self) -> Result<Meter<'_>, Failure> {
        Ok(Meter { pids: &self.pid, begun: now(), own: Usage::own(), broker: Usage::of(&self.pid)? })
    }
}

async fn until_stopped(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::select! {
        done = work => done,
        () = signal::stop_requested() => Err(Failure::new("stopped before the end")),
    }
}

/// The resource use at the start of a measurement.
pub(super) struct Meter<'a> {
    pids: &'a [u32],
    begun: Instant,
    own: Usage,
    broker: Usage,
}

/// The resources used during a measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) wall: Duration,
    pub(super) own_cpu: Duration,
    /// Use by the broker's processes, if they are known.
    pub(super) broker: Option<Usage>,
}

impl Meter<'_> {
    pub(super) fn read(&self) -> Result<Cost, Failure> {
        let broker = Usage::of(self.pids)?;
        let used = Usage { cpu: broker.cpu.saturating_sub(self.broker.cpu), rss_bytes: broker.rss_bytes };
        Ok(Cost {
            wall: now() - self.begun,
            own_cpu: Usage::own().cpu.saturating_sub(self.own.cpu),
            broker: (!self.pids.is_empty()).then_some(used),
        })
    }
}

impl Cost {
    /// The broker's CPU seconds per million counted operations.
    pub(super) fn per_million(&self, count: u64) -> Option<f64> {
        let cpu = self.broker?.cpu.as_secs_f64();
        (count > 0).then(|| cpu * 1e6 / count as f64)
    }

    pub(super) fn json(&self, count: u64) -> Value {
        json!({
            "seconds": self.wall.as_secs_f64(),
            "client_cpu_seconds": self.own_cpu.as_secs_f64(),
            "broker_cpu_seconds": self.broker.map(|usage| usage.cpu.as_secs_f64()),
            "broker_cpu_seconds_per_million": self.per_million(count),
            "broker_rss_bytes": self.broker.map(|usage| usage.rss_bytes),
        })
    }

    /// Cells for `HEADER`.
    pub(super) fn cells(&self, count: u64) -> [String; 3] {
        let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        [
            format!("{:.1} s", self.own_cpu.as_secs_f64()),
            or_none(self.per_million(count).map(|seconds| format!("{seconds:.2} s"))),
            or_none(self.broker.map(|usage| format!("{:.1} MiB", usage.rss_bytes as f64 / 1_048_576.0))),
        ]
    }

    pub(super) const HEADER: [&'static str; 3] = ["client CPU", "broker CPU/million", "broker RSS"];
}

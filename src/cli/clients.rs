//! `flockmq clients` and `flockmq sessions`: lists clients and sessions across the cluster, and disconnects
//! clients.

use flockmq_runtime::net::ask::encode_segment;
use serde::Deserialize;
use serde_json::Value;

use super::api::{delete, is_turned_away, look_up, parse};
use super::console::{Failure, say, say_json, say_list, say_table, visible};
use super::listing::{List, Scope, path, span};
use super::login::without_user_flag;
use super::plan::{Copies, Standby};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq clients                                  connected clients of all nodes
  flockmq clients --id 'meter-*' --user shop
  flockmq clients --slow                           subscribers that cannot keep up
  flockmq clients --sort rate --limit 10           the ten that publish most
  flockmq clients meter-7                          details of one client, connected or not
  flockmq clients meter-7 --kick                   disconnect it; --session also deletes its session
  flockmq clients --on node2 --json | jq '.clients[].client'

Every live node is queried. If one does not respond, the command names it and exits non-zero.")]
#[command(mut_arg("login", without_user_flag))]
pub(super) struct Arguments {
    /// Show this one client; if there is none, the clients of the user with this name
    #[arg(value_name = "ID", conflicts_with_all = ["id", "user", "slow", "sort"])]
    client: Option<String>,
    /// Only slow subscribers: clients for which messages have waited for 5 seconds without a break
    #[arg(long)]
    slow: bool,
    /// Sort by messages or bytes published per second, or by messages queued or dropped for the client, highest first
    #[arg(long, value_name = "FIGURE", value_parser = ["rate", "bytes", "queued", "dropped"], conflicts_with = "slow")]
    sort: Option<String>,
    /// Disconnect the client; needs permission to make changes
    #[arg(long, requires = "client")]
    kick: bool,
    /// With --kick: also delete its session, with its subscriptions and messages
    #[arg(long, requires = "kick")]
    session: bool,
    #[command(flatten)]
    pattern: Pattern,
    #[command(flatten)]
    scope: Scope,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq sessions
  flockmq sessions meter-7                         one session, with its node and standbys
  flockmq sessions --offline                       sessions of disconnected clients
  flockmq sessions --id 'meter-*' --limit 10000 --json

Every live node is queried. If one does not respond, the command names it and exits non-zero.")]
#[command(mut_arg("login", without_user_flag))]
pub(super) struct SessionArguments {
    /// Show the session of this one client; if there is none, those of the user with this name
    #[arg(value_name = "ID", conflicts_with_all = ["id", "user", "online", "offline"])]
    client: Option<String>,
    /// Only sessions of connected clients
    #[arg(long, conflicts_with = "offline")]
    online: bool,
    /// Only sessions of offline clients
    #[arg(long)]
    offline: bool,
    #[command(flatten)]
    pattern: Pattern,
    #[command(flatten)]
    scope: Scope,
}

/// Filters that select clients.
#[derive(Debug, clap::Args)]
struct Pattern {
    /// Only clients whose client ID contains this text, or matches this pattern with * and ?
    #[arg(long, value_name = "PATTERN")]
    id: Option<String>,
    /// Only clients whose user name contains this text, or matches this pattern with * and ?
    #[arg(long, value_name = "PATTERN")]
    user: Option<String>,
}

impl Pattern {
    fn filters(&self) -> [(&'static str, Option<&String>); 2] {
        [("client", self.id.as_ref()), ("user", self.user.as_ref())]
    }
}

/// Characters of an epoch in a table: the time, and the short id of the node.
const EPOCH_CHARS: usize = 16 + 1 + 8;

/// The displayed fields of a session.
#[derive(Clone, Debug, Deserialize)]
struct Session {
    client: String,
    node: String,
    node_id: String,
    user: Option<String>,
    epoch: Option<String>,
    connected: bool,
    expiry_seconds: Option<u64>,
    away_seconds: Option<u64>,
    expires_in_seconds: Option<u64>,
    subscriptions: u64,
    queued: u64,
    queued_max: u64,
    queued_bytes: u64,
    in_flight: u64,
    in_flight_in: u64,
    slow_seconds: Option<u64>,
    connection: Option<Connection>,
    copies: Option<Copies>,
    #[serde(default)]
    traffic: Traffic,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct Traffic {
    rate: u64,
    byte_rate: u64,
    delivery_rate: u64,
    dropped: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct Connection {
    version: String,
    address: Option<String>,
    connected_seconds: Option<u64>,
    keep_alive: Option<u64>,
    clean_start: Option<bool>,
    in_flight_max: u64,
    outbox_bytes: u64,
}

#[derive(Deserialize)]
struct Kicked {
    client: String,
    node: String,
    was_connected: bool,
    session_ended: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { client, slow, sort, kick, session, pattern, scope } = arguments;
    runtime()?.block_on(async {
        match client {
            Some(client) if *kick => send_away(client, *session, scope).await,
            Some(client) => show_one(client, scope).await,
            None if *slow => {
                let ([client, user], yes) = (pattern.filters(), true.to_string());
                scope.list("clients", &[client, user, ("slow", Some(&yes))]).await?.show(scope, show_slow)
            }
            None if sort.is_some() => {
                let [client, user] = pattern.filters();
                scope
                    .list("clients", &[client, user, ("sort", sort.as_ref())])
                    .await?
                    .show(scope, show_traffic)
            }
            None => scope.list("clients", &pattern.filters()).await?.show(scope, show_clients),
        }
    })
}

pub(super) fn run_sessions(arguments: &SessionArguments) -> Result<(), Failure> {
    let SessionArguments { client, online, offline, pattern, scope } = arguments;
    if let Some(client) = client {
        return runtime()?.block_on(show_one(client, scope));
    }
    let connected = (*online || *offline).then(|| online.to_string());
    let [client, user] = pattern.filters();
    let filters = [client, user, ("connected", connected.as_ref())];
    runtime()?.block_on(async { scope.list("sessions", &filters).await?.show(scope, show_sessions) })
}

fn show_clients(rows: Vec<Session>) -> Result<(), Failure> {
    let header = [
        "node",
        "client",
        "user",
        "address",
        "version",
        "connected",
        "keep alive",
        "clean",
        "expiry",
        "subs",
        "in flight",
        "queued",
        "epoch",
    ];
    let cells = |row: Session| {
        let (expiry, in_flight, epoch) = (row.expiry(), row.in_flight_of_max(), row.short_epoch());
        let it = row.connection;
        let text = |take: fn(&Connection) -> Option<String>| it.as_ref().and_then(take).unwrap_or_default();
        vec![
            row.node,
            row.client,
            row.user.unwrap_or_default(),
            text(|it| it.address.clone()),
            text(|it| Some(it.version.clone())),
            text(|it| it.connected_seconds.map(span)),
            text(|it| it.keep_alive.map(keep_alive)),
            text(|it| it.clean_start.map(yes)),
            expiry,
            row.subscriptions.to_string(),
            in_flight,
            row.queued.to_string(),
            epoch,
        ]
    };
    say_list(&header, rows.into_iter().map(cells).collect(), "no matching client is connected")
}

fn show_traffic(rows: Vec<Session>) -> Result<(), Failure> {
    let header =
        ["node", "client", "user", "address", "received/s", "bytes/s", "sent/s", "queued", "dropped"];
    let cells = |row: Session| {
        let Traffic { rate, byte_rate, delivery_rate, dropped } = row.traffic;
        let address = row.connection.and_then(|it| it.address).unwrap_or_default();
        let figures = [rate, byte_rate, delivery_rate, row.queued, dropped].map(|it| it.to_string());
        [row.node, row.client, row.user.unwrap_or_default(), address].into_iter().chain(figures).collect()
    };
    say_list(&header, rows.into_iter().map(cells).collect(), "no matching client is connected")
}

fn show_slow(rows: Vec<Session>) -> Result<(), Failure> {
    let header = ["node", "client", "user", "address", "slow for", "in flight", "queued", "socket bytes"];
    let cells = |row: Session| {
        let in_flight = row.in_flight_of_max();
        let (address, bytes) = row.connection.map(|it| (it.address, it.outbox_bytes)).unwrap_or_default();
        vec![
            row.node,
            row.client,
            row.user.unwrap_or_default(),
            address.unwrap_or_default(),
            row.slow_seconds.map(span).unwrap_or_default(),
            in_flight,
            format!("{}/{}", row.queued, row.queued_max),
            bytes.to_string(),
        ]
    };
    say_list(&header, rows.into_iter().map(cells).collect(), "no slow subscribers")
}

fn show_sessions(rows: Vec<Session>) -> Result<(), Failure> {
    let header = [
        "node",
        "client",
        "user",
        "connected",
        "offline",
        "expires in",
        "subs",
        "queued",
        "bytes",
        "in flight",
        "awaiting rel",
        "epoch",
    ];
    let cells = |row: Session| {
        let (ends, epoch) = (row.ends(), row.short_epoch());
        vec![
            row.node,
            row.client,
            row.user.unwrap_or_default(),
            yes(row.connected),
            row.away_seconds.map(span).unwrap_or_default(),
            ends,
            row.subscriptions.to_string(),
            row.queued.to_string(),
            row.queued_bytes.to_string(),
            row.in_flight.to_string(),
            row.in_flight_in.to_string(),
            epoch,
        ]
    };
    say_list(&header, rows.into_iter().map(cells).collect(), "no matching sessions")
}

/// Shows the client with this name or, if there is none, the clients of the user with this name.
async fn show_one(name: &str, scope: &Scope) -> Result<(), Failure> {
    let address = scope.address()?;
    let (answer, error) = look_up(&address, &one(name, &[], scope)).await?;
    if error.is_some()
        && !is_turned_away()
        && let Some(list) = sessions_of_user(name, scope).await
    {
        return list.show(scope, |rows: Vec<Session>| {
            let show = if rows.iter().all(|row| row.connected) { show_clients } else { show_sessions };
            show(rows).and_then(|()| show_troubles(&answer))
        });
    }
    if scope.json {
        say_json(&answer)?;
        return error.map_or(Ok(()), Err);
    }
    if let Some(error) = error {
        return Err(error);
    }
    let sessions: Vec<Session> = parse(&address, answer["clients"].clone())?;
    for session in sessions {
        say_table(&["client", &visible(&session.client)], session.lines())?;
    }
    show_troubles(&answer)
}

/// The sessions of exactly this user, if any can be listed.
async fn sessions_of_user(user: &str, scope: &Scope) -> Option<List> {
    let pattern = user.to_owned();
    let list = scope.list_where("sessions", &[("user", Some(&pattern))], &|row| row["user"] == user).await;
    list.ok()?.found_as("clients")
}

fn show_troubles(answer: &Value) -> Result<(), Failure> {
    for trouble in answer["troubles"].as_array().into_iter().flatten() {
        say(format_args!("\n{}", visible(trouble["text"].as_str().unwrap_or_default())))?;
    }
    Ok(())
}

async fn send_away(client: &str, session: bool, scope: &Scope) -> Result<(), Failure> {
    let address = scope.address()?;
    let flags: &[(&str, &str)] = if session { &[("session", "true")] } else { &[] };
    let answer = delete(&address, &one(client, flags, scope)).await?;
    if scope.json {
        return say_json(&answer);
    }
    let kicked: Vec<Kicked> = parse(&address, answer["kicked"].clone())?;
    for Kicked { client, node, was_connected, session_ended } in kicked {
        let what = match (was_connected, session_ended) {
            (true, true) => "is disconnected, and its session is deleted",
            (true, false) => "is disconnected; its session is kept",
            (false, true) => "was offline; its session is deleted",
            (false, false) => "is offline; its session is kept, use --session to delete it",
        };
        say(visible(&format!("{client} on {node} {what}")))?;
    }
    Ok(())
}

fn one(client: &str, flags: &[(&str, &str)], scope: &Scope) -> String {
    let whom = scope.parameters();
    let whom = whom.iter().map(|(name, value)| (*name, value.as_str()));
    let parameters: Vec<(&str, &str)> = flags.iter().copied().chain(whom).collect();
    path(&format!("/api/v1/clients/{}", encode_segment(client)), &parameters)
}

impl Session {
    /// The epoch, shortened to its time and the start of the node's id.
    fn short_epoch(&self) -> String {
        self.epoch.iter().flat_map(|epoch| epoch.chars()).take(EPOCH_CHARS).collect()
    }

    fn expiry(&self) -> String {
        match self.expiry_seconds {
            Some(0) => "at close".to_owned(),
            Some(seconds) => span(seconds),
            None => "never".to_owned(),
        }
    }

    /// Time until an offline client's session expires.
    fn ends(&self) -> String {
        match (self.connected, self.expires_in_seconds) {
            (true, _) => String::new(),
            (false, Some(seconds)) => span(seconds),
            (false, None) => "never".to_owned(),
        }
    }

    fn in_flight_of_max(&self) -> String {
        match &self.connection {
            Some(connection) => format!("{}/{}", self.in_flight, connection.in_flight_max),
            None => self.in_flight.to_string(),
        }
    }

    fn lines(&self) -> Vec<Vec<String>> {
        let mut lines: Vec<(&str, String)> = vec![
            ("node", format!("{} ({})", self.node, self.node_id)),
            ("epoch", self.epoch.clone().unwrap_or_default()),
            ("user", self.user.clone().unwrap_or_default()),
            ("connected", yes(self.connected)),
        ];
        if let Some(it) = &self.connection {
            lines.extend([
                ("address", it.address.clone().unwrap_or_default()),
                ("version", it.version.clone()),
                ("connected for", it.connected_seconds.map(span).unwrap_or_default()),
                ("keep alive", it.keep_alive.map(keep_alive).unwrap_or_default()),
                ("clean start", it.clean_start.map(yes).unwrap_or_default()),
                ("send buffer bytes", it.outbox_bytes.to_string()),
            ]);
            lines.extend(self.slow_seconds.map(|seconds| ("slow for", span(seconds))));
        } else {
            lines.extend([
                ("offline for", self.away_seconds.map(span).unwrap_or_default()),
                ("expires in", self.ends()),
            ]);
        }
        lines.extend([
            ("session expiry", self.expiry()),
            ("subscriptions", self.subscriptions.to_string()),
            ("queued", format!("{}/{} messages, {} bytes", self.queued, self.queued_max, self.queued_bytes)),
            ("in flight (outgoing)", self.in_flight_of_max()),
            ("in flight (incoming)", self.in_flight_in.to_string()),
        ]);
        if let Some(Copies { wanted, present, standbys, .. }) = &self.copies {
            lines.push(("copies", format!("{present} of {wanted}")));
            let line =
                |Standby { id, state, lag_bytes }: &Standby| format!("{id}: {state}, lag {lag_bytes} bytes");
            lines.extend(standbys.iter().map(|standby| ("standby", line(standby))));
        }
        lines.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect()
    }
}

fn keep_alive(seconds: u64) -> String {
    if seconds == 0 { "off".to_owned() } else { span(seconds) }
}

fn yes(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

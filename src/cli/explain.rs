//! `flockmq explain`: asks every node which clients would receive a message, and shows one table.

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::encode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Place, Target, parse};
use super::console::{Failure, say, say_json, say_table, visible};
use super::serve::runtime;

/// A node accepts 16 KiB for the request line and headers; this leaves room for the headers.
const PATH_BYTES_MAX: usize = 15 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq explain sensors/1/temperature
  flockmq explain sensors/1/temperature --client dashboard
  flockmq explain orders --publisher shop --qos 0 --json

Nothing is published. The first line summarises what would happen to a message published now, on the node of a \
connected --publisher or else on the queried node. Below it, every matching subscription on every node is \
listed with its predicted outcome. The exit code is 0 even if no client would receive the message.")]
pub(super) struct Arguments {
    /// The topic that the message would be published to
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Explain only for this subscriber, including why its other subscriptions do not match
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// client ID of the publisher; No Local, share groups and rewrite rules may depend on it
    #[arg(long, value_name = "ID")]
    publisher: Option<String>,
    /// The QoS of the message
    #[arg(short, long, value_name = "QOS", default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Explain only for the clients of the queried node
    #[arg(long)]
    here: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let flock = runtime()?.block_on(ask(&address, arguments))?;
    let verdict = flock.verdict(arguments.client.as_deref());
    if arguments.json {
        return say_json(&flock.json(&verdict));
    }
    flock.show(&verdict)
}

/// The displayed fields of one node's answer.
#[derive(Clone, Debug, Deserialize)]
struct Answer {
    id: String,
    name: String,
    forgotten: bool,
    #[serde(default)]
    bridges: Vec<String>,
    #[serde(default)]
    streams: Vec<String>,
    published_as: Option<String>,
    rewritten: bool,
    refused: Option<String>,
    delay_seconds: Option<u64>,
    client: Option<Client>,
    retained: Option<Retained>,
    copies: Vec<Copy>,
    unlisted: u64,
    not_matching: Vec<NotMatching>,
    nodes: Vec<Hop>,
    groups: Vec<Group>,
}

/// A shared subscription with members at several nodes.
#[derive(Clone, Debug, Deserialize)]
struct Group {
    share: String,
    /// The id of the node whose member gets the message.
    node: String,
    name: String,
    strategy: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Client {
    session: Option<Value>,
    notes: Vec<Note>,
}

/// A reason, other than its subscriptions, that a client gets no messages.
#[derive(Clone, Debug, Deserialize)]
struct Note {
    why: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Retained {
    qos: u8,
    payload_bytes: u64,
    expires_in_seconds: Option<u64>,
}

#[derive(Clone, Debug, Deserialize)]
struct Copy {
    client: String,
    filters: Vec<String>,
    qos: u8,
    outcome: String,
    reason: String,
    why: String,
}

#[derive(Clone, Debug, Deserialize)]
struct NotMatching {
    filter: String,
    why: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Hop {
    id: String,
    name: String,
    http: String,
    state: String,
    routes: Vec<Route>,
    forwarded: bool,
    spooled: bool,
    why: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Route {
    filter: String,
    share: Option<String>,
    durable: bool,
}

/// The contacted node's answer, and each other node's answer or error.
struct Flock {
    first: Answer,
    first_value: Value,
    others: Vec<Other>,
}

struct Other {
    hop: Hop,
    answer: Result<(Answer, Value), String>,
}

/// One line of the table.
#[derive(Debug, PartialEq, Eq)]
struct Row {
    node: String,
    client: String,
    filters: String,
    qos: String,
    outcome: String,
    reason: String,
    why: String,
}

async fn ask(address: &str, arguments: &Arguments) -> Result<Flock, Failure> {
    let place = match arguments.publisher.as_deref().filter(|_| !arguments.here) {
        Some(publisher) => place_of(address, publisher).await,
        None => Place::first(address),
    };
    let (first, first_value) = ask_one(&place, &path(arguments, &arguments.topic, false)?).await?;
    let mut others = Vec::new();
    if let (false, Some(topic)) = (arguments.here, &first.published_as) {
        let path = path(arguments, topic, true)?;
        // A node that has left has no clients.
        for hop in first.nodes.iter().filter(|hop| hop.state != "left").cloned() {
            let answer = ask_other(address, &hop, &path).await;
            others.push(Other { hop, answer });
        }
    }
    Ok(Flock { first, first_value, others })
}

/// The node at which a client is connected, since only that one knows its rights; otherwise the contacted node.
async fn place_of(address: &str, client: &str) -> Place {
    let path = format!("explain?topic=-&client={}", encode(client));
    let is_there = |answer: &Answer| {
        answer.client.as_ref().and_then(|it| it.session.as_ref()).is_some_and(|it| it["connected"] == true)
    };
    let place = Place::first(address);
    let Ok((first, _)) = ask_one(&place, &path).await else { return place };
    for hop in first.nodes.iter().filter(|hop| hop.state != "left" && !is_there(&first)) {
        if ask_other(address, hop, &path).await.is_ok_and(|(answer, _)| is_there(&answer)) {
            return Place::other(address, &hop.id, &hop.http);
        }
    }
    place
}

fn path(arguments: &Arguments, topic: &str, forwarded: bool) -> Result<String, Failure> {
    let mut path = format!("explain?topic={}&qos={}", encode(topic), arguments.qos);
    for (name, value) in [("client", &arguments.client), ("publisher", &arguments.publisher)] {
        if let Some(value) = value {
            path += &format!("&{name}={}", encode(value));
        }
    }
    if forwarded {
        path += "&forwarded=true";
    }
    if PATH_BYTES_MAX < path.len() {
        return Err(Failure::new(format!(
            "the request has {} bytes with its topic, and the limit is {PATH_BYTES_MAX}",
            path.len()
        )));
    }
    Ok(path)
}

async fn ask_one(place: &Place, path: &str) -> Result<(Answer, Value), Failure> {
    let value = place.get(path).await?;
    Ok((parse(place.http(), value.clone())?, value))
}

async fn ask_other(first: &str, hop: &Hop, path: &str) -> Result<(Answer, Value), String> {
    if hop.state == "down" {
        return Err(hop.state.clone());
    }
    match ask_one(&Place::other(first, &hop.id, &hop.http), path).await {
        // Its http.bind may be a loopback address, behind which another node answers on this machine.
        Ok((answer, _)) if answer.id != hop.id => Err(format!("{} is {}", hop.http, answer.name)),
        Ok(answered) => Ok(answered),
        Err(Failure::Message(message)) => Err(message),
        Err(Failure::OutputClosed) => Err("its response was interrupted".to_owned()),
    }
}

impl Flock {
    /// Every copy, the asked node's first.
    fn rows(&self) -> Vec<Row> {
        let mut rows: Vec<Row> =
            self.first.copies.iter().map(|copy| Row::new(&self.first.name, copy)).collect();
        for other in &self.others {
            let Ok((answer, _)) = &other.answer else { continue };
            rows.extend(answer.copies.iter().map(|copy| other.row(copy, &self.first.groups)));
        }
        rows
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> {
        let others = self.others.iter().filter_map(|other| other.answer.as_ref().ok());
        std::iter::once(&self.first).chain(others.map(|(answer, _)| answer))
    }

    fn verdict(&self, client: Option<&str>) -> String {
        if let Some(refused) = &self.first.refused {
            return format!("no client on any node would receive it: {refused}");
        }
        let rows = self.rows();
        let mut text = match client {
            Some(id) => self.verdict_about(id, &rows) + &self.notes(),
            None => self.verdict_about_all(&rows),
        };
        let unlisted: u64 = self.answers().map(|answer| answer.unlisted).sum();
        if 0 < unlisted {
            text += &format!("; {unlisted} more subscriptions match and are not listed");
        }
        let unknown = self.unknown();
        if !unknown.is_empty() {
            text += &format!("; not known: {}", unknown.join(", "));
        }
        if self.first.forgotten {
            text += &format!("; the cluster has forgotten {}, so it forwards nothing", self.first.name);
        }
        match self.first.delay_seconds {
            Some(seconds) => format!("in {seconds} s: {text}"),
            None => text,
        }
    }

    fn verdict_about_all(&self, rows: &[Row]) -> String {
        let clients = count(rows.iter().filter(|row| row.is_got()).map(|row| (&row.node, &row.client)));
        let nodes = count(rows.iter().filter(|row| row.is_got()).map(|row| &row.node));
        let everywhere = if self.unknown().is_empty() { "on any node" } else { "on the nodes that respond" };
        let (bridges, streams) = (&self.first.bridges, &self.first.streams);

        let mut text = match clients {
            0 if rows.is_empty() => {
                format!("no client {everywhere} would receive it: no subscription matches")
            }
            0 => format!("no client {everywhere} would receive it"),
            _ => format!("{} on {} would receive it", many(clients, "client"), many(nodes, "node")),
        };
        let failed: Vec<&Row> = rows.iter().filter(|row| row.is_failed()).collect();
        if !failed.is_empty() {
            let mut reasons: Vec<String> = failed.iter().map(|row| row.reason.replace('_', " ")).collect();
            reasons.sort_cold();
            reasons.dedup();
            let failures = count(failed.iter().map(|row| (&row.node, &row.client)));
            text += &format!("; {failures} would not: {}", reasons.join(", "));
        }
        if !bridges.is_empty() {
            text += &format!(
                "; bridges that would receive it unless their `when` is false: {}",
                bridges.join(", ")
            );
        }
        if !streams.is_empty() {
            text += &format!("; streams that would store it for their readers: {}", streams.join(", "));
        }
        text
    }

    fn verdict_about(&self, id: &str, rows: &[Row]) -> String {
        let own: Vec<&Row> = rows.iter().filter(|row| row.client == id).collect();
        if let Some(row) = own.iter().find(|row| row.is_got()) {
            return format!("{id} would receive it on {}: {}", row.node, row.why);
        }
        if let Some(row) = own.first() {
            return format!("{id} on {} would not receive it: {}", row.node, row.why);
        }
        if self.answers().any(has_session) {
            return format!("{id} would not receive it: none of its subscriptions matches");
        }
        format!("{id} would not receive it: no responding node has a session with that client ID")
    }

    /// The nodes' additional notes on the client in question.
    fn notes(&self) -> String {
        let of = |answer: &Answer| {
            let notes = answer.client.iter().flat_map(|client| &client.notes);
            notes.map(|note| format!("; on {}: {}", answer.name, note.why)).collect::<String>()
        };
        self.answers().map(of).collect()
    }

    /// The nodes that gave no answer, each with the reason.
    fn unknown(&self) -> Vec<String> {
        self.others.iter().filter_map(Other::unknown).collect()
    }

    fn show(&self, verdict: &str) -> Result<(), Failure> {
        say(visible(verdict))?;
        let first = &self.first;
        if let (true, Some(topic)) = (first.rewritten, &first.published_as) {
            say(visible(&format!("a rewrite rule on {} changes the topic to {topic}", first.name)))?;
        }
        if let (Some(_), Some(topic)) = (first.delay_seconds, &first.published_as) {
            say(visible(&format!("{} stores it until then, and publishes it to {topic}", first.name)))?;
        }
        for answer in self.answers() {
            if let Some(Retained { qos, payload_bytes, expires_in_seconds }) = &answer.retained {
                let expiry = expires_in_seconds.map(|it| format!(", expires in {it} s")).unwrap_or_default();
                let name = visible(&answer.name);
                say(format_args!("retained on {name}: {payload_bytes} bytes at QoS {qos}{expiry}"))?;
            }
        }
        let rows = self.rows();
        if !rows.is_empty() {
            say("")?;
            let header = ["node", "client", "subscription", "qos", "outcome", "why"];
            let cells = |row: Row| {
                vec![row.node, row.client, row.filters, row.qos, row.outcome.replace('_', " "), row.why]
            };
            say_table(&header, rows.into_iter().map(cells))?;
        }
        let parting: Vec<Vec<String>> = self
            .answers()
            .flat_map(|answer| {
                let row = |it: &NotMatching| vec![answer.name.clone(), it.filter.clone(), it.why.clone()];
                answer.not_matching.iter().map(row)
            })
            .collect();
        if !parting.is_empty() {
            say("")?;
            say_table(&["node", "does not match", "because"], parting)?;
        }
        if !first.nodes.is_empty() {
            say("")?;
            let header = ["to node", "state", "routes", "forwarded", "why"];
            let rows = first.nodes.iter().map(|hop| {
                let forwarded = match (hop.forwarded, hop.spooled) {
                    (true, _) => "yes",
                    (false, true) => "spooled",
                    (false, false) => "no",
                };
                vec![hop.name.clone(), hop.state.clone(), hop.routes(), forwarded.to_owned(), hop.why.clone()]
            });
            say_table(&header, rows)?;
        }
        Ok(())
    }

    fn json(&self, verdict: &str) -> Value {
        let others: Vec<Value> = self
            .others
            .iter()
            .map(|other| match &other.answer {
                Ok((_, value)) => value.clone(),
                Err(error) => json!({ "id": other.hop.id, "name": other.hop.name, "error": error }),
            })
            .collect();
        json!({ "verdict": verdict, "asked": self.first_value, "others": others })
    }
}

fn has_session(answer: &Answer) -> bool {
    answer.client.as_ref().is_some_and(|client| client.session.is_some())
}

impl Other {
    /// The row for a copy on another node, adjusted for whether the message would reach that node.
    fn row(&self, copy: &Copy, groups: &[Group]) -> Row {
        let row = Row::new(&self.hop.name, copy);
        let group = groups.iter().find(|group| copy.filters == [group.share.as_str()]);
        if let Some(group) = group.filter(|group| group.node != self.hop.id) {
            let why = format!("{} gives it to a member on {}", group.strategy, group.name);
            return Row { outcome: "passed_over".to_owned(), reason: "passed_over".to_owned(), why, ..row };
        }
        if self.hop.forwarded {
            return row;
        }
        let why = format!("the message is not forwarded to its node: {}", self.hop.why);
        Row { outcome: "not_sent".to_owned(), reason: "not_forwarded".to_owned(), why, ..row }
    }

    /// The node's name, and why nothing is known of its clients.
    fn unknown(&self) -> Option<String> {
        let error = self.answer.as_ref().err()?;
        let matches = match (self.hop.routes.is_empty(), self.hop.spooled) {
            (true, _) => "",
            (false, true) => "; spooled for its persistent sessions",
            (false, false) => "; a subscription there matches",
        };
        Some(format!("{} ({error}{matches})", self.hop.name))
    }
}

impl Hop {
    fn routes(&self) -> String {
        let text = |route: &Route| {
            let class = if route.durable { " (durable)" } else { "" };
            match route.share.as_deref() {
                None => format!("{}{class}", route.filter),
                Some("$queue") => format!("$queue/{}{class}", route.filter),
                Some(share) => format!("$share/{share}/{}{class}", route.filter),
            }
        };
        self.routes.iter().map(text).collect::<Vec<_>>().join(" ")
    }
}

impl Row {
    fn new(node: &str, copy: &Copy) -> Self {
        Self {
            node: node.to_owned(),
            client: copy.client.clone(),
            filters: copy.filters.join(" "),
            qos: copy.qos.to_string(),
            outcome: copy.outcome.clone(),
            reason: copy.reason.clone(),
            why: copy.why.clone(),
        }
    }

    fn is_got(&self) -> bool {
        matches!(self.outcome.as_str(), "sent" | "waits" | "kept")
    }

    fn is_failed(&self) -> bool {
        matches!(self.outcome.as_str(), "dropped" | "own" | "not_sent")
    }
}

/// Counts the distinct items.
fn count<T: Ord>(all: impl Iterator<Item = T>) -> usize {
    all.collect::<std::collections::BTreeSet<T>>().len()
}

fn many(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

#[cfg(test)]
mod tests;

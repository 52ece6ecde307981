//! Shared by the listing commands: pagination, and reporting of unreachable nodes.

use std::num::NonZeroUsize;

use flockmq_runtime::net::ask::encode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::api::{Target, Unreachable, get, parse};
use super::console::{Failure, complain, say_json, visible};

/// Rows requested per page, which makes a response of a few hundred kilobytes.
const PAGE_ROWS: usize = 1_000;

/// Options common to all listings.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Scope {
    /// List only this node's entries; give its name, short id or id
    #[arg(long, value_name = "NODE", conflicts_with = "here")]
    on: Option<String>,
    /// List only the entries of the queried node
    #[arg(long)]
    here: bool,
    /// List at most this many entries
    #[arg(long, value_name = "N", default_value = "1000")]
    limit: NonZeroUsize,
    /// Print JSON instead of a table
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    target: Target,
}

/// The rows fetched, up to the limit.
pub(super) struct List {
    name: &'static str,
    rows: Vec<Value>,
    next: Option<String>,
    unreachable: Vec<(Unreachable, Value)>,
}

impl Scope {
    /// `host:port` of the node to ask.
    pub(super) fn address(&self) -> Result<String, Failure> {
        self.target.address()
    }

    /// The query parameters that select the nodes.
    pub(super) fn parameters(&self) -> Vec<(&'static str, String)> {
        let on = self.on.clone().map(|node| ("node", node));
        on.into_iter().chain(self.here.then(|| ("scope", "node".to_owned()))).collect()
    }

    /// Fetches pages up to the limit. `name` is the listing's name in the path and in the response.
    pub(super) async fn list(
        &self,
        name: &'static str,
        filters: &[(&str, Option<&String>)],
    ) -> Result<List, Failure> {
        self.list_where(name, filters, &|_| true).await
    }

    /// Like [`Scope::list`], and keeps only the wanted rows.
    pub(super) async fn list_where(
        &self,
        name: &'static str,
        filters: &[(&str, Option<&String>)],
        is_wanted: &dyn Fn(&Value) -> bool,
    ) -> Result<List, Failure> {
        let address = self.address()?;
        let own = self.parameters();
        let given = filters.iter().filter_map(|(name, value)| Some((*name, value.as_ref()?.as_str())));
        let parameters: Vec<(&str, &str)> =
            given.chain(own.iter().map(|(name, value)| (*name, value.as_str()))).collect();
        let mut list = List { name, rows: Vec::new(), next: None, unreachable: Vec::new() };
        loop {
            let limit = self.limit.get().saturating_sub(list.rows.len()).clamp(1, PAGE_ROWS).to_string();
            let mut page = parameters.clone();
            page.push(("limit", &limit));
            page.extend(list.next.as_deref().map(|after| ("after", after)));
            let mut answer = get(&address, &path(&format!("/api/v1/{name}"), &page)).await?;
            if let Some(Value::Array(rows)) = answer.get_mut(name) {
                rows.retain(is_wanted);
            }
            list.add(&address, answer)?;
            if list.next.is_none() || self.limit.get() <= list.rows.len() {
                return Ok(list);
            }
        }
    }
}

impl List {
    /// The list under another name; `None` if it has no rows.
    pub(super) fn found_as(self, name: &'static str) -> Option<Self> {
        (!self.rows.is_empty()).then_some(Self { name, ..self })
    }

    fn add(&mut self, address: &str, mut answer: Value) -> Result<(), Failure> {
        let rows: Vec<Value> = parse(address, answer[self.name].take())?;
        self.rows.extend(rows);
        self.next = answer["next"].as_str().map(str::to_owned);
        let unreachable: Vec<Value> = parse(address, answer["unreachable"].take())?;
        for value in unreachable {
            let node: Unreachable = parse(address, value.clone())?;
            if self.unreachable.iter().all(|(known, _)| known.id != node.id) {
                self.unreachable.push((node, value));
            }
        }
        Ok(())
    }

    /// Prints the rows with `show`, or as JSON. Fails if any node did not answer.
    pub(super) fn show<T: DeserializeOwned>(
        self,
        scope: &Scope,
        show: impl FnOnce(Vec<T>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Self { name, rows, next, unreachable } = self;
        if scope.json {
            let silent: Vec<&Value> = unreachable.iter().map(|(_, value)| value).collect();
            say_json(&json!({ name: rows, "next": next, "unreachable": silent }))?;
        } else {
            let rows = rows.into_iter().map(|row| parse(&scope.address()?, row));
            show(rows.collect::<Result<Vec<T>, Failure>>()?)?;
        }
        if next.is_some() {
            complain(&format!("there are more {name}; --limit N lists up to N"));
        }
        if unreachable.is_empty() {
            return Ok(());
        }
        let silent = unreachable.iter().map(|(node, _)| format!("{} ({})", node.name, node.reason));
        let silent = visible(&silent.collect::<Vec<_>>().join(", "));
        Err(Failure::new(format!("the list of {name} is incomplete: {silent}")))
    }
}

/// A path with a query.
pub(super) fn path(path: &str, parameters: &[(&str, &str)]) -> String {
    let pairs: Vec<String> =
        parameters.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

/// Formats seconds as a human-readable duration.
pub(super) fn span(seconds: u64) -> String {
    humantime::format_duration(std::time::Duration::from_secs(seconds)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_percent_encoded() {
        assert_eq!(path("/a", &[]), "/a");
        assert_eq!(path("/a", &[("x", "1"), ("after", "c\0d/+")]), "/a?x=1&after=c%00d/%2B");
    }

    #[test]
    fn pages_are_put_together() {
        let mut list = List { name: "clients", rows: Vec::new(), next: None, unreachable: Vec::new() };
        let silent = json!([{ "id": "01", "name": "node2", "reason": "down" }]);
        for (client, next) in [("a", json!("a")), ("b", Value::Null)] {
            let page = json!({ "clients": [{ "client": client }], "next": next, "unreachable": silent });
            list.add("x", page).unwrap();
        }
        assert_eq!(list.rows, [json!({ "client": "a" }), json!({ "client": "b" })]);
        assert_eq!((list.next, list.unreachable.len()), (None, 1));
    }
}

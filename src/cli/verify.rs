//! `flockmq cluster verify`: compares every node's copy of each owner's routes with the owner's own.

mod compare;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use self::compare::{NodeViews, OwnerView, Suspect, compare};
use super::api::{Place, parse};
use super::console::{Failure, say, say_json, say_table, visible};
use super::status::{NodeStatus, Status};

/// Number of checks before a difference counts, and the pause between them. Together they outlast a gossip
/// round plus a pull of missed changes.
const LOOKS_MAX: usize = 6;
const PAUSE: Duration = Duration::from_millis(500);
/// Routes of one difference that the table shows; JSON has all.
const SHOWN_MAX: usize = 20;
/// Pages of one owner's routes; more than the largest table has.
const PAGES_MAX: usize = 2_000;

/// A node to verify.
#[derive(Clone, Debug)]
struct Subject {
    name: String,
    /// The way to reach the node, or the reason it cannot be reached.
    place: Result<Place, String>,
    /// The node reports that the cluster has forgotten it.
    is_forgotten: bool,
}

/// One route, as nodes list them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, serde::Serialize)]
struct Route {
    filter: String,
    share: Option<String>,
    durable: bool,
}

#[derive(Deserialize)]
struct Page {
    #[serde(flatten)]
    view: OwnerView,
    routes: Vec<Route>,
    next: Option<usize>,
}

/// The missing and extra routes in one node's copy of an owner's routes.
struct Difference {
    node: String,
    owner: String,
    missing: Vec<Route>,
    extra: Vec<Route>,
}

pub(super) async fn run(address: &str, json: bool) -> Result<(), Failure> {
    let mut subjects = find_nodes(address).await?;
    let mut suspects = BTreeMap::new();
    for look in 0..LOOKS_MAX {
        if 0 < look {
            tokio::time::sleep(PAUSE).await;
        }
        let (views, failures) = ask_all(&subjects).await;
        let unasked = subjects.iter().filter(|(_, subject)| subject.place.is_err()).map(|(id, _)| id.clone());
        let unasked = unasked.chain(failures.keys().cloned()).collect();
        suspects = compare(&views, &unasked, &suspects);
        if suspects.is_empty() && failures.is_empty() {
            break;
        }
        if look + 1 == LOOKS_MAX {
            for (id, reason) in failures {
                subjects.entry(id).and_modify(|subject| subject.place = Err(reason));
            }
        }
    }
    let mut differences = Vec::new();
    for suspect in suspects.into_values() {
        differences.extend(look_closely(&subjects, &suspect).await?);
    }
    report(&subjects, &differences, json)
}

/// Discovers all nodes that have not left, transitively from the contacted one.
async fn find_nodes(address: &str) -> Result<BTreeMap<String, Subject>, Failure> {
    let mut subjects: BTreeMap<String, Subject> = BTreeMap::new();
    let mut asked = BTreeSet::new();
    let mut waiting = vec![Place::first(address)];
    let mut is_first = true;
    while let Some(place) = waiting.pop() {
        let status = match place.get("cluster").await.and_then(|value| parse::<Status>(place.http(), value)) {
            Ok(status) => status,
            Err(failure) if is_first => return Err(failure),
            // The later query for its routes fails too, and reports the error.
            Err(_) => continue,
        };
        for node in status.nodes.into_iter().filter(|node| node.state != "left") {
            let subject = Subject {
                name: visible(&node.name),
                place: if node.is_self { Ok(place.clone()) } else { where_to_ask(address, &node) },
                is_forgotten: node.is_forgotten(),
            };
            if let Ok(place) = &subject.place
                && asked.insert(node.id.clone())
                && !node.is_self
            {
                waiting.push(place.clone());
            }
            let known = subjects.entry(node.id).or_insert_with(|| subject.clone());
            known.is_forgotten |= subject.is_forgotten;
            // Prefer the contacted node's report about itself; other nodes' views may be stale.
            if node.is_self && is_first || known.place.is_err() {
                *known = subject;
            }
        }
        is_first = false;
    }
    Ok(subjects)
}

fn where_to_ask(first: &str, node: &NodeStatus) -> Result<Place, String> {
    match node.state.as_str() {
        "down" => Err("it is down; `flockmq cluster forget` removes a node permanently".to_owned()),
        _ => Ok(Place::other(first, &node.id, &node.http)),
    }
}

/// The route views of all reachable nodes, and the errors of the others.
async fn ask_all(subjects: &BTreeMap<String, Subject>) -> (Vec<NodeViews>, BTreeMap<String, String>) {
    let (mut views, mut failures) = (Vec::new(), BTreeMap::new());
    for (id, subject) in subjects {
        let Ok(place) = &subject.place else { continue };
        match ask(place, id).await {
            Ok(held) => views.push(held),
            Err(reason) => {
                failures.insert(id.clone(), reason);
            }
        }
    }
    (views, failures)
}

async fn ask(place: &Place, id: &str) -> Result<NodeViews, String> {
    let said = |failure| match failure {
        Failure::Message(message) => message,
        Failure::OutputClosed => "the output is closed".to_owned(),
    };
    let value = place.get("cluster/beliefs").await.map_err(said)?;
    let http = place.http();
    let held: NodeViews = parse(http, value).map_err(said)?;
    if held.id == id {
        return Ok(held);
    }
    Err(format!("{} responds at {http}, the address that it advertises", visible(&held.name)))
}

/// Fetches and compares the full route sets for a suspected difference. Returns `None` if they are equal.
async fn look_closely(
    subjects: &BTreeMap<String, Subject>,
    suspect: &Suspect,
) -> Result<Option<Difference>, Failure> {
    let name_of = |id: &String| subjects.get(id).map_or_else(|| id.clone(), |subject| subject.name.clone());
    let (node, owner) = (name_of(&suspect.node), name_of(&suspect.owner));
    for _ in 0..LOOKS_MAX {
        let held = routes_at(subjects.get(&suspect.node), &suspect.owner).await?;
        let owned = routes_at(subjects.get(&suspect.owner), &suspect.owner).await?;
        // A table that changed between two pages is read again.
        let (Some(held), Some(owned)) = (held, owned) else { continue };
        let missing: Vec<Route> = owned.difference(&held).cloned().collect();
        let extra: Vec<Route> = held.difference(&owned).cloned().collect();
        let differs = !missing.is_empty() || !extra.is_empty();
        return Ok(differs.then_some(Difference { node, owner, missing, extra }));
    }
    let reason = format!("the routes of {owner} change too fast on {node} to be compared; try again");
    Err(Failure::new(reason))
}

/// An owner's routes on one node, empty if the node has no copy. `None` if they changed while being read.
async fn routes_at(subject: Option<&Subject>, owner: &str) -> Result<Option<BTreeSet<Route>>, Failure> {
    let Some(Subject { place: Ok(place), .. }) = subject else { return Ok(Some(BTreeSet::new())) };
    let mut routes = BTreeSet::new();
    let (mut first, mut after) = (None, 0);
    let held: NodeViews = parse(place.http(), place.get("cluster/beliefs").await?)?;
    if !held.owners.iter().any(|view| view.owner == owner) {
        return Ok(Some(BTreeSet::new()));
    }
    for _ in 0..PAGES_MAX {
        let path = format!("cluster/beliefs/{owner}?after={after}");
        let page: Page = parse(place.http(), place.get(&path).await?)?;
        if *first.get_or_insert_with(|| page.view.clone()) != page.view {
            return Ok(None);
        }
        routes.extend(page.routes);
        match page.next {
            Some(next) => after = next,
            None => return Ok(Some(routes)),
        }
    }
    Ok(None)
}

fn report(
    subjects: &BTreeMap<String, Subject>,
    differences: &[Difference],
    json: bool,
) -> Result<(), Failure> {
    let unasked: Vec<(&str, &str)> = subjects
        .values()
        .filter_map(|subject| Some((subject.name.as_str(), subject.place.as_ref().err()?.as_str())))
        .collect();
    let asked = subjects.len() - unasked.len();
    let forgotten = subjects.values().filter(|subject| subject.is_forgotten);
    let mut problems: Vec<String> = forgotten
        .map(|subject| format!("{} was forgotten by its cluster and must be restarted", subject.name))
        .collect();
    if !differences.is_empty() {
        let mut nodes: Vec<&str> = differences.iter().map(|difference| difference.node.as_str()).collect();
        nodes.dedup();
        problems.push(format!("routes differ on {}", nodes.join(", ")));
    }
    problems.extend(unasked.iter().map(|(node, reason)| format!("{node} could not be queried: {reason}")));
    if json {
        say_json(&json!({
            "agree": problems.is_empty(),
            "problems": problems,
            "asked": asked,
            "unasked": unasked.iter().map(|(node, reason)| json!({ "node": node, "reason": reason })).collect::<Vec<_>>(),
            "differences": differences.iter().map(|difference| json!({
                "node": difference.node, "owner": difference.owner,
                "missing": difference.missing, "extra": difference.extra,
            })).collect::<Vec<_>>(),
        }))?;
    } else if problems.is_empty() {
        let nodes = if asked == 1 { "node is in sync" } else { "nodes are in sync" };
        return say(format_args!("all {asked} {nodes}"));
    } else if !differences.is_empty() {
        say_table(
            &["node", "owner", "it has", "filter", "share", "durable"],
            differences.iter().flat_map(rows),
        )?;
    }
    if problems.is_empty() {
        return Ok(());
    }
    let forgotten = subjects.values().filter(|subject| subject.is_forgotten).count();
    let alike = asked_alike(asked, differences).saturating_sub(forgotten);
    let others = match alike {
        0 => String::new(),
        1 => "; the other 1 is in sync".to_owned(),
        _ => format!("; the other {alike} are in sync"),
    };
    Err(Failure::new(problems.join("; ") + &others))
}

/// Number of queried nodes whose copies all match their owners.
fn asked_alike(asked: usize, differences: &[Difference]) -> usize {
    let wrong: BTreeSet<&str> = differences.iter().map(|difference| difference.node.as_str()).collect();
    asked.saturating_sub(wrong.len())
}

fn rows(difference: &Difference) -> Vec<Vec<String>> {
    let Difference { node, owner, missing, extra } = difference;
    let mut rows = Vec::new();
    for (word, routes) in [("missing", missing), ("extra", extra)] {
        let row = |filter: String, share: String, durable: &str| {
            vec![node.clone(), owner.clone(), word.to_owned(), filter, share, durable.to_owned()]
        };
        rows.extend(routes.iter().take(SHOWN_MAX).map(|route| {
            let durable = if route.durable { "yes" } else { "no" };
            row(route.filter.clone(), route.share.clone().unwrap_or_default(), durable)
        }));
        if SHOWN_MAX < routes.len() {
            rows.push(row(format!("and {} more: --json", routes.len() - SHOWN_MAX), String::new(), ""));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::TcpListener;
    use flockmq_runtime::tasks::Tasks;
    use serde_json::Value;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The responses of two mock nodes: `a` owns the route `x`, and `b`'s copy contains `held`.
    fn answer(path: &str, own: &str, addresses: &[String; 2], held: &[&str]) -> Value {
        let routes = |filters: &[&str]| -> Vec<Value> {
            filters
                .iter()
                .map(|filter| json!({ "filter": filter, "share": null, "durable": false }))
                .collect()
        };
        let filters = if own == "a" { &["x"][..] } else { held };
        let hash: u64 = filters.iter().flat_map(|filter| filter.bytes()).map(u64::from).sum();
        let view = json!({ "owner": "a", "incarnation": 1, "seq": 5, "count": filters.len(), "hash": hash });
        if path.contains("/beliefs/") {
            let mut page = view;
            page["routes"] = json!(routes(filters));
            page["next"] = Value::Null;
            return page;
        }
        if path.ends_with("/beliefs") {
            return json!({ "id": own, "name": own, "owners": [view] });
        }
        let node = |id: &str, http: &String| {
            json!({
                "id": id, "name": id, "address": "", "http": http, "self": id == own, "incarnation": 1,
                "state": "live", "link": "up", "routes": 1, "lag": 0, "digest": "", "digest_agrees": true,
                "seen_ms_ago": 0, "unacked": 0, "reason": "", "alarm": "",
            })
        };
        json!({
            "cluster": "flock", "name": own, "ready": true, "converged": true, "partition_suspected": false,
            "nodes": [node("a", &addresses[0]), node("b", &addresses[1])],
        })
    }

    async fn check(held: &'static [&'static str], expected: Option<&str>) {
        let listeners = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        for (listener, own) in listeners.into_iter().zip(["a", "b"]) {
            let addresses = addresses.clone();
            Tasks::new().spawn("fake node", async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let mut request = [0; 4_096];
                    let len = stream.read(&mut request).await.unwrap();
                    let request = String::from_utf8_lossy(&request[..len]).into_owned();
                    let path = request.split(' ').nth(1).unwrap().split('?').next().unwrap();
                    // Refuse to proxy, so that each node is asked directly.
                    let status = if path.contains("/at/") { "404 Not Found" } else { "200 OK" };
                    let body = answer(path, own, &addresses, held).to_string();
                    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len());
                    stream.write_all((head + &body).as_bytes()).await.unwrap();
                }
            });
        }
        match (run(&addresses[0], false).await, expected) {
            (Ok(()), None) => {}
            (Err(Failure::Message(said)), Some(expected)) => assert_eq!(said, expected),
            (result, _) => panic!("{result:?}, expected {expected:?}"),
        }
    }

    #[tokio::test]
    async fn a_node_that_holds_other_routes_than_the_owner_is_named() {
        check(&["x"], None).await;
        check(&["y"], Some("routes differ on b; the other 1 is in sync")).await;
        check(&[], Some("routes differ on b; the other 1 is in sync")).await;
        check(&["x", "y"], Some("routes differ on b; the other 1 is in sync")).await;
    }
}

//! Explains which nodes a message would be forwarded to, and why. A read-only diagnostic.

use flockmq_mqtt::message::Qos;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::TopicRef;
use serde::Serialize;
use utoipa::ToSchema;

use super::Admin;
use super::status::NodeStatus;
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;

/// Maximum number of matching routes listed per node.
const ROUTES_MAX: usize = 100;

/// Another node, and whether a message would go there.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Hop {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// `host:port` of its HTTP interface; empty when that is not known.
    pub http: String,
    /// `live`, `joining`, `suspect`, `down` or `left`.
    pub state: &'static str,
    /// `up` or `down`.
    pub link: &'static str,
    /// Whether the node's routes are currently masked, and so not used for forwarding.
    pub masked: bool,
    /// Number of the node's route changes that are not applied here yet.
    pub lag: u64,
    /// Number of messages that the node has not acknowledged.
    pub unacked: u64,
    /// The node's matching routes, as known here.
    pub routes: Vec<HopRoute>,
    /// Number of matching routes omitted from the list.
    pub unlisted: usize,
    /// Whether a delivery would be queued for the node.
    pub forwarded: bool,
    /// Whether the message would be spooled for the node's persistent sessions until it returns.
    pub spooled: bool,
    /// Human-readable reason for the decision.
    pub why: String,
}

/// A matching route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct HopRoute {
    /// The Topic Filter.
    pub filter: String,
    /// The share group.
    pub share: Option<String>,
    /// Whether a persistent session holds it.
    pub durable: bool,
}

/// One node's matching routes in the route table.
#[derive(Clone, Debug, Default)]
struct Matches {
    routes: Vec<HopRoute>,
    unlisted: usize,
    is_live: bool,
}

impl Admin {
    /// Explains for every peer, sorted by id, whether a message to this topic would be forwarded there and
    /// why.
    #[must_use]
    pub fn explain(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<Hop> {
        let is_sys = topic.is_node_local();
        let groups = self.routing.remote_groups(topic, qos);
        let peers = self.status_with("", "", true).nodes.into_iter().filter(|node| !node.is_self);
        peers
            .map(|node| {
                let mut matches = self.matches(node.id, topic);
                matches.routes.sort_cold();
                let topic_len = topic.as_str().len();
                let is_awaited = groups.iter().any(|group| group.away == Some(node.id));
                if is_awaited && matches.routes.iter().all(|route| route.share.is_some()) {
                    matches.is_live = false; // Not met since the start of this node, at least.
                }
                let is_kept = (qos != Qos::AtMostOnce && matches.is_durable()) || is_awaited;
                let is_full = match is_kept {
                    true => self.forwarding.is_spool_full(node.id, topic_len),
                    false => self.forwarding.is_link_full(node.id, topic_len),
                };
                hop(node, matches, Chances { is_kept, is_full, is_sys })
            })
            .collect()
    }

    fn matches(&self, peer: NodeId, topic: TopicRef<'_>) -> Matches {
        let kept = self.routing.offline_interest().filters(peer, topic);
        let kept = kept.into_iter().take(ROUTES_MAX);
        let routes = self.routing.table();
        let mut matches = Matches { is_live: routes.is_live(peer), ..Matches::default() };
        matches.routes.extend(kept.map(|subscription| HopRoute {
            filter: subscription.filter.as_str().to_owned(),
            share: subscription.share().map(|share| share.as_str().to_owned()),
            durable: true,
        }));
        let Some(index) = routes.index(peer) else { return matches };
        routes.for_each_match(topic, |filter, node, info| {
            if node != index {
                return;
            }
            if matches.routes.len() == ROUTES_MAX {
                matches.unlisted += 1;
                return;
            }
            let share = info.share.map(|share| share.as_str().to_owned());
            let filter = filter.as_str().to_owned();
            matches.routes.push(HopRoute { filter, share, durable: info.durable });
        });
        matches
    }
}

impl Matches {
    /// Whether a persistent session on the node must get the message, online or not. Shared subscriptions do
    /// not count, since another member may be chosen.
    fn is_durable(&self) -> bool {
        self.routes.iter().any(|route| route.durable && route.share.is_none())
    }
}

/// Inputs to the forwarding decision other than the node's routes and state.
#[derive(Clone, Copy, Debug, Default)]
struct Chances {
    /// The node has to keep the message for a persistent session.
    is_kept: bool,
    /// The queue to the node is full.
    is_full: bool,
    is_sys: bool,
}

fn hop(node: NodeStatus, matches: Matches, chances: Chances) -> Hop {
    let Chances { is_kept, is_full, is_sys } = chances;
    // Shared subscriptions take a separate path: see `SharedDriver::deliver`.
    let has_route = matches.routes.iter().any(|route| route.share.is_none());
    let forwarded = has_route && matches.is_live && !is_full && !is_sys;
    Hop {
        spooled: is_kept && !matches.is_live && !is_full && !is_sys,
        why: why(&node, &matches, chances),
        id: node.id,
        name: node.name,
        http: node.http,
        state: node.state,
        link: node.link,
        masked: !matches.is_live,
        lag: node.lag,
        unacked: node.unacked,
        routes: matches.routes,
        unlisted: matches.unlisted,
        forwarded,
    }
}

fn why(node: &NodeStatus, matches: &Matches, chances: Chances) -> String {
    let Chances { is_kept, is_full, is_sys } = chances;
    let (state, lag) = (node.state, node.lag);
    let unacked = many(node.unacked, "message");
    let mut why = if is_sys {
        "$SYS is never forwarded".to_owned()
    } else if is_kept && is_full {
        let (outcome, limit) = match matches.is_live {
            true => ("refused", "cluster.max_spool_bytes and cluster.max_spool_disk_bytes are"),
            false => ("dropped", "cluster.max_spool_bytes is"),
        };
        format!("{outcome} (spool_full): {unacked} are spooled for it, and {limit} reached")
    } else if is_kept && !matches.is_live {
        format!(
            "peer {state}, spooled: stored here for its persistent sessions until it returns, behind {unacked}"
        )
    } else if state == PeerState::Left.as_str() {
        "it has left, and its clients were told to reconnect elsewhere".to_owned()
    } else if matches.routes.is_empty() {
        "no matching subscription is known there".to_owned()
    } else if !matches.is_live {
        let lost =
            if matches.is_durable() { ", and QoS 0 is not spooled for its persistent sessions" } else { "" };
        format!("a subscription there matches, but the node is {state} and its routes are not used{lost}")
    } else if matches.routes.iter().all(|route| route.share.is_some()) {
        "it has only members of shared subscriptions, and another node is chosen".to_owned()
    } else if is_full {
        format!("dropped (link_full): {unacked} not acknowledged by it, and cluster.link_buffer is full")
    } else if node.link == "up" && node.unacked == 0 {
        "forwarded".to_owned()
    } else if node.link == "up" {
        format!("forwarded, behind {unacked} that it has not acknowledged")
    } else if is_kept {
        format!("buffered until its link recovers, behind {unacked}")
    } else {
        format!(
            "buffered until its link recovers, behind {unacked}, or dropped (peer_down) if it is declared down"
        )
    };
    if 0 < lag {
        let have = if lag == 1 { "has" } else { "have" };
        why += &format!("; {} of its routes {have} not arrived here yet", many(lag, "change"));
    }
    why
}

fn many(count: u64, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(state: &'static str, link: &'static str, lag: u64, unacked: u64) -> NodeStatus {
        NodeStatus {
            id: NodeId::new(2),
            name: "node2".to_owned(),
            address: String::new(),
            http: String::new(),
            is_self: false,
            incarnation: 1,
            state,
            state_for_ms: 0,
            link,
            protocol: None,
            routes: 1,
            lag,
            digest: String::new(),
            digest_agrees: true,
            retained_agrees: None,
            seen_ms_ago: 0,
            unacked,
            reason: String::new(),
            alarm: "".into(),
        }
    }

    fn matches(is_live: bool, durable: &[bool]) -> Matches {
        let route = |durable: &bool| HopRoute { filter: "a".to_owned(), share: None, durable: *durable };
        Matches { routes: durable.iter().map(route).collect(), unlisted: 0, is_live }
    }

    #[test]
    fn explain_gives_the_reason_for_each_forwarding_decision() {
        let check = |node: NodeStatus, matches: Matches, is_full: bool, forwarded: bool, words: &[&str]| {
            let hop = hop(node, matches, Chances { is_full, ..Chances::default() });
            assert_eq!(hop.forwarded, forwarded, "{hop:?}");
            for word in words {
                assert!(hop.why.contains(word), "{word:?} is not in {:?}", hop.why);
            }
        };
        check(node("live", "up", 0, 0), matches(true, &[false]), false, true, &["forwarded"]);
        check(node("live", "up", 0, 7), matches(true, &[false]), false, true, &["behind 7 messages"]);
        let mut shared = matches(true, &[true]);
        shared.routes[0].share = Some("g".to_owned());
        check(node("live", "up", 0, 0), shared, false, false, &["only members of shared subscriptions"]);
        check(
            node("suspect", "down", 0, 7),
            matches(true, &[true]),
            false,
            true,
            &["buffered until its link"],
        );
        check(node("live", "up", 0, 9), matches(true, &[false]), true, false, &["link_full", "9 messages"]);
        check(
            node("down", "down", 0, 0),
            matches(false, &[false]),
            false,
            false,
            &["the node is down", "not used"],
        );
        check(node("down", "down", 0, 0), matches(false, &[true]), false, false, &["QoS 0", "not spooled"]);
        check(node("live", "up", 0, 0), matches(true, &[]), false, false, &["no matching subscription"]);
        let lagging = "3 changes of its routes have not arrived";
        check(
            node("live", "up", 3, 0),
            matches(true, &[]),
            false,
            false,
            &["no matching subscription", lagging],
        );
        let one = "1 change of its routes has not arrived";
        check(
            node("live", "up", 1, 1),
            matches(true, &[false]),
            false,
            true,
            &["behind 1 message that", one],
        );
        check(node("left", "down", 0, 0), matches(false, &[]), false, false, &["it has left"]);
        check(node("joining", "up", 3, 0), matches(false, &[false]), false, false, &["is joining", lagging]);
    }

    #[test]
    fn explain_reports_spooling_for_persistent_sessions_of_an_offline_node() {
        let check = |state, link, is_live, is_full, forwarded: bool, spooled: bool, words: &str| {
            let chances = Chances { is_kept: true, is_full, is_sys: false };
            let hop = hop(node(state, link, 0, 3), matches(is_live, &[true]), chances);
            assert_eq!((hop.forwarded, hop.spooled), (forwarded, spooled), "{hop:?}");
            assert!(hop.why.contains(words), "{words:?} is not in {:?}", hop.why);
        };
        check("down", "down", false, false, false, true, "peer down, spooled");
        check("left", "down", false, false, false, true, "peer left, spooled");
        check("down", "down", false, true, false, false, "spool_full");
        check("suspect", "down", true, false, true, false, "until its link recovers, behind 3 messages");
        check("live", "up", true, false, true, false, "forwarded, behind 3 messages");
    }

    #[test]
    fn sys_topics_are_never_forwarded() {
        let chances = Chances { is_sys: true, ..Chances::default() };
        let hop = hop(node("live", "up", 0, 0), matches(true, &[false]), chances);
        assert_eq!((hop.forwarded, hop.why.as_str()), (false, "$SYS is never forwarded"));
    }
}

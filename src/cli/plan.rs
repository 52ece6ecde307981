//! `flockmq cluster plan remove`: the cost of losing one node now, from the status of every live node.

use serde::{Deserialize, Serialize};

use super::api::{Place, parse};
use super::console::{Failure, say, say_json, visible};
use super::raft::Quorum;
use super::status::{NodeStatus, get_status};

/// The end of a node's alarm about a peer that it reaches through a tunnel.
const TUNNEL_NOTE: &str = "a third node carries the link meanwhile";

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show what the cluster would lose if this node failed now, along with its disk
    #[command(after_help = "Examples:
  flockmq cluster plan remove node3
  flockmq cluster plan remove 0f3a92c1 --json

Nothing is changed. The exit code is 0 only when no session and no delayed message would be lost, and the other \
nodes would stay connected and keep the Raft quorum or the majority that they need.")]
    Remove {
        /// The node's id, or its short id or name if unique
        #[arg(value_name = "NODE")]
        whom: String,
    },
}

/// The copies of one node's sessions. A node of release 325ddfb reports none.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Copies {
    pub(super) wanted: usize,
    pub(super) present: usize,
    /// `None` for a node of that release.
    sessions: Option<u64>,
    delayed: Option<u64>,
    adopting: usize,
    pub(super) standbys: Vec<Standby>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Standby {
    pub(super) id: String,
    pub(super) state: String,
    pub(super) lag_bytes: u64,
}

/// The majority that `cluster.minority_wait` requires, as one node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Majority {
    members: usize,
    reachable: usize,
    survives_loss: bool,
}

/// A live node and its own report.
struct Member {
    id: String,
    name: String,
    copies: Copies,
    majority: Option<Majority>,
    /// The IDs of the peers to which it has no direct link.
    unlinked: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Plan {
    node: String,
    node_id: String,
    sessions: Option<u64>,
    delayed: Option<u64>,
    /// The number of silent nodes of whose sessions it may have the last copy.
    adopting: usize,
    /// The standbys that could adopt it.
    adopters: Vec<String>,
    /// The nodes that would fill a new standby.
    refilled: Vec<String>,
    /// The nodes for whose copies too few nodes would remain.
    below_copies: Vec<String>,
    /// The pairs of nodes that have no direct link, and no other node to carry it.
    partitioned: Vec<[String; 2]>,
    /// `None` in gossip mode.
    quorum: Option<Quorum>,
    /// `None` unless `cluster.minority_wait` is in effect.
    majority: Option<Majority>,
    #[serde(skip)]
    keeps_state: bool,
    is_safe: bool,
}

pub(super) async fn run(address: &str, command: &Command, json: bool) -> Result<(), Failure> {
    let Command::Remove { whom } = command;
    let (status, own_report) = get_status(address).await?;
    let live: Vec<&NodeStatus> = status.nodes.iter().filter(|node| node.is_live()).collect();
    let meant = status.live_node(whom)?;
    let gone = live.iter().take_while(|node| node.id != meant.id).count();
    let mut members = Vec::new();
    for node in &live {
        let report = match node.is_self {
            true => own_report.clone(),
            false => Place::other(address, &node.id, &node.http).get("cluster").await?,
        };
        let copies: Option<Copies> = parse(address, report["copies"].clone())?;
        let mut peers: Vec<NodeStatus> = parse(address, report["nodes"].clone())?;
        // A broken link is carried only after some seconds. Until then its ends suspect each other.
        peers.retain(|peer| peer.alarm.ends_with(TUNNEL_NOTE) || peer.state == "suspect");
        members.push(Member {
            unlinked: peers.into_iter().map(|peer| peer.id).collect(),
            id: node.id.clone(),
            name: node.name.clone(),
            copies: copies.unwrap_or_default(),
            majority: parse(address, report["majority"].clone())?,
        });
    }
    let plan = Plan::of(&members[gone], &members).with_quorum(Quorum::without(address, &meant.id).await?);
    match json {
        true => say_json(&serde_json::json!(plan))?,
        false => plan.lines().iter().try_for_each(|line| say(visible(line)))?,
    }
    match plan.is_safe {
        true => Ok(()),
        false if plan.keeps_state && !plan.partitioned.is_empty() => {
            Err(Failure::new(visible(&format!("{} carries a broken link: repair that first", plan.node))))
        }
        false if plan.keeps_state && plan.quorum.is_none_or(|it| it.holds) => {
            Err(Failure::new(visible(&format!("the cluster would have no majority if {} failed", plan.node))))
        }
        false if plan.keeps_state => {
            Err(Failure::new(visible(&format!("the Raft group has no quorum without {}", plan.node))))
        }
        false => Err(Failure::new(visible(&format!("{} has data that no other node has", plan.node)))),
    }
}

impl Plan {
    fn of(gone: &Member, members: &[Member]) -> Self {
        let others = || members.iter().filter(|member| member.id != gone.id);
        let names = |is_meant: &dyn Fn(&Member) -> bool| {
            others().filter(|member| is_meant(member)).map(|member| member.name.clone()).collect::<Vec<_>>()
        };
        let is_short = |member: &Member| others().count() < member.copies.wanted;
        let Copies { sessions, delayed, adopting, standbys, .. } = &gone.copies;
        let adopters = names(&|member| standbys.iter().any(|it| it.id == member.id && it.state == "full"));
        let keeps_state =
            *adopting == 0 && (!adopters.is_empty() || (*sessions, *delayed) == (Some(0), Some(0)));
        let partitioned = partitioned_pairs(&others().collect::<Vec<_>>());
        Self {
            node: gone.name.clone(),
            node_id: gone.id.clone(),
            sessions: *sessions,
            delayed: *delayed,
            adopting: *adopting,
            quorum: None,
            majority: gone.majority,
            keeps_state,
            is_safe: keeps_state
                && partitioned.is_empty()
                && gone.majority.is_none_or(|majority| majority.survives_loss),
            adopters,
            refilled: names(&|it| {
                !is_short(it) && it.copies.standbys.iter().any(|standby| standby.id == gone.id)
            }),
            below_copies: names(&is_short),
            partitioned,
        }
    }

    fn with_quorum(self, quorum: Option<Quorum>) -> Self {
        Self { quorum, is_safe: self.is_safe && quorum.is_none_or(|it| it.holds), ..self }
    }

    fn lines(&self) -> Vec<String> {
        let count = |count: Option<u64>| count.map_or("unknown".to_owned(), |count| count.to_string());
        let outcome = match (self.adopters.is_empty(), self.keeps_state) {
            _ if 0 < self.adopting => {
                "it holds the sessions of an unresponsive node: wait for their failover".to_owned()
            }
            (false, _) => format!("persistent sessions would fail over to {}", self.adopters.join(" or ")),
            (true, true) => "nothing would be lost".to_owned(),
            (true, false) => "they would be lost: drain the node first, or raise sessions.copies".to_owned(),
        };
        let held = format!(
            "{}: sessions {}, delayed messages {}",
            self.node,
            count(self.sessions),
            count(self.delayed)
        );
        let refilled = self.refilled.iter().map(|node| format!("{node} would replicate to a new standby"));
        let short = self.below_copies.iter().map(|node| format!("{node} would be under-replicated"));
        let quorum = self.quorum.map(|Quorum { voters, remaining, holds }| {
            let verdict =
                if holds { "a quorum" } else { "no quorum: drain the node, which hands over its vote" };
            format!("{remaining} of {voters} Raft voters would remain, which is {verdict}")
        });
        let minority = self.majority.filter(|it| !it.survives_loss).map(|it| {
            let remaining = it.reachable.saturating_sub(1);
            format!(
                "if it failed, the remaining {remaining} of {} members would refuse clients for cluster.minority_wait",
                it.members
            )
        });
        let partitioned = self.partitioned.iter().map(|[one, other]| {
            format!("{one} and {other} have no direct link, and no node would remain to carry it")
        });
        let replicas = [held, outcome].into_iter().chain(refilled).chain(short);
        replicas.chain(partitioned).chain(quorum).chain(minority).collect()
    }
}

/// The names of the pairs among these members that reach each other neither directly nor through one of the others.
fn partitioned_pairs(members: &[&Member]) -> Vec<[String; 2]> {
    let are_linked =
        |one: &Member, other: &Member| !one.unlinked.contains(&other.id) && !other.unlinked.contains(&one.id);
    let mut pairs = Vec::new();
    for (index, one) in members.iter().enumerate() {
        for other in &members[index + 1..] {
            // Each of the two passes this test if they have a direct link.
            if !members.iter().any(|via| are_linked(one, via) && are_linked(via, other)) {
                pairs.push([one.name.clone(), other.name.clone()]);
            }
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, sessions: Option<u64>, wanted: usize, standby: (&str, &str)) -> Member {
        let standbys = vec![Standby { id: standby.0.to_owned(), state: standby.1.to_owned(), lag_bytes: 0 }];
        let copies =
            Copies { wanted, present: 1, sessions, delayed: sessions.map(|_| 0), adopting: 0, standbys };
        Member { id: name.to_owned(), name: name.to_owned(), copies, majority: None, unlinked: Vec::new() }
    }

    #[test]
    fn removal_is_safe_with_a_full_standby_or_without_state() {
        let table = [
            (Some(5), "full", true),
            (Some(5), "behind", false),
            (Some(0), "filling", true),
            (None, "", false),
        ];
        for (sessions, state, is_safe) in table {
            let members = [member("a", sessions, 2, ("b", state)), member("b", Some(1), 1, ("", ""))];
            assert_eq!(Plan::of(&members[0], &members).is_safe, is_safe, "{sessions:?} {state}");
        }
    }

    #[test]
    fn the_last_node_that_can_carry_a_broken_link_is_not_safe_to_remove() {
        let mut members = Vec::from(["a", "b", "c"].map(|name| member(name, Some(0), 2, ("", ""))));
        members[1].unlinked.push("c".to_owned());
        let plan = Plan::of(&members[0], &members);
        assert!(!plan.is_safe);
        assert_eq!(plan.partitioned, [["b", "c"]]);
        assert!(Plan::of(&members[1], &members).is_safe, "an end of the link");

        members.push(member("d", Some(0), 2, ("", "")));
        assert!(Plan::of(&members[0], &members).is_safe);
    }

    #[test]
    fn plan_names_the_nodes_that_lose_a_standby() {
        let members = [
            member("a", Some(5), 2, ("b", "full")),
            member("b", Some(1), 2, ("a", "full")),
            member("c", Some(1), 3, ("a", "full")),
        ];
        let expected = [
            "a: sessions 5, delayed messages 0",
            "persistent sessions would fail over to b",
            "b would replicate to a new standby",
            "c would be under-replicated",
        ];
        assert_eq!(Plan::of(&members[0], &members).lines(), expected);
    }
}

//! Founding, roles and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_runtime::net::clock;

use super::{commit, join, node};
use crate::raft::command::{Decision, GroupId};
use crate::raft::founding::{Standing, Step, next_step};
use crate::raft::leases::{LeaseRequest, Leases};
use crate::raft::log::{Member, Roster};
use crate::raft::roles::{Candidate, Change, next_change, next_leader, voter_count};
use crate::raft::table::{NodeState, Table};

fn group(number: u8) -> Option<GroupId> {
    Some(GroupId([number; 16]))
}

fn new(set: &[u8]) -> Standing {
    Standing {
        has_disk: true,
        founding_set: Some(set.iter().copied().map(node).collect()),
        ..Standing::default()
    }
}

fn founded(number: u8, is_alone: bool) -> Standing {
    Standing { group: group(number), has_log: true, is_alone, ..Standing::default() }
}

/// The step of the node with this number, among nodes that are numbered from 1.
fn step(me: u8, nodes: &[Standing], offered: Option<GroupId>) -> Step {
    next_step(node(me), &(1..).map(node).zip(nodes.iter().cloned()).collect::<BTreeMap<_, _>>(), offered)
}

fn follow(number: u8, is_replacement: bool) -> Step {
    Step::Follow { group: GroupId([number; 16]), is_replacement }
}

#[test]
fn lowest_node_founds_once_the_whole_set_has_promised() {
    // Each file names only the next node.
    let mut nodes = [new(&[1, 2]), new(&[2, 3]), new(&[3, 1])];
    assert_eq!(step(1, &nodes[..2], None), Step::Wait(vec![node(3)]));
    assert_eq!([step(1, &nodes, None), step(2, &nodes, None)], [Step::Offer, Step::Wait(vec![node(1)])]);
    nodes[0].group = group(5);
    assert_eq!(step(1, &nodes, None), Step::Offer, "a promise from before a restart is no offer");
    assert_eq!(step(2, &nodes, None), follow(5, false));
    nodes[1].group = group(5);
    assert_eq!(step(1, &nodes, group(5)), Step::Wait(vec![node(3)]));
    nodes[2].group = group(5);
    assert_eq!(step(1, &nodes, group(5)), Step::Found([1, 2, 3].map(node).to_vec()));
    assert_eq!(step(1, &[Standing { has_disk: false, ..new(&[1]) }], None), Step::LacksDisk);
}

#[test]
fn groups_meet() {
    let replacing = Standing { replaces: group(1), ..founded(2, true) };
    for (own, other, expected) in [
        (new(&[1]), founded(2, true), follow(2, false)),
        (founded(1, true), founded(2, false), follow(2, false)),
        (founded(2, true), founded(1, true), follow(1, false)),
        (founded(1, true), founded(2, true), Step::Stay),
        (founded(1, false), founded(2, false), Step::Stay),
        (founded(1, false), replacing.clone(), follow(2, true)),
        (replacing, founded(1, false), Step::Stay),
    ] {
        assert_eq!(step(1, &[own.clone(), other.clone()], None), expected, "{own:?} meets {other:?}");
    }
}

/// Members that are numbered from 1: `V` is a voter and `L` a learner, in lower case if absent. The first one leads.
fn members(roles: &str) -> Vec<Candidate> {
    let candidate = |(number, role): (u8, char)| Candidate {
        id: number.into(),
        member: Member { node: node(number), name: format!("node{number}"), has_disk: true },
        is_leader: number == 1,
        is_voter: role.eq_ignore_ascii_case(&'V'),
        is_present: role.is_uppercase(),
        is_caught_up: role.is_uppercase(),
        state: Some(if role.is_uppercase() { NodeState::In } else { NodeState::Out }),
        has_resigned: false,
        preference: None,
        zone: None,
    };
    (1..).zip(roles.chars()).map(candidate).collect()
}

#[test]
fn leader_keeps_an_odd_number_of_voters() {
    assert_eq!([0, 1, 2, 3, 4, 5, 9].map(|nodes| voter_count(nodes, &[])), [0, 1, 1, 3, 3, 5, 5]);
    let voters = |ids: &[u64]| Some(Change::SetVoters(ids.iter().copied().collect()));
    let check = |roles: &str, change: fn(&mut [Candidate]), listed: &[&str], expected| {
        let mut members = members(roles);
        change(&mut members);
        let listed: Vec<String> = listed.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(next_change(&members, &listed), expected, "{members:?}");
    };
    check("VL", |_| (), &[], None);
    check("VLL", |_| (), &[], voters(&[1, 2, 3]));
    check("VLL", |it| it[2].is_caught_up = false, &[], None);
    check("VLL", |it| it[2].member.has_disk = false, &[], None);
    check("VVVLL", |_| (), &["node1", "node2", "node3"], None);
    check("VVvL", |_| (), &[], None);
    check("VVvL", |it| it[3].member.name = "node3".to_owned(), &[], voters(&[1, 2, 4]));
    check("VVvL", |it| it[2].state = Some(NodeState::Forgotten), &[], voters(&[1, 2, 4]));
    check("VVVL", |it| it[3].preference = Some(true), &[], voters(&[1, 2, 4]));
    check("VVVL", |it| it[1].preference = Some(false), &[], voters(&[1, 3, 4]));
    let with_new_id =
        |it: &mut [Candidate]| (it[3].member.node, it[3].state) = (node(2), Some(NodeState::In));
    check("VVVl", with_new_id, &[], Some(Change::RemoveLearners([4].into())));
    check("VVVl", |_| (), &[], Some(Change::RemoveLearners([4].into())));
}

#[test]
fn resigned_voters_leave_a_quorum_behind() {
    let resigned = |roles: &str, ids: &[u64]| {
        let mut members = members(roles);
        members.iter_mut().for_each(|it| it.has_resigned = ids.contains(&it.id));
        members
    };
    let check = |roles: &str, ids: &[u64], listed: &[String], voters: &[u64]| {
        let expected = (!voters.is_empty()).then(|| Change::SetVoters(voters.iter().copied().collect()));
        assert_eq!(next_change(&resigned(roles, ids), listed), expected, "{roles} without {ids:?}");
    };
    check("VVVL", &[2], &[], &[1, 3, 4]);
    check("VVV", &[3], &[], &[1]);
    check("VVVVV", &[4, 5], &[], &[1, 2, 3]);
    check("VVVvv", &[2, 3], &[], &[1]);
    check("VLL", &[3], &[], &[]);
    check("VVV", &[1, 2, 3], &[], &[]);
    // A leader keeps its vote until another voter leads.
    check("VVvVV", &[1, 2], &[], &[1, 4, 5]);
    check("VL", &[1], &[], &[1, 2]);
    check("VL", &[1], &["node1".to_owned()], &[1, 2]);
    assert_eq!(next_leader(&resigned("VL", &[1])), None);
    assert_eq!(next_leader(&resigned("VVV", &[2])), None);
    assert_eq!(next_leader(&resigned("VVVVV", &[1])), None);
    assert_eq!(next_leader(&resigned("VVV", &[1, 2])), Some(node(3)));
}

#[test]
fn node_is_out_only_after_its_lease_and_then_gets_no_other() {
    let mut table = Table::default();
    (1..=2).for_each(|number| commit(&mut table, number, vec![join(true)]));
    let (mut leases, start, head) = (Leases::new(Duration::from_secs(3)), clock::now(), &table.head);
    let at = |seconds| start + Duration::from_secs(seconds);
    let request = |since, late: &[u8]| LeaseRequest {
        since,
        progress: since,
        late: late.iter().copied().map(node).collect(),
    };
    assert!(leases.grant(at(0), head, node(2), request(2, &[])));
    assert!(!leases.grant(at(0), head, node(1), request(0, &[])), "the request is for another join");
    assert_eq!(leases.watermark(at(0), head), 0);
    assert!(leases.grant(at(2), head, node(1), request(1, &[2])));
    assert!(!leases.grant(at(2), head, node(2), request(2, &[])), "the node holds up a SUBACK");
    assert_eq!((leases.watermark(at(2), head), leases.decisions(at(2), head)), (1, Vec::new()));
    assert_eq!(leases.decisions(at(3), head), [Decision::Out { node: node(2), since: 2 }]);
    assert!(leases.grant(at(3), head, node(1), request(1, &[])));
    assert!(!leases.grant(at(3), head, node(2), request(2, &[])));
}

#[test]
fn node_that_waits_for_most_others_loses_its_own_lease() {
    let mut table = Table::default();
    (1..=3).for_each(|number| commit(&mut table, number, vec![join(true)]));
    let (mut leases, now) = (Leases::new(Duration::from_secs(3)), clock::now());
    let mut grant = |number: u8, late: &[u8]| {
        let late = late.iter().copied().map(node).collect();
        leases.grant(now, &table.head, node(number), LeaseRequest { since: number.into(), progress: 0, late })
    };
    assert_eq!([grant(3, &[1, 2]), grant(1, &[]), grant(2, &[])], [false, true, true]);
}

#[test]
fn new_voter_is_established_only_after_the_joint_change() {
    let established = |voters: &[[u64; 3]]| {
        let roster = Roster { voters: voters.iter().map(|set| (*set).into()).collect(), ..Roster::default() };
        (1..=4).filter(|id| roster.is_established_voter(*id)).collect::<Vec<_>>()
    };
    assert_eq!(established(&[[1, 2, 3], [1, 2, 4]]), [1, 2, 3]);
    assert_eq!(established(&[[1, 2, 4]]), [1, 2, 4]);
}

#[test]
fn voters_are_spread_over_zones_and_then_stay() {
    let check = |roles: &str, zones: &str, voters: &[u64]| {
        let mut members = members(roles);
        members.iter_mut().zip(zones.chars()).for_each(|(it, zone)| it.zone = Some(zone.to_string().into()));
        let expected = (!voters.is_empty()).then(|| Change::SetVoters(voters.iter().copied().collect()));
        assert_eq!(next_change(&members, &[]), expected, "{roles} in {zones}");
    };
    check("VVVVVLLLL", "aaabbbccc", &[1, 2, 4, 5, 7]);
    check("VVLVVLVLL", "aaabbbccc", &[]);
    check("VVVL", "aabc", &[1, 3, 4]);
    check("VVVL", "aaaa", &[]);
    // The zone that is lost keeps its votes.
    check("VVLVVLvLL", "aaabbbcab", &[]);
}

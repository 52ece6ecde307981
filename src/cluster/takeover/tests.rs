//! Sessions that move between simulated nodes, with a node that dies or a link that breaks at every step.

mod drain;
mod merges;
mod storms;
pub(crate) mod world;

use flockmq_runtime::net::clock;

use self::world::{TIMEOUT, World, client, node};
use super::*;

#[test]
fn takeover_moves_the_session_and_leaves_nothing_behind() {
    for nodes in [2, 3, 7] {
        let mut world = World::new(nodes);
        world.hold(2);
        world.connect(1, false);
        world.run();
        assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
        assert_eq!(world.site(1).told, [Claimed::Settled]);
        world.settle();
    }
}

#[test]
fn claim_without_a_session_settles_without_timeout() {
    let mut world = World::new(3);
    world.connect(1, false);
    world.run();
    assert_eq!(world.site(1).told, [Claimed::Settled]);
    assert_eq!(world.holders(), [(1, vec![])]);
    assert!(world.site(1).takeover.is_idle());
}

#[test]
fn a_clean_start_ends_the_session_elsewhere() {
    let mut world = World::new(3);
    world.hold(3);
    world.connect(1, true);
    world.run();
    assert_eq!(world.holders(), [(1, vec![])]);
    world.settle();
}

#[test]
fn message_during_takeover_is_neither_lost_nor_duplicated() {
    for step in 0..9 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two", "three"])], "after {step} steps");
    }
}

/// If any node dies at any step, at most one session remains, with all state that the surviving nodes had.
#[test]
fn node_death_during_takeover_loses_only_that_nodes_state() {
    for step in 0..14 {
        for dead in 1..=3 {
            let mut world = World::moving(3, 2, step);
            let before: Vec<u128> = world.holders().into_iter().map(|(at, _)| at).collect();
            world.kill(dead);
            world.settle();
            let holders = world.holders();
            let what = format!("node {dead} dies after {step} steps: {holders:?}");
            match dead {
                // The requester dies: the session stays on the old node, or is lost if the requester had
                // confirmed it.
                1 => assert!(
                    holders == [(2, vec!["one", "two"])] || (holders.is_empty() && !before.contains(&2)),
                    "{what}"
                ),
                2 => assert!(holders.len() == 1 && holders[0].0 == 1, "{what}"),
                _ => assert_eq!(holders, [(1, vec!["one", "two"])], "{what}"),
            }
            if let Some((&left, _)) = world.sites.iter().find(|(_, site)| site.held.is_some()) {
                let left = left.as_u128();
                let elsewhere = (1..=3).find(|id| *id != left && *id != dead).unwrap();
                let expected = world.holders()[0].1.len();
                world.connect(elsewhere, false);
                world.settle();
                let holders = world.holders();
                assert_eq!(holders.len(), 1, "{what}: it can be claimed again: {holders:?}");
                assert_eq!((holders[0].0, holders[0].1.len()), (elsewhere, expected), "{what}");
            }
        }
    }
}

/// A connection that breaks and returns loses nothing and doubles nothing.
#[test]
fn link_failure_during_takeover_loses_nothing() {
    for step in 0..14 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two", "three"])], "after {step} steps");
    }
}

/// The new node must not confirm a tail of which it has received only a part.
#[test]
fn long_link_failure_within_a_takeover_transfer_loses_nothing() {
    let mut breaks = 0;
    for (step, late) in (0..14).flat_map(|step| (0..3).map(move |late| (step, late))) {
        let mut world = World::moving(3, 2, 4);
        world.publish("three");
        for _ in 0..step {
            world.step();
        }
        (0..late).for_each(|_| world.pass(TIMEOUT));
        if !world.break_within(2, 1) {
            continue;
        }
        breaks += 1;
        (0..3).for_each(|_| world.pass(TIMEOUT));
        world.cut(1, 2);
        world.settle();
        let holders = world.holders();
        let what = format!("after {step} steps and {late} timeouts: {holders:?}");
        assert_eq!(holders.len(), 1, "{what}");
        assert!(["one", "two", "three"].iter().all(|text| holders[0].1.contains(text)), "{what}");
    }
    assert!(1 < breaks, "within the session and within its tail");
}

/// The request number 7 of a node that wants the session.
fn request_of(epoch: Stamp) -> SessionFrame {
    let (clean, joins, by) = (false, false, Applicant::Unsaid);
    SessionFrame::Req { request: 7, client: client(), clean, joins, epoch, by }
}

/// A duplicate request arrives on an older connection while the old node is collecting the tail.
#[test]
fn duplicate_takeover_request_does_not_lose_the_tail() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let epoch = Stamp { time: 1, node: node(1) };
    takeover.on_frame(now, node(1), request_of(epoch), &mut out);
    let Some(Action::Yield(takeover_request)) = out.pop() else { panic!("the session is not asked for") };
    let id = takeover_request.id;
    takeover.on_takeover_reply(
        now,
        takeover_request,
        TakeoverReply::Session(Box::default(), epoch),
        &mut out,
    );
    takeover.on_frame(now, node(1), SessionFrame::Done { request: 7, client: client(), epoch }, &mut out);
    out.clear();
    takeover.on_frame(now, node(1), request_of(epoch), &mut out);
    for action in std::mem::take(&mut out) {
        if let Action::Yield(takeover_request) = action {
            takeover.on_takeover_reply(now, takeover_request, TakeoverReply::Nothing, &mut out);
        }
    }
    takeover.on_withdrawn(now, id, Snapshot::of_queue([]), &mut out);
    assert!(matches!(out[..], [Action::SendSession { begin: None, .. }]), "{out:?}");
}

#[test]
fn stale_takeover_reply_does_not_end_the_repeated_request() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let mut ask = |takeover: &mut Takeover, time| {
        takeover.on_frame(now, node(1), request_of(Stamp { time, node: node(1) }), &mut out);
        let Some(Action::Yield(takeover_request)) = out.pop() else { panic!("the session is not asked for") };
        takeover_request
    };
    let (first, second) = (ask(&mut takeover, 1), ask(&mut takeover, 2));
    let mut out = Vec::new();
    takeover.on_takeover_reply(now, first, TakeoverReply::Nothing, &mut out);
    assert!(out.is_empty(), "{out:?}");
    let epoch = second.epoch;
    takeover.on_takeover_reply(now, second, TakeoverReply::Session(Box::default(), epoch), &mut out);
    assert!(matches!(out[..], [Action::SendSession { begin: Some(_), .. }]), "{out:?}");
}

/// Two users with one Client Identifier connect to a node in succession. The session must not get stuck
/// between the nodes.
#[test]
fn takeover_superseded_by_another_user_keeps_the_session() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let epochs = [1, 2].map(|time| Stamp { time, node: node(1) });
    let requests = epochs.map(|epoch| {
        takeover.on_frame(now, node(1), request_of(epoch), &mut out);
        let asked = out.drain(..).find_map(|it| {
            if let Action::Yield(takeover_request) = it { Some(takeover_request) } else { None }
        });
        asked.unwrap()
    });
    let [first, second] = requests;
    // Both answers have waited for what the client had published.
    takeover.on_takeover_reply(now, first, TakeoverReply::Session(Box::default(), epochs[0]), &mut out);
    takeover.on_takeover_reply(now, second, TakeoverReply::NotTheirs, &mut out);
    assert!(out.iter().any(|it| matches!(it, Action::Keep { .. })), "{out:?}");
    assert!(takeover.is_idle());
}

/// The second user's claim must not raise the first one's epoch, or the arriving session would displace the
/// first user's later connection on a third node.
#[test]
fn claims_of_two_users_at_one_node_do_not_touch_each_other() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let users = ["ann", "bob"].map(|user| Applicant::User(user.into()));
    let mut claim = |takeover: &mut Takeover, by: &Applicant, time| {
        let (demand, epoch) = (Demand { clean: false, by: by.clone() }, Stamp { time, node: node(1) });
        let search = |_| Search { peers: vec![node(2)], is_locating: false };
        let ticket = takeover.claim(now, &client(), demand, epoch, search, &mut out);
        (ticket, std::mem::take(&mut out))
    };
    let (ann, asked) = claim(&mut takeover, &users[0], 1);
    assert!(matches!(&asked[..], [Action::Send { frame: SessionFrame::Req { .. }, .. }]), "{asked:?}");
    let (bob, asked) = claim(&mut takeover, &users[1], 2);
    assert!(
        matches!(&asked[..], [Action::Send { frame: SessionFrame::Req { .. }, .. }]),
        "ann waits: {asked:?}"
    );
    assert_eq!([ann, bob].map(|ticket| takeover.epoch_of(ticket).unwrap().time), [1, 2]);
    // Ann reconnects and joins her own pending claim.
    let (again, _) = claim(&mut takeover, &users[0], 3);
    assert_eq!((again.request, takeover.epoch_of(bob).unwrap().time), (ann.request, 2));

    let answer = SessionFrame::NotTheirs { request: bob.request };
    let mut out = Vec::new();
    takeover.on_frame(now, node(2), answer, &mut out);
    let is_told =
        |it: &Action| matches!(it, Action::Tell { ticket, claimed: Claimed::NotTheirs } if *ticket == bob);
    assert!(out.iter().any(is_told), "{out:?}");
    takeover.on_frame(now, node(2), SessionFrame::Unknown { request: ann.request }, &mut out);
    let is_told =
        |it: &Action| matches!(it, Action::Tell { ticket, claimed: Claimed::Settled } if *ticket == again);
    assert!(out.iter().any(is_told), "{out:?}");
}

/// Starts a claim of node 1 that asks node 2.
fn claim_as(takeover: &mut Takeover, user: &str, time: u64) -> super::Ticket {
    let demand = Demand { clean: false, by: Applicant::User(user.into()) };
    let search = |_| Search { peers: vec![node(2)], is_locating: false };
    takeover.claim(clock::now(), &client(), demand, Stamp { time, node: node(1) }, search, &mut Vec::new())
}

#[test]
fn takeover_claim_is_found_by_its_user_during_and_after_a_strangers_claim() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let (owner, stranger) = (claim_as(&mut takeover, "ann", 5), claim_as(&mut takeover, "bob", 6));
    let (epoch, by) = (Stamp { time: 4, node: node(3) }, Applicant::User("ann".into()));
    let older = SessionFrame::Req { request: 1, client: client(), clean: false, joins: false, epoch, by };
    takeover.on_frame(now, node(3), older, &mut out);
    assert!(matches!(out[..], [Action::Send { frame: SessionFrame::Newer { .. }, .. }]), "{out:?}");
    takeover.on_frame(now, node(2), SessionFrame::NotTheirs { request: stranger.request }, &mut out);
    assert_eq!(claim_as(&mut takeover, "ann", 7).request, owner.request);
}

/// A peer's report of a second session reaches only the latest claim, which may be a stranger's. Without an
/// announcement afterwards the user's two sessions never merge.
#[test]
fn takeover_announces_the_session_after_claims_of_two_users_overlapped() {
    for does_owner_finish_first in [true, false] {
        let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
        let (owner, stranger) = (claim_as(&mut takeover, "ann", 5), claim_as(&mut takeover, "bob", 6));
        takeover.on_frame(now, node(2), SessionFrame::Unknown { request: owner.request }, &mut out);
        if does_owner_finish_first {
            takeover.finish(now, owner, &mut out);
        }
        let second_session = SessionFrame::Held(vec![(client(), Stamp { time: 1, node: node(2) })]);
        takeover.on_frame(now, node(2), second_session, &mut out);
        out.clear();
        takeover.on_frame(now, node(2), SessionFrame::NotTheirs { request: stranger.request }, &mut out);
        if !does_owner_finish_first {
            out.clear();
            takeover.finish(now, owner, &mut out);
        }
        assert!(out.iter().any(|action| matches!(action, Action::Announce { .. })), "{out:?}");
        assert!(takeover.is_idle());
    }
}

/// Another user's older claim must be refused once the session is arriving for its owner.
#[test]
fn takeover_by_another_user_is_refused_while_the_session_arrives() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let demand = Demand { clean: false, by: Applicant::User("ann".into()) };
    let search = |_| Search { peers: vec![node(2), node(3)], is_locating: false };
    let ann = takeover.claim(now, &client(), demand, Stamp { time: 9, node: node(1) }, search, &mut out);
    let mut answer_to_bob = |takeover: &mut Takeover, request| {
        let (epoch, by) = (Stamp { time: 5, node: node(3) }, Applicant::User("bob".into()));
        let takeover_request =
            SessionFrame::Req { request, client: client(), clean: false, joins: false, epoch, by };
        out.clear();
        takeover.on_frame(now, node(3), takeover_request, &mut out);
        matches!(&out[..], [Action::Send { frame: SessionFrame::NotTheirs { .. }, .. }])
    };
    assert!(!answer_to_bob(&mut takeover, 1), "it may be his");
    let begin = SessionFrame::Begin { request: ann.request, epoch: Some(Stamp { time: 1, node: node(2) }) };
    takeover.on_frame(now, node(2), begin, &mut Vec::new());
    assert!(answer_to_bob(&mut takeover, 2));
}

/// While a session moves to its user, the same node's request for another user is deferred or refused.
#[test]
fn takeover_is_not_blocked_by_another_user_on_the_same_node() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let takeover_request = |request, user: &str| SessionFrame::Req {
        request,
        client: client(),
        clean: false,
        joins: false,
        epoch: Stamp { time: request, node: node(1) },
        by: Applicant::User(user.into()),
    };
    takeover.on_frame(now, node(1), takeover_request(7, "ann"), &mut out);
    let Some(Action::Yield(anns)) = out.pop() else { panic!("the session is not asked for") };
    takeover.on_frame(now, node(1), takeover_request(8, "bob"), &mut out);
    assert!(out.is_empty(), "he waits: {out:?}");
    let epoch = anns.epoch;
    takeover.on_takeover_reply(now, anns, TakeoverReply::Session(Box::default(), epoch), &mut out);
    assert!(matches!(out[..], [Action::SendSession { .. }]), "{out:?}");
    out.clear();
    takeover.on_frame(now, node(1), takeover_request(9, "bob"), &mut out);
    assert!(
        matches!(&out[..], [Action::Send { frame: SessionFrame::NotTheirs { request: 9 }, .. }]),
        "{out:?}"
    );
}

/// Delivers a session from node 2, or without `begin` its tail. Returns the resulting actions.
fn transfer(
    takeover: &mut Takeover,
    now: Instant,
    request: u64,
    begin: Option<Stamp>,
    mut content: Snapshot,
) -> Vec<Action> {
    let mut out = Vec::new();
    takeover.on_frame(now, node(2), SessionFrame::Begin { request, epoch: begin }, &mut out);
    while let Some(bytes) = content.give_piece(now, usize::MAX) {
        takeover.on_frame(now, node(2), SessionFrame::Piece { request, bytes }, &mut out);
    }
    takeover.on_frame(now, node(2), SessionFrame::End { request, is_last: begin.is_none() }, &mut out);
    out
}

/// Returns a node that has installed a session from node 2 and awaits its tail, and the number of its request.
fn awaiting_tail(now: Instant) -> (Takeover, u64) {
    let (mut takeover, mut out) = (Takeover::new(TIMEOUT, 1), Vec::new());
    let epoch = Stamp { time: 1, node: node(1) };
    let search = |_| Search { peers: vec![node(2)], is_locating: false };
    let request = takeover.claim(now, &client(), Demand::default(), epoch, search, &mut out).request;
    transfer(&mut takeover, now, request, Some(epoch), world::session(&[]));
    takeover.on_installed(now, request, false, &mut out);
    (takeover, request)
}

#[test]
fn takeover_tail_waits_for_direct_messages_in_flight() {
    let now = clock::now();
    let (mut takeover, request) = awaiting_tail(now);
    let tail = world::snapshot(&["late".to_owned()]);
    let seen = transfer(&mut takeover, now, request, None, tail.clone());
    assert!(matches!(seen[..], [Action::HearPeers { .. }]), "{seen:?}");
    // The tail is resent meanwhile.
    assert!(transfer(&mut takeover, now, request, None, tail).is_empty());
    let mut out = Vec::new();
    takeover.on_heard(now, node(2), request, &mut out);
    let is_added = matches!(&out[..], [Action::AddTail { tail, .. }, Action::EndArrival { is_whole: true, .. }, Action::Tell { .. }] if tail.queue.len() == 1);
    assert!(is_added, "{out:?}");
    out.clear();
    takeover.on_heard(now, node(2), request, &mut out);
    assert!(out.is_empty(), "{out:?}");
}

#[test]
fn takeover_tail_is_ready_for_an_adopter_until_the_new_node_confirms_it() {
    for is_confirmed in [false, true] {
        let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
        let (epoch, id) = (Stamp { time: 1, node: node(1) }, MoveId { to: node(1), request: 7 });
        takeover.on_frame(now, node(1), SessionFrame::Done { request: 7, client: client(), epoch }, &mut out);
        takeover.on_withdrawn(now, id, world::snapshot(&["one".to_owned()]), &mut out);
        let lengths = |takeover: &Takeover, peer| {
            Vec::from_iter(takeover.unconfirmed_tails(node(peer)).iter().map(|(.., tail)| tail.queue.len()))
        };
        assert_eq!((lengths(&takeover, 1), lengths(&takeover, 3)), (vec![1], vec![]));
        if is_confirmed {
            takeover.on_frame(now, node(1), SessionFrame::Closed { request: 7 }, &mut out);
        }
        takeover.on_gone(now, node(1), true, &mut out);
        assert_eq!(lengths(&takeover, 1), if is_confirmed { vec![] } else { vec![1] });
    }
}

/// A tail that arrives after the new node has dropped the claim is refused, so the old node keeps it.
#[test]
fn unexpected_takeover_tail_stays_on_the_old_node() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let mut answer = |takeover: &mut Takeover| {
        let end = SessionFrame::End { request: 7, is_last: true };
        takeover.on_frame(now, node(2), SessionFrame::Begin { request: 7, epoch: None }, &mut out);
        takeover.on_frame(now, node(2), end, &mut out);
        std::mem::take(&mut out).pop()
    };
    let refused = answer(&mut takeover);
    assert!(matches!(refused, Some(Action::Send { frame: SessionFrame::Refuse { .. }, .. })), "{refused:?}");
    takeover.tails.note(now, node(2), 7);
    let early = answer(&mut takeover);
    assert!(early.is_none(), "it is not on the disk: {early:?}");
    takeover.on_tail_kept(node(2), 7, &mut Vec::new());
    let closed = answer(&mut takeover);
    assert!(matches!(closed, Some(Action::Send { frame: SessionFrame::Closed { .. }, .. })), "{closed:?}");
}

/// A peer may still be handling requests of the earlier incarnation.
#[test]
fn each_incarnation_has_its_own_takeover_request_numbers() {
    let request = |incarnation| {
        let (mut takeover, mut out) = (Takeover::new(TIMEOUT, incarnation), Vec::new());
        let search = |_| Search { peers: vec![node(2)], is_locating: false };
        let epoch = Stamp { time: 1, node: node(1) };
        takeover.claim(clock::now(), &client(), Demand::default(), epoch, search, &mut out).request
    };
    let (earlier, later) = (request(1_767_225_600_000), request(1_767_225_600_001));
    assert!(1_000_000 < later - earlier, "{earlier} {later}");
}

/// A partition that outlasts both nodes' timeouts must not lose the tail.
#[test]
fn partition_during_takeover_loses_nothing() {
    for step in 0..14 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        for (one, other) in [(1, 2), (2, 1)] {
            world.links.remove(&(node(one), node(other)));
            world.act(node(one), |takeover, now, out| takeover.on_gone(now, node(other), false, out));
        }
        // The other links keep working; nothing passes between these two nodes.
        for _ in 0..100 {
            for (one, other) in [(1, 2), (2, 1)] {
                world.links.remove(&(node(one), node(other)));
            }
            world.step();
        }
        world.now += TIMEOUT;
        for at in 1..=3 {
            world.act(node(at), |takeover, now, out| takeover.on_timeout(now, out));
        }
        world.cut(1, 2);
        world.settle();
        let holders = world.holders();
        assert_eq!(holders.len(), 1, "after {step} steps: {holders:?}");
        for text in ["one", "two", "three"] {
            assert!(holders[0].1.contains(&text), "after {step} steps: {holders:?}");
        }
    }
}

/// The client moves on, or back, while part of its session is still awaited.
#[test]
fn late_messages_follow_the_session_after_takeover() {
    for (step, to) in (0..14).flat_map(|step| [2, 3].map(|to| (step, to))) {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        world.blocked.insert((node(2), node(1)));
        let wait = |world: &mut World| {
            world.run();
            world.pass(TIMEOUT);
        };
        (0..3).for_each(|_| wait(&mut world));
        world.connect(to, false);
        (0..3).for_each(|_| wait(&mut world));
        world.blocked.clear();
        world.settle();
        let holders = world.holders();
        let what = format!("after {step} steps and then at {to}: {holders:?}");
        assert!(holders.len() == 1 && holders[0].0 == to, "{what}");
        for text in ["one", "two", "three"] {
            assert!(holders[0].1.contains(&text), "{what}");
        }
    }
}

/// A request that overtakes a moving session is redirected to the new owner.
#[test]
fn takeover_request_is_redirected_to_the_new_owner() {
    for step in 0..14 {
        let mut world = World::moving(3, 2, step);
        // Node 1 says before it has the session that it does not; node 2 is asked after it has given it away.
        world.blocked.insert((node(3), node(2)));
        world.connect(3, false);
        world.blocked.insert((node(1), node(3)));
        world.run();
        world.blocked.clear();
        world.settle();
        let holders = world.holders();
        assert_eq!(holders, [(3, vec!["one", "two"])], "after {step} steps");
    }
}

/// The client may have connected elsewhere since.
#[test]
fn takeover_request_is_not_repeated_after_the_client_has_gone() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let epoch = Stamp { time: 1, node: node(1) };
    let search = |_| Search { peers: vec![node(2)], is_locating: false };
    let asked = |out: &mut Vec<Action>| std::mem::take(out).len();
    let ticket = takeover.claim(now, &client(), Demand::default(), epoch, search, &mut out);
    assert_eq!(asked(&mut out), 1);
    takeover.on_link(node(2), &mut out);
    assert_eq!(asked(&mut out), 1);
    takeover.finish(now, ticket, &mut out);
    takeover.on_link(node(2), &mut out);
    assert_eq!(asked(&mut out), 0);
    // The client reconnects before the claim times out.
    takeover.claim(now, &client(), Demand::default(), epoch, |_| unreachable!(), &mut out);
    assert_eq!(asked(&mut out), 1);
}

/// The peer's link comes up while the client is waiting, or just after the claim has found no session.
#[test]
fn a_peer_that_is_met_during_a_claim_is_asked_as_well() {
    for is_settled in [false, true] {
        let mut world = World::new(3);
        world.hold(3);
        let (epoch, now, mut out) = (world.stamp(1), world.now, Vec::new());
        let search = |_| Search { peers: vec![node(2)], is_locating: false };
        let ticket = world.site(1).takeover.claim(now, &client(), Demand::default(), epoch, search, &mut out);
        if is_settled {
            let answer = SessionFrame::Unknown { request: ticket.request };
            world.site(1).takeover.on_frame(now, node(2), answer, &mut out);
        }
        world.site(1).takeover.on_link(node(3), &mut out);
        world.perform(node(1), out);
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two"])], "settled: {is_settled}");
    }
}

/// Two nodes have each given the session to the other, and a client has ended it elsewhere since.
#[test]
fn takeover_redirect_loop_ends() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let search = |_| Search { peers: vec![node(2), node(3)], is_locating: false };
    takeover.claim(now, &client(), Demand::default(), Stamp { time: 1, node: node(1) }, search, &mut out);
    for _ in 0..100 {
        for action in std::mem::take(&mut out) {
            match action {
                Action::Send { to, frame: SessionFrame::Req { request, .. } } => {
                    let other = if to == node(2) { node(3) } else { node(2) };
                    takeover.on_frame(now, to, SessionFrame::Moved { request, to: other }, &mut out);
                }
                Action::Tell { claimed, .. } => return assert_eq!(claimed, Claimed::Settled),
                other => panic!("{other:?}"),
            }
        }
    }
    panic!("it is still under way");
}

/// Two claims at once: one node has the session in the end, and only one client is connected.
#[test]
fn concurrent_takeovers_have_one_winner() {
    for step in 0..14 {
        let mut world = World::moving(4, 4, step);
        world.connect(2, false);
        world.settle();
        let holders = world.holders();
        assert_eq!(holders, [(2, vec!["one", "two"])], "after {step} steps");
    }
}

#[test]
fn takeover_with_the_lower_epoch_loses() {
    let mut world = World::new(3);
    world.hold(3);
    let low = world.stamp(1);
    world.connect(2, false);
    let mut out = Vec::new();
    let now = world.now;
    let peers = [node(2), node(3)];
    let search = |_| Search { peers: peers.to_vec(), is_locating: false };
    world.site(1).takeover.claim(now, &client(), Demand::default(), low, search, &mut out);
    world.perform(node(1), out);
    world.settle();
    assert_eq!(world.holders(), [(2, vec!["one", "two"])]);
    assert_eq!(world.site(1).told, [Claimed::Lost]);
}

/// The first client's packets are handled before the session moves to the later connection.
#[test]
fn packets_after_connect_are_handled_before_a_later_takeover() {
    for (has_session, step) in [false, true].into_iter().flat_map(|it| (0..14).map(move |step| (it, step))) {
        let mut world = World::new(3);
        world.site(1).is_hasty = true;
        if has_session {
            world.hold(3);
        }
        world.connect(1, false);
        (0..step).for_each(|_| _ = world.step());
        world.connect(2, false);
        world.settle();
        let what = format!("after {step} steps, with a session elsewhere: {has_session}");
        assert_eq!(world.site(1).told, [Claimed::Settled], "{what}");
        assert_eq!(world.site(2).told, [Claimed::Settled], "{what}");
        let messages = if has_session { vec!["one", "two"] } else { vec![] };
        assert_eq!(world.holders(), [(2, messages)], "{what}");
    }
}

/// After a process pause, a node reads a CONNECT from a client that has since connected elsewhere.
#[test]
fn stale_connect_causes_no_takeover_of_a_later_connection() {
    for (ago, expected) in [(OLD_MIN, Claimed::Lost), (Duration::ZERO, Claimed::Settled)] {
        let mut world = World::new(3);
        world.hold(3);
        let epoch = Some(Stamp { time: 1_000, node: node(3) });
        let held = world.site(3).held.as_mut().unwrap();
        (held.epoch, held.is_connected) = (epoch, true);
        world.connect(1, false);
        let (now, ticket) = (world.now, world.site(1).tickets[0]);
        world.site(1).takeover.note_claimant(now, ticket, true, Some(now - ago));
        world.settle();
        assert_eq!(world.site(1).told, [expected]);
        let holder = if expected == Claimed::Lost { 3 } else { 1 };
        assert_eq!(world.holders(), [(holder, vec!["one", "two"])]);
    }
}

/// The client connects again while the claim of its stale CONNECT still waits for another peer.
#[test]
fn connect_after_a_stale_one_takes_the_session_over() {
    for (owner, step) in [2, 3].into_iter().flat_map(|owner| (0..8).map(move |step| (owner, step))) {
        let mut world = World::new(3);
        world.hold(owner);
        let epoch = Some(Stamp { time: 1_000, node: node(owner) });
        let held = world.site(owner).held.as_mut().unwrap();
        (held.epoch, held.is_connected) = (epoch, true);
        world.connect(1, false);
        let (now, ticket) = (world.now, world.site(1).tickets[0]);
        world.site(1).takeover.note_claimant(now, ticket, true, Some(now - OLD_MIN));
        (0..step).for_each(|_| _ = world.step());
        world.connect(1, false);
        world.run();
        assert_eq!(world.site(1).told, [Claimed::Lost, Claimed::Settled], "{owner} after {step} steps");
        assert_eq!(world.holders(), [(1, vec!["one", "two"])], "{owner} after {step} steps");
    }
}

/// [MQTT5-3.1.4-3] for clients that are still waiting for their session.
#[test]
fn takeover_replaces_a_waiting_client_with_the_same_identifier() {
    let mut world = World::new(2);
    world.hold(2);
    world.connect(1, false);
    world.connect(1, false);
    world.settle();
    assert_eq!(world.site(1).told, [Claimed::Lost, Claimed::Settled]);
    assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
}

/// A silent peer delays the claim by at most the timeout. Its session is merged once it responds.
#[test]
fn takeover_times_out_on_a_silent_peer() {
    let mut world = World::new(3);
    world.hold(3);
    world.connect(1, false);
    let mut late = world.links.remove(&(node(1), node(3))).unwrap();
    world.run();
    assert_eq!(world.site(1).told, []);
    world.now += TIMEOUT;
    world.act(node(1), |takeover, now, out| takeover.on_timeout(now, out));
    assert_eq!(world.site(1).told, [Claimed::Settled]);
    assert_eq!(world.site(1).failures, [Failure::Timeout]);
    late.extend(world.links.remove(&(node(1), node(3))).unwrap_or_default());
    world.links.insert((node(1), node(3)), late);
    world.settle();
    assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
}

/// An unlinked peer is asked when its link returns, and is not waited for if no process listens at its
/// address.
#[test]
fn takeover_waits_for_an_unlinked_peer_unless_its_process_is_gone() {
    for is_dead in [false, true] {
        let mut world = World::new(3);
        world.hold(3);
        world.connect(1, false);
        world.links.remove(&(node(1), node(3)));
        world.run();
        assert_eq!(world.site(1).told, []);
        if is_dead {
            world.sites.remove(&node(3));
            world.act(node(1), |takeover, now, out| takeover.on_nobody_there(now, node(3), out));
        } else {
            world.act(node(1), |takeover, _, out| takeover.on_link(node(3), out));
            world.run();
        }
        assert_eq!(world.site(1).told, [Claimed::Settled]);
        assert_eq!(world.holders(), [(1, if is_dead { vec![] } else { vec!["one", "two"] })]);
        assert_eq!(world.site(1).failures, []);
    }
}

/// A delayed request must not take over a connection that the client has made since.
#[test]
fn delayed_takeover_request_spares_a_later_connection() {
    for clean in [false, true] {
        let mut world = World::new(3);
        world.hold(3);
        world.connect(1, clean);
        let late = world.links.remove(&(node(1), node(3))).unwrap();
        // The client does not wait there, but connects where its session is.
        let ticket = world.site(1).tickets[0];
        world.act(node(1), |takeover, now, out| takeover.finish(now, ticket, out));
        let epoch = Some(world.stamp(3));
        let held = world.site(3).held.as_mut().unwrap();
        (held.epoch, held.is_connected) = (epoch, true);
        world.links.insert((node(1), node(3)), late);
        world.settle();
        assert_eq!(world.holders(), [(3, vec!["one", "two"])]);
        assert!(world.site(3).held.as_ref().unwrap().is_connected);
    }
}

/// A node whose clock is behind still gets the session without a timeout.
#[test]
fn takeover_succeeds_despite_clock_skew() {
    for clean in [false, true] {
        let mut world = World::new(3);
        world.hold(3);
        world.site(3).held.as_mut().unwrap().epoch = Some(Stamp { time: 1_000_000, node: node(3) });
        world.connect(1, clean);
        world.run();
        assert_eq!(world.site(1).told, [Claimed::Settled]);
        assert_eq!(world.holders(), [(1, if clean { vec![] } else { vec!["one", "two"] })]);
        world.settle();
    }
}

#[test]
fn a_claim_costs_one_frame_and_one_answer_for_each_peer() {
    for nodes in [3, 10, 50] {
        let mut world = World::new(nodes);
        world.connect(1, false);
        let asked: usize = world.links.values().map(VecDeque::len).sum();
        assert_eq!(asked as u128, nodes - 1);
        world.run();
        assert_eq!(world.steps as u128, 2 * (nodes - 1) + 1, "and a last look");
    }
}

#[test]
fn session_that_lacks_an_earlier_tail_is_not_whole_after_its_next_move() {
    for (sender, is_whole) in [(2, false), (3, true)] {
        let (now, mut out) = (clock::now(), Vec::new());
        let (mut takeover, request) = awaiting_tail(now);
        takeover.on_frame(now, node(sender), SessionFrame::Lacking { request }, &mut out);
        for frame in
            [SessionFrame::Begin { request, epoch: None }, SessionFrame::End { request, is_last: true }]
        {
            takeover.on_frame(now, node(2), frame, &mut out);
        }
        let is_ended =
            |it: &Action| matches!(it, Action::EndArrival { is_whole: said, .. } if *said == is_whole);
        assert!(out.iter().any(is_ended), "{out:?}");
    }
}

//! Sessions that move between simulated nodes, with a node that dies or a link that breaks at every step.

mod drain;
pub(in crate::cluster) mod world;

use self::world::{TIMEOUT, World, client, node};
use super::*;
use crate::net::clock;

#[test]
fn a_claim_brings_the_session_and_leaves_nothing_behind() {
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
fn a_client_that_nobody_knows_waits_for_no_time() {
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
fn a_message_that_comes_during_the_move_is_neither_lost_nor_doubled() {
    for step in 0..9 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two", "three"])], "after {step} steps");
    }
}

/// Whichever node dies, and whenever: what is left is one session, with everything that did not die.
#[test]
fn a_node_that_dies_at_any_step_costs_no_more_than_its_own_memory() {
    for step in 0..14 {
        for dead in 1..=3 {
            let mut world = World::moving(3, 2, step);
            let before: Vec<u128> = world.holders().into_iter().map(|(at, _)| at).collect();
            world.kill(dead);
            world.settle();
            let holders = world.holders();
            let what = format!("node {dead} dies after {step} steps: {holders:?}");
            match dead {
                // The requester: the session stays, or dies with it when it had said that it has it.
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
fn a_link_that_breaks_at_any_step_loses_nothing() {
    for step in 0..14 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(1, vec!["one", "two", "three"])], "after {step} steps");
    }
}

/// The simulation found this one: the new node did not wait for the rest of a tail of which it had a part, and said later that it had
/// it all.
#[test]
fn a_link_that_breaks_within_a_session_for_long_loses_nothing() {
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

/// The simulation found this one: a request came once more, by an older connection, while the old node waited for the rest of the
/// session.
#[test]
fn a_request_that_comes_again_does_not_cost_the_tail() {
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
fn a_late_answer_to_a_question_does_not_end_the_next_one_of_the_same_number() {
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

/// A soak found this one: the old node had withdrawn the session's routes, and got messages again because of another client. They were
/// in the tail, and older ones were still on their way to the new node alone: these came behind them.
/// The simulation found this one: two users of one client identifier came to a node one after the other, and the session stayed
/// between the nodes.
#[test]
fn a_session_that_set_out_for_its_user_stays_when_the_next_one_is_another() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let epochs = [1, 2].map(|time| Stamp { time, node: node(1) });
    let wishes = epochs.map(|epoch| {
        takeover.on_frame(now, node(1), request_of(epoch), &mut out);
        let asked = out.drain(..).find_map(|it| {
            if let Action::Yield(takeover_request) = it { Some(takeover_request) } else { None }
        });
        asked.unwrap()
    });
    let [first, second] = wishes;
    // Both answers have waited for what the client had published.
    takeover.on_takeover_reply(now, first, TakeoverReply::Session(Box::default(), epochs[0]), &mut out);
    takeover.on_takeover_reply(now, second, TakeoverReply::NotTheirs, &mut out);
    assert!(out.iter().any(|it| matches!(it, Action::Keep { .. })), "{out:?}");
    assert!(takeover.is_idle());
}

/// The simulation found this one: the second user's claim was above the first one's connection at a third node, and the session
/// that came for the first one took its place.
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
    // She comes again, as after a broken connection: it is her claim that goes on.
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

/// The fault harness found this one: a stranger whose claim was the older one came in while the session was on its way.
#[test]
fn a_session_that_arrives_for_its_user_is_not_nobodys() {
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

/// A node that gives a session to its user has the next question of the same node, for another user, wait or go.
#[test]
fn a_session_that_sets_out_for_its_user_is_not_held_up_by_another_at_the_same_node() {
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

#[test]
fn a_tail_waits_for_what_peers_have_sent_directly() {
    let (mut takeover, now, mut out) = (Takeover::new(TIMEOUT, 1), clock::now(), Vec::new());
    let epoch = Stamp { time: 1, node: node(1) };
    let search = |_| Search { peers: vec![node(2)], is_locating: false };
    let request = takeover.claim(now, &client(), Demand::default(), epoch, search, &mut out).request;
    let mut send = |takeover: &mut Takeover, begin: Option<Stamp>, content: &Snapshot| {
        takeover.on_frame(now, node(2), SessionFrame::Begin { request, epoch: begin }, &mut out);
        let mut content = content.clone();
        while let Some(bytes) = content.give_piece(now, usize::MAX) {
            takeover.on_frame(now, node(2), SessionFrame::Piece { request, bytes }, &mut out);
        }
        takeover.on_frame(now, node(2), SessionFrame::End { request, is_last: begin.is_none() }, &mut out);
        std::mem::take(&mut out)
    };
    send(&mut takeover, Some(epoch), &world::session(&[]));
    takeover.on_installed(now, request, false, &mut Vec::new());
    let tail = world::snapshot(&["late".to_owned()]);
    let seen = send(&mut takeover, None, &tail);
    assert!(matches!(seen[..], [Action::HearPeers { .. }]), "{seen:?}");
    // It is offered again meanwhile.
    assert!(send(&mut takeover, None, &tail).is_empty());
    let mut out = Vec::new();
    takeover.on_heard(now, node(2), request, &mut out);
    let is_added = matches!(&out[..], [Action::AddTail { tail, .. }, Action::EndArrival { is_whole: true, .. }, Action::Tell { .. }] if tail.queue.len() == 1);
    assert!(is_added, "{out:?}");
    out.clear();
    takeover.on_heard(now, node(2), request, &mut out);
    assert!(out.is_empty(), "{out:?}");
}

/// A node that has had to wait for longer than the other one knows of its claim keeps what it offers.
#[test]
fn a_tail_for_which_nobody_waits_stays_where_it_is() {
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

/// A peer may still be busy with what the earlier life has asked.
#[test]
fn each_life_of_a_node_names_its_requests_differently() {
    let request = |incarnation| {
        let (mut takeover, mut out) = (Takeover::new(TIMEOUT, incarnation), Vec::new());
        let search = |_| Search { peers: vec![node(2)], is_locating: false };
        let epoch = Stamp { time: 1, node: node(1) };
        takeover.claim(clock::now(), &client(), Demand::default(), epoch, search, &mut out).request
    };
    let (earlier, later) = (request(1_767_225_600_000), request(1_767_225_600_001));
    assert!(1_000_000 < later - earlier, "{earlier} {later}");
}

/// Two nodes that do not reach each other for longer than each waits for the other lose nothing either. The simulation
/// found this one: what the session had collected since it was sent was given up at both ends.
#[test]
fn a_partition_at_any_step_loses_nothing() {
    for step in 0..14 {
        let mut world = World::moving(3, 2, step);
        world.publish("three");
        for (one, other) in [(1, 2), (2, 1)] {
            world.links.remove(&(node(one), node(other)));
            world.act(node(one), |takeover, now, out| takeover.on_gone(now, node(other), false, out));
        }
        // Whoever waits for nobody else goes on; nothing gets through between the two.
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

/// The simulation found this one: the client goes on, or back, while a part of its session is still awaited.
#[test]
fn what_comes_too_late_for_a_session_follows_it() {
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

/// A question that has overtaken the session is asked again where the session went.
#[test]
fn a_claim_is_told_where_the_session_went() {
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

/// It may have connected elsewhere since.
#[test]
fn a_session_is_not_asked_for_again_when_its_client_has_gone() {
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
    // It comes back before its time is up.
    takeover.claim(now, &client(), Demand::default(), epoch, |_| unreachable!(), &mut out);
    assert_eq!(asked(&mut out), 1);
}

/// Their links come while the client waits, or has just been told that it has no session.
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
fn a_claim_that_is_sent_to_and_fro_ends() {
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
fn of_two_claims_one_wins_whatever_overtakes_what() {
    for step in 0..14 {
        let mut world = World::moving(4, 4, step);
        world.connect(2, false);
        world.settle();
        let holders = world.holders();
        assert_eq!(holders, [(2, vec!["one", "two"])], "after {step} steps");
    }
}

#[test]
fn a_lower_claim_does_not_win_over_a_higher_one() {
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

/// Its packets are handled before the session goes on to the later connection.
#[test]
fn a_client_that_has_said_more_than_its_connect_is_heard_before_a_later_one() {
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

/// A node that stood still finds its CONNECT; it has long been connected elsewhere.
#[test]
fn a_client_that_has_left_takes_nothing_from_its_later_connection() {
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

/// [MQTT5-3.1.4-3] for clients that are still waiting for their session.
#[test]
fn a_second_client_of_the_same_name_takes_the_place_of_the_first() {
    let mut world = World::new(2);
    world.hold(2);
    world.connect(1, false);
    world.connect(1, false);
    world.settle();
    assert_eq!(world.site(1).told, [Claimed::Lost, Claimed::Settled]);
    assert_eq!(world.holders(), [(1, vec!["one", "two"])]);
}

/// Both sides of a partition had a session of the client: after it the higher epoch has one, with all messages.
#[test]
fn a_session_that_two_nodes_have_becomes_one() {
    for (older, newer) in [(1, 2), (2, 1)] {
        let mut world = World::new(2);
        world.hold(older);
        world.hold(newer);
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(newer, vec!["one", "two", "one", "two"])]);
    }
}

/// The older session is on its way to the newer one, and the client connects where the older one was: neither goes away with the
/// other.
#[test]
fn sessions_that_set_out_for_each_other_do_not_both_go() {
    for (step, choice) in (0..30).flat_map(|step| (0..4).map(move |choice| (step, choice))) {
        let mut world = World::new(3);
        world.hold(1);
        world.hold(2);
        world.cut(1, 2);
        for number in 0..step {
            world.step_on(choice >> (number % 2));
        }
        if !world.continues_here(1) {
            world.connect(1, false);
        }
        while world.step_on(choice) {}
        world.settle();
        let holders = world.holders();
        assert_eq!(holders.len(), 1, "after {step} steps, {choice}: {holders:?}");
        assert_eq!(holders[0].0, 1, "after {step} steps, {choice}");
        assert!(["one", "two"].iter().all(|text| holders[0].1.contains(text)), "{holders:?}");
    }
}

/// [MQTT5-3.1.2-4]: what was there before a Clean Start does not come back after a partition.
#[test]
fn a_session_that_a_clean_start_has_ended_joins_nothing() {
    for (older, newer) in [(1, 2), (2, 1)] {
        let mut world = World::new(2);
        world.hold(older);
        world.hold(newer);
        world.site(newer).held.as_mut().unwrap().is_clean = true;
        world.cut(1, 2);
        world.settle();
        assert_eq!(world.holders(), [(newer, vec!["one", "two"])]);
    }
}

/// A peer that says nothing costs its time and no more; what it has joins the session when it speaks again.
#[test]
fn a_silent_peer_is_waited_for_only_so_long() {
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

/// A peer that cannot be asked is asked when its link is back, and not waited for when nobody is there.
#[test]
fn a_peer_without_a_link_is_waited_for_unless_nobody_is_there() {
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

/// The simulation found this one: a request that had been held up took the connection that the client had made since.
#[test]
fn a_request_that_comes_late_takes_nothing_from_a_later_connection() {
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

/// Whose clock is behind does not keep its clients waiting for others' sessions.
#[test]
fn a_claim_of_a_node_whose_clock_is_behind_brings_the_session() {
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

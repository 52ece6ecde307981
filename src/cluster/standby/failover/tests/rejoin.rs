//! The owner returns to one peer, which may name the other as its adopter.

use std::collections::VecDeque;
use std::time::Duration;

use flockmq_runtime::net::clock;

use super::{PEERS, explore};
use crate::settings::Settings;
use crate::standby::failover::rejoin::{Rejoin, RejoinAction};
use crate::standby::frame::Answer;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn messages_are_released_once_and_not_before_the_merges_unless_that_is_reported() {
    let settings = Settings::default();
    explore(1_000, |choices| {
        let (began, hold_max) = (clock::now(), choices.pick(&[SECOND, 6 * SECOND]));
        let (mut rejoin, mut out) = (Rejoin::new(began, &settings, PEERS[0], hold_max), VecDeque::new());
        let (mut now, mut requests, mut adopter, mut response) = (began, 0, Some(PEERS[0]), None);
        let (mut fetch, mut is_held, mut reminded_at) = (None, true, began);
        loop {
            assert!(now < began + 20 * SECOND, "the rejoin does not end");
            match out.pop_front() {
                Some(RejoinAction::Ask(node, timeout)) => {
                    assert!(fetch.is_none() && Some(node) == adopter);
                    let named = Answer::AdoptedBy(PEERS[usize::from(node == PEERS[0])]);
                    let all = [None, Some(Answer::Wait), Some(Answer::Done), Some(Answer::No), Some(named)];
                    requests += 1;
                    response = choices.pick(if requests <= 4 { &all } else { &all[..1] });
                    match response {
                        None => now += timeout,
                        Some(Answer::Wait | Answer::Done) => {}
                        Some(other) => adopter = (other == Answer::AdoptedBy(PEERS[1])).then_some(PEERS[1]),
                    }
                    rejoin.on_response(now, response, &mut out);
                }
                Some(RejoinAction::ResumeFetches) => {
                    let has_given_up = began + hold_max.min(4 * SECOND) <= now;
                    assert!(adopter.is_none() || response == Some(Answer::Done) || has_given_up);
                    let from = now + choices.pick(&[Duration::ZERO, SECOND / 4]);
                    let until = from + choices.pick(&[SECOND / 10, 2 * SECOND]);
                    assert_eq!(fetch.replace(from..until), None, "fetches resume once");
                    reminded_at = now;
                }
                Some(RejoinAction::Remind(node)) => {
                    assert_eq!(Some(node), adopter);
                    reminded_at = now;
                }
                Some(RejoinAction::Release { is_late }) => {
                    assert!(std::mem::take(&mut is_held), "messages are released once");
                    assert!(if is_late { now == began + hold_max } else { out == [RejoinAction::End] });
                }
                Some(RejoinAction::End) => break,
                None => {
                    let changes = fetch.iter().flat_map(|it| [it.start, it.end]).filter(|at| now < *at);
                    rejoin.on_fetches(now, fetch.as_ref().is_some_and(|it| it.contains(&now)));
                    if rejoin.deadline() <= now {
                        rejoin.on_timeout(now, &mut out);
                    } else {
                        now = changes.fold(rejoin.deadline(), Ord::min);
                    }
                    assert!(fetch.is_none() || now < reminded_at + SECOND, "the adopter is not reminded");
                    assert!(!is_held || now <= began + hold_max);
                }
            }
        }
        let merged_at = fetch.expect("fetches have resumed").end;
        assert!(!is_held && (adopter.is_none() || merged_at + settings.forward_timeout <= now));
    });
}

#[test]
fn stall_of_the_owner_does_not_count_as_idle_time() {
    let (settings, now, mut out) = (Settings::default(), clock::now(), VecDeque::new());
    let mut rejoin = Rejoin::new(now, &settings, PEERS[0], 30 * SECOND);
    rejoin.on_timeout(now, &mut out);
    rejoin.on_response(now, Some(Answer::Done), &mut out);
    out.clear();
    rejoin.on_timeout(now + 10 * SECOND, &mut out);
    assert_eq!(out, [RejoinAction::Remind(PEERS[0])]);
    assert!(now + 10 * SECOND < rejoin.deadline());
}

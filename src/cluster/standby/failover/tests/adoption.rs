//! The adopter's phases, and its time as a stand-in.

use std::collections::VecDeque;
use std::time::Duration;

use flockmq_runtime::net::clock;

use super::{OWNER, PEERS, explore};
use crate::settings::Settings;
use crate::standby::failover::adoption::{AdoptionAction, AdoptionFlow};
use crate::standby::failover::stand_in::{StandIn, StandInAction, StandInView};
use crate::standby::frame::Answer;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn clients_are_admitted_after_all_spools_or_after_a_reported_timeout() {
    let settings = Settings::default();
    explore(1_000, |choices| {
        let (began, mut out) = (clock::now(), VecDeque::new());
        let mut adoption = AdoptionFlow::new(&settings, OWNER, &mut out);
        assert_eq!(out.pop_front(), Some(AdoptionAction::Install));
        adoption.on_installed(began);
        let (relay_rounds, mut has_messages) = (choices.pick(&[0, 1, 2, 3]), [true; 2]);
        // Three rounds take the whole time limit.
        for round in 0..3 {
            let now = adoption.deadline() + 10 * SECOND;
            adoption.on_timeout(vec![OWNER, PEERS[0], PEERS[1]], round < relay_rounds, &mut out);
            let Some(AdoptionAction::Redirect(nodes)) = out.pop_front() else { panic!("no redirect") };
            let responses = Vec::from_iter(nodes.into_iter().map(|node| {
                let response =
                    choices.pick(&[Some(Answer::Done), Some(Answer::Wait), Some(Answer::OwnerAlive), None]);
                has_messages[PEERS.binary_search(&node).unwrap()] &= response != Some(Answer::Done);
                (node, response)
            }));
            // Relayed messages enter the tails of both nodes.
            has_messages = has_messages.map(|has| has || round < relay_rounds);
            adoption.on_redirected(now, &responses, Some(began), &mut out);
            let is_late = has_messages.contains(&true);
            if !is_late || round == 2 {
                return assert_eq!(out, [AdoptionAction::Admit { is_late }]);
            }
            assert_eq!(out, []);
        }
    });
}

#[derive(Clone, Copy, PartialEq)]
enum Disturbance {
    None,
    Reminder,
    Move,
    Silence,
    Stall,
}

#[test]
fn unused_sessions_end_only_after_five_calm_seconds_and_the_word_of_the_owner() {
    let settings = Settings::default();
    explore(1_000, |choices| {
        let (mut now, mut out) = (clock::now(), VecDeque::new());
        let (mut stand_in, mut asked_at, mut calm_since) = (StandIn::new(now, &settings), now, now);
        let (mut disturbances, mut has_session) = (0, choices.pick(&[true, false]));
        loop {
            let all = [
                Disturbance::None,
                Disturbance::Reminder,
                Disturbance::Move,
                Disturbance::Silence,
                Disturbance::Stall,
            ];
            let event = choices.pick(if disturbances < 2 { &all } else { &all[..1] });
            now =
                stand_in.deadline() + if event == Disturbance::Stall { 90 * SECOND } else { Duration::ZERO };
            if event != Disturbance::None {
                (calm_since, disturbances) = (now, disturbances + 1);
            }
            if event == Disturbance::Reminder {
                asked_at = now;
            }
            let (hears_owner, is_calm) = (event != Disturbance::Silence, event != Disturbance::Move);
            let view = StandInView { hears_owner, is_calm, is_awaited: true, asked_at: Some(asked_at) };
            stand_in.on_timeout(now, view, &mut out);
            out.retain(|action| *action != StandInAction::AnnounceReserved);
            let is_due = calm_since + 5 * SECOND <= now;
            assert_eq!(out.pop_front(), is_due.then_some(StandInAction::Verify));
            if is_due {
                stand_in.on_verified(now, !has_session, &mut out);
                if !has_session {
                    return assert_eq!(out, [StandInAction::End { is_taken_back: true }]);
                }
                assert_eq!(out.pop_front(), Some(StandInAction::AnnounceUnused));
                (has_session, calm_since) = (false, now);
            }
        }
    });
}

#[test]
fn sessions_of_a_silent_owner_stay_and_may_move_a_minute_after_it_is_forgotten() {
    let (settings, mut out) = (Settings::default(), VecDeque::new());
    let mut stand_in = StandIn::new(clock::now(), &settings);
    for second in 0..=160 {
        assert_eq!(out, []);
        let view = StandInView { is_awaited: second <= 100, is_calm: true, ..StandInView::default() };
        stand_in.on_timeout(stand_in.deadline(), view, &mut out);
    }
    assert_eq!(out, [StandInAction::End { is_taken_back: false }]);
}

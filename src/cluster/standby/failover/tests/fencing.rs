//! A fence at its adopter and at a third node.

use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock;

use super::{INCARNATION, OWNER, PEERS, explore, seal};
use crate::settings::Settings;
use crate::standby::failover::fencing::{FenceAction, Fencing};
use crate::standby::seal::{SealStage, Settlement};

#[test]
fn latest_stage_decides_in_any_order_of_frames_and_the_owner_takes_none() {
    let (now, first, second) = (clock::now(), seal(PEERS[0], 5, 1), seal(PEERS[0], 5, 2));
    let frames = [
        first,
        first.at(SealStage::Lifted),
        second,
        second.at(SealStage::Adopted),
        second.at(SealStage::Settled),
    ];
    explore(3_125, |choices| {
        let (mut third, mut owner) = (Fencing::new((PEERS[1], 1)), Fencing::new((OWNER, INCARNATION)));
        let (mut latest, mut out) = (0, Vec::new());
        for _ in 0..5 {
            let at = choices.pick(&[0, 1, 2, 3, 4]);
            latest = latest.max(at);
            assert!(third.on_seal(now, frames[at], false, &mut out));
            assert!(!owner.on_seal(now, frames[at], false, &mut out));
            assert_eq!(third.fenced().contains_key(&OWNER), frames[latest].holds());
        }
        assert!(out.iter().all(|action| matches!(action, FenceAction::Apply(_))));
    });
}

#[test]
fn complete_adoption_stays_fenced_until_the_owner_has_settled_or_is_ahead() {
    let now = clock::now();
    explore(20, |choices| {
        let (me, adopter_runs) = (choices.pick(&PEERS), choices.pick(&[true, false]));
        let stage = choices.pick(&[SealStage::Adopting, SealStage::Adopted]);
        let (mut fencing, mut out, seal) =
            (Fencing::new((me, 1)), Vec::new(), seal(PEERS[0], 5, 1).at(stage));
        let is_adopter = me == seal.adopter;
        fencing.on_seal(now, seal, false, &mut Vec::new());
        let Some(seal) = fencing.on_calling(now, seal, adopter_runs, &mut out) else {
            return assert!(stage == SealStage::Adopting && !adopter_runs && fencing.fenced().is_empty());
        };
        assert_eq!(seal.stage == SealStage::Orphaned, !is_adopter && !adopter_runs);
        assert_eq!(fencing.on_frozen(now, seal), is_adopter && stage == SealStage::Adopted);
        let (settlement, end) = choices.pick(&[
            (Settlement::Frozen, None),
            (Settlement::Restarting, None),
            (Settlement::Ahead, Some(SealStage::Lifted)),
            (Settlement::Settled, Some(SealStage::Settled)),
        ]);
        fencing.on_settlement(seal, settlement, &mut out);
        assert!(fencing.fenced().contains_key(&OWNER), "the broker acts before the owner gets a link");
        let lift = out.pop_if(|last| matches!(last, FenceAction::Lift(_)));
        assert_eq!(lift, end.map(|stage| FenceAction::Lift(seal.at(stage))));
        assert_eq!(out == [FenceAction::KeepDelayed(OWNER)], is_adopter && settlement == Settlement::Settled);
    });
}

#[derive(Clone, Copy)]
enum Event {
    Sign,
    Tick,
    Progress,
}

#[test]
fn reservation_expires_but_never_during_a_call() {
    let (settings, second) = (Settings::default(), Duration::from_secs(1));
    let seal = seal(PEERS[0], 5, 1).at(SealStage::Adopted);
    explore(10_000, |choices| {
        let (mut now, mut fencing) = (clock::now(), Fencing::new((PEERS[0], 1)));
        let (mut jobs, mut is_reserved, mut has_frozen) = (Vec::new(), false, false);
        fencing.on_seal(now, seal, false, &mut Vec::new());
        let events = [(); 9].map(|()| choices.pick(&[Event::Sign, Event::Tick, Event::Progress]));
        for event in events.into_iter().chain([Event::Tick, Event::Progress].repeat(4)) {
            match (event, jobs.first()) {
                (Event::Sign, _) => fencing.on_sign(OWNER, &mut jobs),
                (Event::Tick, _) => {
                    now += second;
                    fencing.on_tick(now, |_| 2 * second, &mut jobs);
                }
                (Event::Progress, None) => {}
                (Event::Progress, Some(FenceAction::Call(..))) if !has_frozen => {
                    (is_reserved, has_frozen) = (fencing.on_frozen(now, seal), true);
                }
                (Event::Progress, Some(_)) => {
                    is_reserved &= jobs.pop() != Some(FenceAction::Expire(OWNER));
                    has_frozen = false;
                    fencing.on_job_done(now, &settings, OWNER);
                }
            }
            assert!(jobs.len() <= 1, "{jobs:?} run together");
        }
        assert!(!is_reserved && !fencing.is_handing_back());
    });
}

#[test]
fn fence_keeps_out_the_batches_of_its_incarnation_and_the_last_whole_one_is_remembered() {
    let mut fencing = Fencing::new((PEERS[1], 1));
    let batch = |incarnation, seq| LogPosition { incarnation, seq };
    assert!(fencing.admit(OWNER, batch(INCARNATION, 5), true));
    assert!(fencing.admit(OWNER, batch(INCARNATION, 6), false));
    fencing.on_seal(clock::now(), seal(PEERS[0], 5, 1), false, &mut Vec::new());
    assert!(!fencing.admit(OWNER, batch(INCARNATION, 6), true));
    assert_eq!(fencing.last_batch(OWNER, INCARNATION), Some(5));

    assert!(fencing.admit(OWNER, batch(INCARNATION + 1, 1), true));
    assert_eq!(fencing.last_batch(OWNER, INCARNATION), None);
    fencing.retain_owners(|_| false);
    assert_eq!(fencing.last_batch(OWNER, INCARNATION + 1), None);
}

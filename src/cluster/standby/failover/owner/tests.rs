use std::collections::{BTreeSet, VecDeque};

use flockmq_mqtt::log_position::LogPosition;

use super::*;

const DEAD_TICKS: u32 = 2;
const TICK: Duration = Duration::from_secs(1);
/// The last batch of the adopters' replicas.
const REPLICA: u64 = 5;

const HELD: Event = Event::Tick { quorum: Quorum::Held, is_in_sync: true };
const SYNCING: Event = Event::Tick { quorum: Quorum::Held, is_in_sync: false };
const CUT: Event = Event::Tick { quorum: Quorum::NoMajority(Duration::from_secs(3)), is_in_sync: true };
const CUT_FOREVER: Event = Event::Tick { quorum: Quorum::NoMajority(Duration::MAX), is_in_sync: true };
const NO_LEASE: Event = Event::Tick { quorum: Quorum::NoLease, is_in_sync: true };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Tick {
        quorum: Quorum,
        is_in_sync: bool,
    },
    Pause,
    /// A standby confirms all batches.
    Confirm,
    Call(u128, SealStage),
    Names {
        adopter: u128,
        can_settle: bool,
    },
    Drained,
    Override,
}

/// An owner, and the effects of its actions.
#[derive(Clone, Debug)]
struct Owner {
    fencing: OwnerFence,
    released: u64,
    probe: u64,
    takes_input: bool,
    has_closed: bool,
    expects_replicas: bool,
    is_draining: bool,
    has_restarted: bool,
}

fn seal(adopter: u128, stage: SealStage) -> Seal {
    let (owner, position) = (NodeId::new(1), LogPosition { incarnation: 7, seq: REPLICA });
    Seal { owner, position, adopter: NodeId::new(adopter), adopter_life: 1, number: 1, stage }
}

impl Owner {
    fn after(events: &[Event]) -> Self {
        let mut owner = Self {
            fencing: OwnerFence::new(7, DEAD_TICKS),
            released: REPLICA,
            probe: REPLICA,
            takes_input: true,
            has_closed: false,
            expects_replicas: false,
            is_draining: false,
            has_restarted: false,
        };
        events.iter().for_each(|event| _ = owner.handle(*event));
        owner
    }

    fn handle(&mut self, event: Event) -> Option<Settlement> {
        let log = LogView { released: self.released, frozen_ticks_max: 4 };
        match event {
            Event::Tick { quorum, is_in_sync } => {
                self.drive(|it, out| it.on_quorum(quorum, TICK, out));
                self.drive(|it, out| it.on_tick(log, is_in_sync, out));
                let may_serve =
                    quorum == Quorum::Held || quorum != Quorum::NoLease && self.fencing.is_alone();
                assert!(may_serve || !self.takes_input, "a minority serves: {self:?}");
            }
            Event::Pause => self.drive(OwnerFence::on_pause),
            Event::Confirm => self.released = self.probe,
            Event::Call(adopter, stage) => {
                return Some(self.drive(|it, out| it.on_seal(&seal(adopter, stage), false, log, out)));
            }
            Event::Names { adopter, can_settle } => {
                let seal = seal(adopter, SealStage::Adopted);
                let settlement = self.drive(|it, out| it.on_names(&seal, log, out));
                if settlement != Settlement::Frozen {
                    return Some(settlement);
                }
                assert!(self.released == REPLICA && self.expects_replicas && !self.takes_input, "{self:?}");
                return Some(self.drive(|it, out| match can_settle {
                    true => it.on_given_up(&seal, true, out),
                    false => it.restart(&seal, RestartReason::MovedInput, out),
                }));
            }
            Event::Drained if std::mem::take(&mut self.is_draining) => self.fencing.on_drained(),
            Event::Drained => {}
            Event::Override => _ = self.drive(OwnerFence::serve_alone),
        }
        None
    }

    fn drive<T>(&mut self, event: impl FnOnce(&mut OwnerFence, &mut Vec<OwnerAction>) -> T) -> T {
        let mut actions = Vec::new();
        let result = event(&mut self.fencing, &mut actions);
        let toggle = |flag: &mut bool, to| assert_ne!(std::mem::replace(flag, to), to, "{actions:?}");
        for action in &actions {
            assert!(!self.has_restarted, "a superseded node acts: {actions:?}");
            match action {
                OwnerAction::Freeze => self.takes_input = false,
                OwnerAction::Probe => {
                    self.probe = self.released + 1;
                    self.fencing.on_probe_sent(self.probe);
                }
                OwnerAction::CloseClients => toggle(&mut self.has_closed, true),
                OwnerAction::ServeAlone => self.has_closed = false,
                OwnerAction::Thaw => {
                    assert!(self.probe <= self.released, "a thaw without a confirmation: {self:?}");
                    (self.takes_input, self.has_closed) = (true, false);
                }
                OwnerAction::ExpectReplicas => toggle(&mut self.expects_replicas, true),
                OwnerAction::StopExpectingReplicas => toggle(&mut self.expects_replicas, false),
                OwnerAction::DrainSpools => toggle(&mut self.is_draining, true),
                OwnerAction::Restart(..) => {
                    assert_eq!(self.released, REPLICA, "an acknowledged batch is given up");
                    self.has_restarted = true;
                }
                OwnerAction::Redial | OwnerAction::ForgetContacts => {}
            }
        }
        assert_eq!(
            (self.fencing.is_frozen(), self.fencing.is_fenced()),
            (!self.takes_input, self.has_closed)
        );
        result
    }
}

/// An owner and two adopters. Orders that lead to the same state are followed once.
#[test]
fn every_order_of_events_keeps_the_invariants_and_can_end() {
    const DEPTH: usize = 9;
    let mut events =
        vec![HELD, SYNCING, CUT, NO_LEASE, Event::Pause, Event::Confirm, Event::Drained, Event::Override];
    for adopter in [2, 3] {
        events.extend([SealStage::Adopting, SealStage::Orphaned].map(|stage| Event::Call(adopter, stage)));
        events.extend([true, false].map(|can_settle| Event::Names { adopter, can_settle }));
    }
    let (mut seen, mut open) = (BTreeSet::new(), VecDeque::from([(Owner::after(&[]), 0)]));
    while let Some((mut owner, depth)) = open.pop_front() {
        for event in events.iter().filter(|_| depth < DEPTH) {
            let mut next = owner.clone();
            let settlement = next.handle(*event);
            assert!(settlement != Some(Settlement::Frozen) || !next.takes_input, "{event:?} after {owner:?}");
            assert!(settlement.is_none_or(|it| (it == Settlement::Restarting) == next.has_restarted));
            if seen.insert(format!("{next:?}")) {
                open.push_back((next, depth + 1));
            }
        }
        [HELD, Event::Confirm, Event::Drained, HELD].into_iter().for_each(|event| _ = owner.handle(event));
        assert_ne!(owner.has_restarted, owner.takes_input && !owner.expects_replicas, "{owner:?}");
    }
    assert!(1_000 < seen.len(), "{} states", seen.len());
}

#[track_caller]
fn check(events: &[Event], expected: &str) {
    let state = match Owner::after(events) {
        Owner { takes_input: true, .. } => "serving",
        Owner { has_closed: true, .. } => "closed",
        _ => "frozen",
    };
    assert_eq!(state, expected);
}

#[test]
fn minority_serves_only_after_its_wait_or_an_override() {
    check(&[CUT, Event::Confirm, CUT, CUT], "closed");
    check(&[CUT, Event::Confirm, CUT, CUT, CUT], "serving");
    check(&[CUT_FOREVER, Event::Confirm].repeat(50), "closed");
    check(&[NO_LEASE, Event::Confirm].repeat(50), "closed");
    check(&[CUT_FOREVER, Event::Confirm, Event::Override, CUT_FOREVER], "serving");
    check(&[Event::Override, CUT_FOREVER], "closed");
    check(&[CUT, Event::Confirm, Event::Override, HELD, CUT], "closed");
}

#[test]
fn confirmation_within_a_minority_does_not_thaw() {
    check(&[CUT, Event::Confirm, HELD, HELD], "closed");
    check(&[CUT, HELD, Event::Confirm, SYNCING], "closed");
    check(&[CUT, HELD, Event::Confirm, HELD], "serving");
}

#[test]
fn paused_node_keeps_its_clients_while_its_links_return() {
    check(&[Event::Pause, CUT], "frozen");
    check(&[Event::Pause, CUT, Event::Call(2, SealStage::Adopting), CUT], "frozen");
    check(&[Event::Pause, CUT, CUT], "closed");
    check(&[Event::Pause, NO_LEASE], "closed");
}

#[test]
fn time_in_a_minority_does_not_count_against_a_seal() {
    let names = Event::Names { adopter: 2, can_settle: true };
    assert_eq!(Owner::after(&[CUT_FOREVER; 50]).handle(names), Some(Settlement::Settled));
    assert_eq!(Owner::after(&[Event::Pause, HELD, HELD, HELD, HELD]).handle(names), Some(Settlement::Ahead));
}

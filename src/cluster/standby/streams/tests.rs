use flockmq_runtime::net::clock::now;

use super::*;

const LIFE: u64 = 7;
const PATIENCE: Patience = Patience { silent_ticks: 3, lost_ticks: 6, bytes_max: 100 };

/// An owner, and its peers in the order of the ring.
struct Owner {
    streams: Streams,
    peers: Vec<NodeId>,
    now: Instant,
    last_batch: u64,
}

impl Owner {
    /// Its standbys are full, and have confirmed batch 1.
    fn new(copies: usize) -> Self {
        let me = NodeId::new(1);
        let mut peers: Vec<NodeId> = (2..6).map(NodeId::new).collect();
        peers.sort_by_key(|peer| ring_position(*peer).wrapping_sub(ring_position(me)));
        let streams = Streams::new(me, LIFE, copies, PATIENCE);
        let mut owner = Self { streams, peers, now: now(), last_batch: 0 };
        owner.tick();
        assert!(owner.streams.take_needs_fill());
        owner.push(1);
        let settled = (0..copies - 1).map(|peer| owner.confirm(peer, 1)).last();
        assert_eq!(settled, Some(Settled { is_uncovered: false, is_covered: true, released: Some(1) }));
        owner
    }

    fn tick(&mut self) -> Settled {
        let reachable = Vec::from_iter(self.peers.iter().map(|peer| (*peer, LIFE)));
        self.streams.on_tick(self.now, &reachable);
        self.streams.count_solitude(&reachable, true);
        self.streams.settle()
    }

    fn push(&mut self, bytes: usize) {
        self.last_batch += 1;
        self.streams.push(self.last_batch, &vec![0; bytes].into());
    }

    fn report(&mut self, peer: usize, progress: Progress) -> Settled {
        let stream = self.streams.streams[&self.peers[peer]].id;
        self.streams.on_progress(
            self.now,
            self.peers[peer],
            LIFE,
            Progress { life: LIFE, stream, ..progress },
        );
        self.streams.settle()
    }

    fn confirm(&mut self, peer: usize, through: u64) -> Settled {
        self.report(peer, Progress { through, is_full: true, ..Progress::default() })
    }

    fn report_shortage(&mut self, peer: usize, is_cut: bool, wanted: &[u64]) -> Settled {
        let (stream, wanted) = (self.streams.streams[&self.peers[peer]].id, wanted.to_vec());
        self.streams.on_shortage(self.peers[peer], LIFE, Shortage { life: LIFE, stream, is_cut, wanted });
        self.streams.settle()
    }

    fn standbys(&self) -> Vec<usize> {
        (0..self.peers.len()).filter(|peer| self.streams.has(self.peers[*peer])).collect()
    }

    /// The numbers of the batches that the connection to a peer takes now.
    fn sent(&mut self, peer: usize) -> Vec<u64> {
        let frames = std::iter::from_fn(|| self.streams.next_frame(self.peers[peer], LIFE));
        let number = |frame| match frame {
            StandbyFrame::Log { piece, .. } => piece.number,
            other => panic!("{other:?}"),
        };
        frames.map(number).collect()
    }
}

#[test]
fn acknowledgements_wait_for_the_slowest_standby() {
    let mut owner = Owner::new(3);
    assert_eq!((owner.standbys(), owner.streams.status().present), (vec![0, 1], 3));
    (0..3).for_each(|_| owner.push(1));
    assert_eq!(owner.confirm(0, 4).released, None);
    assert_eq!(owner.confirm(1, 3).released, Some(3));
    assert_eq!(owner.confirm(1, 4).released, Some(4));
}

#[test]
fn new_connection_gets_the_unconfirmed_batches_again() {
    let mut owner = Owner::new(2);
    (0..3).for_each(|_| owner.push(1));
    assert_eq!(owner.sent(0), [2, 3, 4]);
    owner.confirm(0, 2);
    owner.push(1);
    assert_eq!(owner.sent(0), [5]);
    owner.streams.rewind(owner.peers[0]);
    assert_eq!(owner.sent(0), [3, 4, 5]);
}

#[test]
fn silent_standby_ends_the_coverage_until_it_has_caught_up() {
    let mut owner = Owner::new(2);
    owner.peers.truncate(1);
    (0..2).for_each(|_| owner.push(1));
    assert_eq!([(); 4].map(|()| owner.tick()), [Settled::default(); 4]);
    assert_eq!(owner.tick(), Settled { is_uncovered: true, is_covered: false, released: Some(3) });
    assert!(!owner.confirm(0, 2).is_covered, "it lacks an acknowledged batch");
    assert_eq!((owner.streams.status().present, owner.streams.status().standbys[0].state), (1, "behind"));
    assert!(owner.confirm(0, 3).is_covered);
    assert_eq!(owner.streams.status().present, 2);
}

#[test]
fn next_node_confirms_in_place_of_a_silent_standby_while_it_fills() {
    let mut owner = Owner::new(2);
    owner.push(1);
    (0..PATIENCE.silent_ticks).for_each(|_| assert_eq!(owner.tick(), Settled::default()));
    assert_eq!(owner.standbys(), [0, 1]);
    owner.push(1);
    let settled = owner.report(1, Progress { through: 3, ..Progress::default() });
    assert_eq!(settled, Settled { is_uncovered: true, is_covered: false, released: Some(3) });
    owner.confirm(1, 3);
    (0..2).for_each(|_| _ = owner.tick());
    assert_eq!(owner.standbys(), [1], "the silent one is not chosen again at once");
}

#[test]
fn sealed_owner_releases_nothing_and_keeps_its_coverage() {
    let mut owner = Owner::new(2);
    owner.push(1);
    for _ in 0..10 * PATIENCE.lost_ticks {
        owner.streams.on_tick(owner.now, &[]);
        owner.streams.count_solitude(&[(owner.peers[0], LIFE)], false);
        owner.streams.on_answer();
        assert_eq!(owner.streams.settle(), Settled::default());
    }
    assert!(owner.standbys().is_empty() && owner.streams.needs_log() && owner.streams.released() < 2);
}

#[test]
fn idle_owner_probes_its_standby_once_a_peer_could_seal_it_again() {
    let mut owner = Owner::new(2);
    owner.streams.count_solitude(&[], true);
    assert!(owner.streams.is_alone() && !owner.streams.needs_probe());
    owner.tick();
    assert!(owner.streams.needs_probe());
    owner.push(1);
    assert!(!owner.streams.needs_probe());
    owner.confirm(0, 2);
    assert!(!owner.streams.is_alone() && !owner.streams.needs_probe());
}

#[test]
fn owner_goes_on_at_once_if_no_peer_could_adopt_it() {
    let ways: [fn(&mut Owner); 2] = [
        |owner| owner.peers.clear(),
        |owner| _ = owner.report(0, Progress { is_refused: true, ..Progress::default() }),
    ];
    for way in ways {
        let mut owner = Owner::new(2);
        owner.peers.truncate(1);
        owner.push(1);
        way(&mut owner);
        assert_eq!(owner.tick(), Settled { is_uncovered: true, is_covered: false, released: Some(2) });
        assert!(!owner.streams.needs_log());
    }
}

#[test]
fn standby_is_replaced_if_it_is_lost_far_behind_or_out_of_room() {
    let ways: [fn(&mut Owner); 3] = [
        |owner| (1..PATIENCE.lost_ticks).for_each(|_| _ = owner.tick()),
        |owner| owner.push(PATIENCE.bytes_max + 1),
        |owner| _ = owner.report(0, Progress { is_refused: true, ..Progress::default() }),
    ];
    for way in ways {
        let mut owner = Owner::new(2);
        owner.push(1);
        way(&mut owner);
        owner.tick();
        assert_eq!((owner.standbys(), owner.streams.status().present), (vec![1], 1));
        assert!(owner.streams.take_needs_fill());
    }
}

#[test]
fn slow_owner_does_not_empty_its_last_full_replica() {
    let mut owner = Owner::new(2);
    owner.peers.truncate(2);
    // Nobody seems to confirm, so each standby is given up in turn.
    let run_slowly = |owner: &mut Owner| {
        owner.streams.push(owner.last_batch + 1, &Bytes::new());
        owner.last_batch += 1;
        owner.tick();
        owner.standbys()
    };
    (0..PATIENCE.lost_ticks).for_each(|_| _ = run_slowly(&mut owner));
    for _ in 0..10 * PATIENCE.lost_ticks {
        assert_eq!(run_slowly(&mut owner), [1]);
    }
    owner.now += SPARED_TIME;
    assert!(
        (0..PATIENCE.lost_ticks).any(|_| run_slowly(&mut owner).contains(&0)),
        "the other may be at fault"
    );
}

#[test]
fn standby_with_a_cut_queue_stays_until_one_with_room_is_full() {
    let mut owner = Owner::new(2);
    owner.peers.truncate(2);
    assert!(owner.report_shortage(0, true, &[]).is_uncovered);
    assert_eq!((owner.streams.status().present, owner.streams.status().standbys[0].state), (1, "partial"));
    owner.tick();
    assert_eq!(owner.standbys(), [0, 1]);
    owner.report_shortage(1, true, &[]);
    owner.tick();
    assert_eq!(owner.standbys(), [0], "the other has no room either");
    owner.now += CRAMPED_PAUSE;
    owner.tick();
    owner.push(1);
    assert_eq!(owner.confirm(1, 2).released, None, "acknowledgements still wait for the first");
    owner.tick();
    assert_eq!((owner.standbys(), owner.streams.status().present), (vec![1], 2));
}

#[test]
fn copy_is_missing_until_the_last_batch_of_a_supply_is_confirmed() {
    let mut owner = Owner::new(2);
    owner.report_shortage(0, true, &[5]);
    owner.report_shortage(0, true, &[6]);
    assert_eq!(owner.streams.next_supply(), BTreeSet::from([5]));
    owner.report_shortage(0, false, &[]);
    owner.push(1);
    assert_eq!(owner.confirm(0, 2), Settled { released: Some(2), ..Settled::default() });
    owner.push(1);
    assert!(owner.streams.next_supply().is_empty() && owner.streams.is_supplying());
    assert_eq!((owner.streams.status().present, owner.streams.status().standbys[0].state), (1, "filling"));
    assert!(owner.confirm(0, 3).is_covered && !owner.streams.is_supplying());
}

#[test]
fn retiring_standby_stays_until_its_successor_is_full() {
    let mut owner = Owner::new(2);
    owner.report(0, Progress { through: 1, is_full: true, is_retiring: true, ..Progress::default() });
    owner.tick();
    owner.push(1);
    owner.confirm(0, 2);
    owner.tick();
    assert_eq!((owner.standbys(), owner.streams.is_complete()), (vec![0, 1], false));
    owner.confirm(1, 2);
    owner.tick();
    assert_eq!((owner.standbys(), owner.streams.status().present), (vec![1], 2));
}

#[test]
fn leaving_owner_acknowledges_nothing_without_its_standbys() {
    let mut owner = Owner::new(2);
    owner.streams.make_final();
    owner.push(1);
    (0..2 * PATIENCE.lost_ticks).for_each(|_| assert_eq!(owner.tick().released, None));
    assert_eq!(owner.confirm(0, 2).released, Some(2));
}

/// Zones and hosts are one letter for each node: the owner, and then its peers in the order of the ring.
#[test]
fn standbys_are_chosen_by_zone_then_by_host_then_by_the_ring() {
    let check = |copies, zones: &str, hosts: &str, expected: &[usize], shares_zone| {
        let mut owner = Owner::new(copies);
        let locate = |(zone, host): (char, char)| {
            Location::new((zone != '-').then(|| zone.to_string().into()), &format!("{host}:7946"))
        };
        let nodes = [owner.streams.me].into_iter().chain(owner.peers.clone());
        owner.streams.set_locations(nodes.zip(zones.chars().zip(hosts.chars()).map(locate)).collect());
        owner.tick();
        owner.push(1);
        for peer in owner.standbys() {
            owner.confirm(peer, 2);
        }
        owner.tick();
        assert_eq!(owner.standbys(), expected, "{zones} {hosts}");
        assert_eq!(owner.streams.shares_zone(), shares_zone, "{zones}");
    };
    check(2, "-----", "hhhhh", &[0], false);
    check(2, "-----", "hhhij", &[2], false);
    check(2, "aaaab", "hijkh", &[3], false);
    check(2, "aaaaa", "hhijk", &[1], true);
    check(3, "abbac", "hijkl", &[0, 3], false);
    check(3, "aaaab", "hijkl", &[0, 3], true);
}

/// Turning the log off releases every ticket.
#[test]
fn owner_without_a_standby_needs_its_log_until_it_is_alone() {
    let mut owner = Owner::new(2);
    owner.push(1);
    for is_alone in [false, false, true] {
        owner.streams.on_tick(owner.now, &[]);
        owner.streams.count_solitude(&[(owner.peers[0], LIFE)], false);
        let Settled { is_uncovered, released, .. } = owner.streams.settle();
        assert_eq!([!owner.streams.needs_log(), is_uncovered, released.is_some()], [is_alone; 3]);
    }
}

#[test]
fn loss_of_a_standby_is_announced_before_the_tick_that_decides_it() {
    let mut owner = Owner::new(2);
    let (start, reachable) = (owner.now, Vec::from_iter(owner.peers.iter().map(|peer| (*peer, LIFE))));
    assert_eq!(owner.streams.pending_loss(start, &reachable[1..]), Some(start), "it is unreachable");
    owner.push(1);
    for _ in 1..PATIENCE.silent_ticks {
        assert_eq!(owner.streams.pending_loss(start, &reachable), None);
        owner.tick();
    }
    let later = start + Duration::from_secs(1);
    assert_eq!([start, later].map(|now| owner.streams.pending_loss(now, &reachable)), [Some(start); 2]);
    assert_eq!(owner.standbys(), [0]);
    owner.confirm(0, 2);
    assert_eq!(owner.streams.pending_loss(later, &reachable), None);
}

#[test]
fn backlog_is_that_of_the_slowest_responsive_standby() {
    let mut owner = Owner::new(3);
    owner.push(30);
    owner.confirm(0, 2);
    assert_eq!(owner.streams.backlog_bytes(), 30);
    (0..PATIENCE.silent_ticks).for_each(|_| _ = owner.tick());
    assert_eq!(owner.streams.backlog_bytes(), 0);
}

#[test]
fn standby_that_reads_a_long_batch_is_not_silent() {
    for (is_repeated, present) in [(false, 2), (true, 1)] {
        let mut owner = Owner::new(2);
        owner.push(20 * crate::frame::PIECE_BYTES_MAX);
        for _ in 0..=PATIENCE.silent_ticks {
            if is_repeated {
                owner.streams.rewind(owner.peers[0]);
            }
            (0..2).for_each(|_| _ = owner.streams.next_frame(owner.peers[0], LIFE));
            owner.tick();
        }
        assert_eq!(owner.streams.status().present, present);
    }
}

impl Owner {
    fn report_disk(&mut self, peer: usize, report: DiskReport) {
        let stream = self.streams.streams[&self.peers[peer]].id;
        self.streams.on_disk_report(self.peers[peer], LIFE, DiskReport { life: LIFE, stream, ..report });
    }
}

#[test]
fn standby_that_waits_for_its_disk_is_not_silent() {
    let mut owner = Owner::new(2);
    owner.peers.truncate(1);
    owner.push(1);
    for sync_beats in 1..20 {
        owner.report_disk(0, DiskReport { sync_beats, ..DiskReport::default() });
        assert_eq!(owner.tick(), Settled::default());
    }
    assert_eq!(owner.confirm(0, 2).released, Some(2));
}

#[test]
fn repeated_request_for_a_fill_begins_only_one() {
    let mut owner = Owner::new(2);
    let request = DiskReport { fill_after: 1, ..DiskReport::default() };
    owner.report_disk(0, request);
    assert!(owner.streams.take_needs_fill());
    owner.streams.on_fill_ended();
    owner.report_disk(0, request);
    assert!(!owner.streams.take_needs_fill());
    assert_eq!(owner.streams.status().present, 2, "the replica stays full");
}

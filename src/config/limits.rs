//! Automatic limits, derived from the available memory and disk and from the largest packet size.

use flockmq_broker::Settings as BrokerSettings;
use flockmq_cluster::Settings as ClusterSettings;
use flockmq_mqtt::session::Settings as SessionSettings;

use super::kind::capped as size;
use super::machine::Machine;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Baseline memory of a node with an active data directory, independent of the limits.
const NODE_BYTES: u64 = 96 * MIB;
/// Disk space for the store's journals and compactions, which long queues must leave free on a small disk.
const STORE_BYTES: u64 = 256 * MIB;
/// Cap on one queue, because a session in takeover is temporarily held entirely in the new node's memory.
const MOVING_BYTES_MAX: u64 = 512 * MIB;
/// The limit for all queues, as a multiple of the disk's size. Queues use less disk than their accounted
/// size, and a full disk only refuses publishers, whereas a full queue drops acknowledged messages.
const QUEUED_PER_DISK: u64 = 16;

/// The configured values that automatic limits depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    /// The largest packet that any listener takes.
    pub(super) packet_size_max: usize,
    /// The configured limits of one client's queue.
    pub(super) queue_len_max: usize,
    pub(super) queue_bytes_max: usize,
    /// The limit on bytes waiting for one client's socket.
    pub(super) outbox_bytes_max: usize,
    pub(super) has_data_dir: bool,
    pub(super) is_in_cluster: bool,
}

/// The facts that automatic limits are derived from, and that cannot change while a node runs.
#[derive(Clone, Copy, Debug)]
pub struct Basis {
    pub(super) machine: Machine,
    pub(super) has_data_dir: bool,
    pub(super) is_in_cluster: bool,
    /// The largest packet that any listener takes.
    pub(super) packet_size_max: usize,
}

/// The settings for an empty configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Defaults {
    pub(super) session: SessionSettings,
    pub(super) broker: BrokerSettings,
    pub(super) cluster: ClusterSettings,
    pub(super) black_box: flockmq_runtime::black_box::Settings,
}

/// Derives the limits from the machine. If its memory is unknown, they suit 4 GiB.
///
/// All in-memory data must fit at once: the shares below add up to three quarters of memory, including
/// per-message and per-session overhead.
pub(super) fn choose(machine: &Machine, needs: Needs) -> Defaults {
    let mut defaults = Defaults::default();
    let Defaults { session, broker, cluster, black_box } = &mut defaults;
    if let Some(memory) = machine.memory {
        let memory = memory.saturating_sub(NODE_BYTES).max(memory / 4);
        let percent = |percent: u64| (memory / 100 * percent) / MIB * MIB;
        let count = |bytes_each: u64, least: u64| size((memory / bytes_each).clamp(least, 10_000_000));
        session.inflight_bytes_max = session.inflight_bytes_max.min(size(percent(7)));
        session.queue_len_max = count(2_048, 100_000);
        broker.sessions.sessions_max = count(4_000, 10_000);
        broker.sessions.queued_max = count(500, 100_000);
        broker.sessions.queue_memory_max = size(percent(7));
        broker.sessions.outbox_memory_max = size(percent(7));
        broker.sessions.will_bytes_max = size(percent(7));
        broker.sessions.copy_bytes_max = size(percent(25));
        broker.retained.messages_max = count(4_000, 10_000);
        broker.retained.memory_max = size(percent(13));
        broker.delayed.bytes_max = size(percent(7));
        black_box.bytes_max = black_box.bytes_max.min(size(percent(6).max(MIB)));
        cluster.held_will_bytes_max = size(percent(2));
        cluster.spool_bytes_max = size(percent(4));
        let disk = machine.disk.filter(|_| needs.has_data_dir);
        // Byte limits for one queue, all queues and all retained messages. Messages spilled to disk use
        // little memory.
        let (queue, queued, retained) = match disk {
            Some(disk) if needs.is_in_cluster => {
                (percent(13).min(MOVING_BYTES_MAX), disk * QUEUED_PER_DISK, disk / 4)
            }
            Some(disk) => (percent(13).max(disk / 16), disk * QUEUED_PER_DISK, disk / 4),
            None => (percent(6).min(MOVING_BYTES_MAX), percent(25), percent(26)),
        };
        let whole = |bytes: u64| bytes / MIB * MIB;
        session.queue_bytes_max = size(whole(queue).max(16 * MIB));
        broker.sessions.queued_bytes_max = size(whole(queued));
        if let Some(disk) = disk {
            // A queue's size beyond these limits is bounded by the share of all such queues, and its index by their count.
            (session.queue_overflow_len, session.queue_overflow_bytes) =
                (broker.sessions.queued_max, size(disk));
            // After a failover a node holds up to twice its share, and the store needs room of its own to compact that.
            let share = (disk / 4).min(disk.saturating_sub(STORE_BYTES) / 3);
            broker.sessions.overflow_bytes_max = size(whole(share));
            cluster.spool_disk_bytes_max = size(whole(disk / 4));
        }
        broker.retained.bytes_max = size(if disk.is_some() { whole(retained).max(GIB) } else { retained });
    }
    let sessions = &mut broker.sessions;
    sessions.queued_max = sessions.queued_max.max(needs.queue_len_max);
    sessions.queued_bytes_max = sessions.queued_bytes_max.max(needs.queue_bytes_max);
    sessions.outbox_memory_max = sessions.outbox_memory_max.max(2 * needs.outbox_bytes_max);
    // Every limit must fit one message of the largest size, with its overhead.
    let follow = |limit: &mut usize| *limit = (*limit).max(needs.packet_size_max + (1 << 20));
    follow(&mut session.inflight_bytes_max);
    follow(&mut session.queue_bytes_max);
    follow(&mut sessions.queued_bytes_max);
    follow(&mut broker.retained.bytes_max);
    follow(&mut broker.delayed.bytes_max);
    follow(&mut cluster.spool_bytes_max);
    follow(&mut cluster.link_buffer_bytes);
    broker.retained.payload_max = needs.packet_size_max;
    defaults
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node alone that takes packets of 16 MiB, or one with a data directory, or one in a cluster.
    fn needs(has_data_dir: bool, is_in_cluster: bool) -> Needs {
        Needs {
            packet_size_max: 16 << 20,
            queue_len_max: 100_000,
            queue_bytes_max: 16 << 20,
            outbox_bytes_max: 4 << 20,
            has_data_dir,
            is_in_cluster,
        }
    }

    fn on(memory_mib: u64, disk_gib: Option<u64>, is_in_cluster: bool) -> Defaults {
        let machine = Machine { memory: Some(memory_mib * MIB), disk: disk_gib.map(|disk| disk * GIB) };
        choose(&machine, needs(disk_gib.is_some(), is_in_cluster))
    }

    /// Memory for queues and for outboxes, bytes of one queue and of all, and of retained messages: in MiB.
    fn mib(it: &Defaults) -> [usize; 5] {
        let (sessions, retained) = (&it.broker.sessions, &it.broker.retained);
        let all = [
            sessions.queue_memory_max,
            sessions.outbox_memory_max,
            it.session.queue_bytes_max,
            sessions.queued_bytes_max,
            retained.bytes_max,
        ];
        all.map(|bytes| bytes >> 20)
    }

    #[test]
    fn automatic_limits_follow_memory_and_disk() {
        let check = |memory_mib, disk_gib, is_in_cluster, expected| {
            let found = mib(&on(memory_mib, disk_gib, is_in_cluster));
            assert_eq!(found, expected, "{memory_mib} MiB, disk {disk_gib:?}, cluster {is_in_cluster}");
        };
        check(128, None, false, [2, 8, 17, 17, 17]);
        check(256, None, false, [11, 11, 17, 39, 41]);
        check(512, None, false, [29, 29, 24, 103, 108]);
        check(512, Some(20), false, [29, 29, 1_280, 327_680, 5_120]);
        check(512, Some(20), true, [29, 29, 54, 327_680, 5_120]);
        check(512, Some(1), true, [29, 29, 54, 16_384, 1_024]);
        check(4_096, None, false, [280, 280, 240, 1_000, 1_040]);
        check(4_096, Some(100), true, [280, 280, 512, 1_638_400, 25_600]);
        check(65_536, Some(1_000), false, [4_580, 4_580, 64_000, 16_384_000, 256_000]);
    }

    #[test]
    fn long_queues_get_less_than_a_quarter_of_a_small_disk() {
        let share = |disk_mib: u64| {
            let machine = Machine { memory: Some(256 * MIB), disk: Some(disk_mib * MIB) };
            choose(&machine, needs(true, true)).broker.sessions.overflow_bytes_max >> 20
        };
        assert_eq!([200, 400, 1_024, 8_192].map(share), [0, 48, 256, 2_048]);
    }

    /// On 4 GiB, the automatic limits are at least the fixed defaults of earlier releases.
    #[test]
    fn four_gib_have_no_lower_limits_than_fixed_ones_were() {
        for (disk, is_in_cluster) in [(None, false), (None, true), (Some(10), false), (Some(10), true)] {
            let Defaults { session, broker, cluster, .. } = on(4_096, disk, is_in_cluster);
            let limits = [
                (session.queue_len_max, 100_000),
                (session.queue_bytes_max, 16 << 20),
                (session.outbox_bytes_max, 4 << 20),
                (session.packet_size_max as usize, 1 << 20),
                (broker.sessions.sessions_max, 1_000_000),
                (broker.sessions.queue_memory_max, 256 << 20),
                (broker.sessions.will_bytes_max, 256 << 20),
                (broker.retained.messages_max, 1_000_000),
                (broker.retained.payload_max, 1 << 20),
                (broker.retained.bytes_max, 1 << 30),
                (broker.delayed.bytes_max, 256 << 20),
                (cluster.held_will_bytes_max, 64 << 20),
                (cluster.spool_bytes_max, 64 << 20),
                (cluster.link_buffer_bytes, 16 << 20),
            ];
            for (n, (limit, before)) in limits.into_iter().enumerate() {
                assert!(before <= limit, "limit {n} with {disk:?}, {is_in_cluster}: {limit} < {before}");
            }
        }
    }

    /// With every in-memory limit reached at once, including per-message overhead, room remains for the node.
    #[test]
    fn all_limits_together_fit_into_memory() {
        for memory_mib in [192, 256, 512, 1_024, 8_192, 131_072] {
            for disk in [None, Some(20)] {
                let Defaults { broker, cluster, black_box, .. } = on(memory_mib, disk, true);
                let queues = match disk {
                    None => broker.sessions.queued_bytes_max,
                    Some(_) => broker.sessions.queue_memory_max + SPILLED_BYTES * broker.sessions.queued_max,
                };
                let retained = match disk {
                    None => broker.retained.bytes_max,
                    Some(_) => broker.retained.memory_max,
                };
                let bytes = queues
                    + retained
                    + broker.sessions.outbox_memory_max
                    + broker.sessions.will_bytes_max
                    + broker.delayed.bytes_max
                    + black_box.bytes_max
                    + cluster.held_will_bytes_max;
                let mib = bytes as u64 / MIB;
                assert!(mib < memory_mib * 8 / 10, "{mib} of {memory_mib} MiB, disk {disk:?}");
            }
        }
    }

    /// The most memory that a message uses while it is spilled to disk.
    const SPILLED_BYTES: usize = 90;

    #[test]
    fn max_packet_size_raises_every_byte_limit() {
        for machine in [Machine::default(), Machine { memory: Some(256 * MIB), disk: None }] {
            let needs = Needs { packet_size_max: 200 << 20, ..needs(false, true) };
            let Defaults { session, broker, cluster, .. } = choose(&machine, needs);
            assert_eq!(broker.retained.payload_max, 200 << 20);
            for bytes in [
                session.queue_bytes_max,
                broker.sessions.queued_bytes_max,
                broker.retained.bytes_max,
                broker.delayed.bytes_max,
                cluster.spool_bytes_max,
                cluster.link_buffer_bytes,
            ] {
                assert!(200 << 20 < bytes, "{machine:?}: {bytes}");
            }
        }
    }

    #[test]
    fn the_sum_of_all_queues_is_no_less_than_one_that_is_configured() {
        let needs = Needs { queue_len_max: 9_000_000, queue_bytes_max: 8 << 30, ..needs(false, false) };
        let machine = Machine { memory: Some(512 * MIB), disk: None };
        let sessions = choose(&machine, needs).broker.sessions;
        assert_eq!((sessions.queued_max, sessions.queued_bytes_max), (9_000_000, 8 << 30));
    }
}

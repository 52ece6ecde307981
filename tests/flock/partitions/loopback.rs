//! Repeats partition tests on loopback, so that `scripts/test` checks their guarantees without root.

use crate::failover::{fencing, presence, spool, standbys, wills};
use crate::fixtures::network::on_loopback;
use crate::partitions::{minority, split_and_heal};
use crate::raft;
use crate::routing::retained;
use crate::storage::overflow;

#[test]
fn both_sides_serve_and_converge_on_loopback() {
    on_loopback(split_and_heal::both_sides_of_a_partition_serve_and_join_without_a_restart);
}

#[test]
fn partition_is_reported_on_loopback() {
    on_loopback(
        split_and_heal::a_partition_shows_in_readiness_metrics_sys_and_status_within_the_detection_time,
    );
}

#[test]
fn one_way_cut_is_detected_on_loopback() {
    on_loopback(split_and_heal::asymmetric_partition_is_detected_and_heals);
}

#[test]
fn third_node_carries_a_broken_link_on_loopback() {
    on_loopback(split_and_heal::third_node_carries_a_link_that_stays_broken);
}

#[test]
fn udp_cut_only_raises_an_alarm_on_loopback() {
    on_loopback(split_and_heal::without_gossip_the_links_carry_on);
}

#[test]
fn two_sessions_merge_on_loopback() {
    on_loopback(split_and_heal::two_sessions_of_a_client_become_one_when_a_partition_heals);
}

#[test]
fn merged_sessions_deliver_once_on_loopback() {
    on_loopback(split_and_heal::session_merge_after_a_partial_partition_delivers_each_message_once);
}

#[test]
fn takeover_survives_a_link_failure_on_loopback() {
    on_loopback(standbys::late_messages_wait_for_the_session_that_has_acknowledged_them);
}

#[test]
fn fenced_node_restarts_on_loopback() {
    on_loopback(fencing::sealed_node_with_input_of_a_moved_client_restarts_and_repeats_nothing);
}

#[test]
fn both_sides_spool_on_loopback() {
    on_loopback(spool::spool_delivers_to_persistent_sessions_on_both_sides_after_a_partition);
}

#[test]
fn retained_messages_converge_on_loopback() {
    on_loopback(retained::retained_conflicts_after_a_partition_resolve_to_the_last_write);
}

#[test]
fn will_is_published_once_on_loopback() {
    on_loopback(wills::a_will_published_during_a_partition_is_not_published_again_after_it);
}

#[test]
fn raft_minority_refuses_on_loopback() {
    on_loopback(raft::raft_minority_refuses_clients_and_subscriptions_and_catches_up_after_the_heal);
}

#[test]
fn presence_converges_on_loopback() {
    on_loopback(presence::devices_of_a_cut_off_node_announce_themselves_again_and_no_others);
}

#[test]
fn spool_overflows_to_the_disk_on_loopback() {
    on_loopback(overflow::spool_of_a_stalled_link_overflows_to_the_disk);
}

#[test]
fn minority_waits_on_loopback() {
    on_loopback(minority::cut_off_node_closes_its_clients_without_an_acknowledgement_and_rejoins);
}

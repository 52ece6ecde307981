//! Announcements. A loopback address stands for the group, so only the first node hears them.

use std::net::UdpSocket;

use super::{check_serves_despite, move_third, start, three, wait_all_listed};
use crate::support::ports::free_port;

#[test]
fn nodes_find_each_other_by_announcements() {
    let group = format!("127.0.0.1:{}", free_port());
    let mut specs = three(&format!("mcast:{group}"), "mcast.listen = '127.0.0.1:0'");
    specs[0].cluster_lines = format!("mcast.listen = '{group}'");
    let mut flock = start(specs);
    wait_all_listed(&flock);
    let other = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let own = other.local_addr().expect("it is bound");
    for datagram in [format!("flockmq1 other {own} {own}").into_bytes(), Vec::new(), vec![0xff; 60_000]] {
        other.send_to(&datagram, &group).expect("loopback takes it");
    }
    check_serves_despite(&flock, "not announcements");
    move_third(&mut flock, |_| {});
    wait_all_listed(&flock);
}

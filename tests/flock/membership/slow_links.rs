//! Nodes whose timers are raised for a slow network, or for too little CPU.

use std::time::Duration;

use crate::support::flock::Flock;
use crate::support::ports::free_port;
use crate::support::relay::Relay;

/// More than a handshake may take with the default timers.
const ROUND_TRIP: Duration = Duration::from_millis(3_100);

#[test]
fn slow_heartbeats_give_a_link_time_for_its_handshake() {
    let mut relays = Vec::new();
    // The start waits until each node has a link to the other.
    let _flock = Flock::start_with(2, |number, spec| {
        spec.cluster_lines += "heartbeat_interval = \"5s\"\ndead_after = \"60s\"\n";
        if number == 1 {
            let relay = Relay::start_distant(free_port(), spec.mesh_address().parse().unwrap(), ROUND_TRIP);
            spec.advertise = Some(relay.address.to_string());
            relays.push(relay);
        }
    });
    assert!(!relays[0].streams().is_empty());
}

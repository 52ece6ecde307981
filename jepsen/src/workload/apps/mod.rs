//! Ordinary applications: clean sessions, QoS 0, few Wills, and packets that wait for no acknowledgement.
//!
//! They run beside the workload of every cell for single faults. Their events are wrapped in `What::App`, so the
//! cell's other checks and its minimum activity do not count them.

mod dashboard;
mod line;
mod requests;
mod source;

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use self::dashboard::Dashboard;
use self::requests::{Requester, Service};
use self::source::Source;
use super::{Identity, Phase, World, other_node};
use crate::chance::Chance;
use crate::client::codec::Version;
use crate::history::{Client, Node};

/// The filter of the dashboards, which matches the next three prefixes.
pub(crate) const DASHBOARD_FILTER: &str = "app/#";
/// The prefix of a source's numbered messages.
pub(crate) const FLOW: &str = "app/flow/";
/// The prefix of a source's retained values.
pub(crate) const STATE: &str = "app/state/";
/// The prefix of a source's Will.
pub(crate) const WILL: &str = "app/will/";
/// The topic that the service reads.
pub(crate) const REQUEST: &str = "rpc/request";
/// The prefix of the topic of one response.
pub(crate) const RESPONSE: &str = "rpc/response/";

/// The first client number, above those of every workload.
const FIRST_CLIENT: Client = 10_000;
/// Whether a dashboard has a clean session, and its QoS.
const DASHBOARD_KINDS: [(bool, u8); 3] = [(true, 0), (true, 1), (false, 0)];
/// Time from the last write until a new dashboard at each node reads the retained values.
const LATE_DASHBOARD_DELAY: Duration = Duration::from_secs(1);
/// Range of the pause before a client connects again.
const RECONNECT_MS: [u64; 2] = [50, 500];

/// Runs the applications until [`Phase::Over`]. They stop publishing in [`Phase::Drain`].
pub(crate) async fn run(world: World) {
    let world = World { history: world.history.of_apps().into(), ..world };
    let mut chance = Chance::new(world.seed, "apps");
    let mut last_client = FIRST_CLIENT;
    let mut identity = |clean: bool| {
        last_client += 1;
        Identity::new(last_client, clean)
    };
    let mut clients = JoinSet::new();

    // The seed decides which kinds of client meet at a node.
    let shift = chance.below(12);
    for node in 0..world.nodes {
        for moves in [false, true] {
            let place = shift + usize::from(node) + usize::from(moves);
            let (clean, qos) = DASHBOARD_KINDS[place % DASHBOARD_KINDS.len()];
            clients.spawn(Dashboard { identity: identity(clean), node, qos }.run(world.clone()));

            // Only MQTT 5 says whether a connection was closed by a takeover, which a moving client can cause.
            let version = if moves { Version::V5 } else { Version::V311 };
            let identity = Identity { version, ..identity(true) };
            let qos = (place % 2) as u8;
            let has_will = !place.is_multiple_of(3);
            clients.spawn(Source { identity, node, qos, has_will, moves }.run(world.clone()));
        }
    }

    let service_node = chance.below(usize::from(world.nodes)) as Node;
    clients.spawn(Service { identity: identity(true), node: service_node }.run(world.clone()));
    for clean in [true, false] {
        let node = other_node(&mut chance, world.nodes, service_node);
        clients.spawn(Requester { identity: identity(clean), node }.run(world.clone()));
    }

    world.until(Phase::Drain).await;
    world.pause(LATE_DASHBOARD_DELAY).await;
    for node in 0..world.nodes {
        clients.spawn(Dashboard { identity: identity(true), node, qos: 0 }.run(world.clone()));
    }
    world.until(Phase::Over).await;
    // All clients end at once, so that no dashboard records the Wills that this causes.
    clients.shutdown().await;
}

async fn pause_before_reconnect(chance: &mut Chance) {
    sleep(Duration::from_millis(chance.within(RECONNECT_MS))).await;
}

//! Subscriptions that come and go leave nothing behind, in none of the nodes.

use super::node::{Node, Setup, id, route, until};
use crate::routing::driver::stream::{Push, on_route_answer};
use crate::routing::frame::RouteFrame;

const PAIRS: usize = 60_000;
const LOG_LEN_MAX: usize = 2_000;

/// `routes::tests::residue` runs a million pairs against the route table alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_pairs_of_advertise_and_withdraw_leave_no_residue_on_any_node() {
    let setup = Setup { route_log_max: LOG_LEN_MAX, ..Setup::default() };
    let nodes = Node::flock(3, &setup).await;
    let before = nodes[0].cluster.routing.held();
    for n in 0..PAIRS {
        let key = route(&format!("site/{}/{n}/+", n % 7));
        nodes[0].cluster.routing().advertise(&key);
        if n % 1_000 == 0 {
            let reach = nodes[0].reachable(&format!("reached/{n}")).await;
            assert!(reach.is_everybody(), "{reach:?}");
            nodes[0].cluster.routing().withdraw(&route(&format!("reached/{n}")));
        }
        nodes[0].cluster.routing().withdraw(&key);
    }
    Node::converged(&nodes).await;
    for node in &nodes {
        let held = || node.cluster.routing.held();
        until("nothing waits", || {
            let held = held();
            (held.barriers, held.pulls, held.routes.taken) == (0, 0, 0) && !held.routes.is_log_held
        })
        .await;
        let held = held();
        assert_eq!((held.routes.routes, held.routes.filters), (0, 0), "{held:?}");
        assert_eq!((held.routes.owners, held.routes.floors), (3, 0), "{held:?}");
        // A snapshot that replaced an empty table uses one more index.
        assert!((3..=5).contains(&held.routes.places) && held.routes.taken == 0, "{held:?}");
        assert_eq!(held.routes.log_len, LOG_LEN_MAX, "{held:?}");
        assert!(held.routes.log_room <= 2 * (LOG_LEN_MAX + 1), "{held:?}");
        assert!(held.routes.index_bytes < 32 * 1_024, "{held:?}");
        assert_eq!(held.positions, before.positions, "{held:?}");
    }
    Node::kill_all(nodes);
}

/// The test takes the place of the connection, so that the log certainly changes during the snapshot.
#[tokio::test]
async fn log_that_grew_during_a_snapshot_shrinks_without_another_change() {
    for is_delivered in [true, false] {
        let node = Node::start(1, &Setup { route_log_max: LOG_LEN_MAX, ..Setup::default() }).await;
        let (routing, link) = (node.cluster.routing(), node.cluster.context.links.get_or_create(id(2)));
        let advertise = |n: usize| _ = routing.advertise(&route(&format!("site/{n}")));
        let log = || (routing.held().routes.log_len, routing.held().routes.is_log_held);
        let send_all = |push: &mut Push<'_>| {
            let mut out = vec![0];
            while !out.is_empty() || push.is_busy() {
                out.clear();
                push.encode_next(&mut out).unwrap();
            }
        };
        (0..2 * LOG_LEN_MAX).for_each(advertise);
        let mut push = Push::new(routing, &link, None, None);
        send_all(&mut push);
        (2 * LOG_LEN_MAX..4 * LOG_LEN_MAX).for_each(advertise);
        assert_eq!(log(), (3 * LOG_LEN_MAX, true));

        if is_delivered {
            on_route_answer(routing, &link, &mut None, RouteFrame::Ack(push.position())).unwrap();
            send_all(&mut push);
            assert_eq!(log(), (LOG_LEN_MAX, false), "the peer has acknowledged the snapshot");
        }
        drop(push);
        assert_eq!(log(), (LOG_LEN_MAX, false), "the connection has ended");
        Node::kill_all(vec![node]);
    }
}

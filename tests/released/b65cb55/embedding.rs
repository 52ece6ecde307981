use flockmq::config::{self, Overrides};
use flockmq::node::Node;
use tokio::runtime::Runtime;

/// Starts a node without a cluster, on ports of its own.
pub(crate) fn start_node() -> (Runtime, Node) {
    let runtime = Runtime::new().expect("threads");
    let flags = Overrides::default().with_listeners("--listen", ["127.0.0.1:0".to_owned()]).with(
        "--http",
        "http.bind",
        Some("127.0.0.1:0"),
    );
    // The black box has a limit of its own, and would count as the memory of clients and queues.
    let flags = flags.with("--black-box", "black_box.enabled", Some("false"));
    let config = config::load(None, [], &flags).expect("a configuration");
    let node = runtime.block_on(Node::start(config)).expect("a node");
    (runtime, node)
}

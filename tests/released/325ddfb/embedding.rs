{
use flockmq::config::{self, Overrides};
use flockmq::node::Node;

let runtime = tokio::runtime::Runtime::new().expect("threads");
let flags = Overrides::default().with_listeners("--listen", ["127.0.0.1:0".to_owned()]).with(
    "--http",
    "http.bind",
    Some("127.0.0.1:0"),
);
let config = config::load(None, [], &flags).expect("a configuration");
let node = runtime.block_on(Node::start(config)).expect("a node");
let address = node.mqtt_addresses()[0];
(runtime, node, address)
}

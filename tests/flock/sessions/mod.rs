//! Sessions: their takeover by another node, and the order of a client's messages across connections.

mod duplicates;
mod message_order;
mod pipelining;
mod rapid_reconnects;
mod single_node;
mod takeover;
mod takeover_under_load;

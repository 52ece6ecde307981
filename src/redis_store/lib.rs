//! Redis as the store of one node. This crate knows nothing of sessions or of other nodes.

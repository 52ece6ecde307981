//! Bridges and web-hooks: the clients of other systems. This crate knows nothing of the broker or the cluster.

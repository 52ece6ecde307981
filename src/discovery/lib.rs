//! Sources of the addresses of other nodes. This crate knows nothing of gossip or of who is a member.

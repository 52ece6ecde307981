//! The chain of `[[auth.source]]`: asks other systems who may connect and what each client may do. This crate knows
//! nothing of sessions, connections or the cluster.

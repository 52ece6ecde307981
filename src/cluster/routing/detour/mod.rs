//! The wait of a persistent session's SUBACK beyond `cluster.suback_timeout`, and the detours that end it.
//!
//! The owner repeats a request to each peer that lacks its routes, through another peer that has them. The relay keeps
//! no state, so a lost frame costs one repetition.

pub(crate) mod driver;
pub(crate) mod frame;

//! Network partitions: what each side does meanwhile, and how the cluster heals.

mod loopback;
pub(crate) mod minority;
mod split_and_heal;
mod voters;

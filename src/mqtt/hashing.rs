//! The fast hasher of in-memory tables. Its seed is random, except in the simulation, where a table must have the same
//! order in every run.

mod split_map;
mod split_table;

pub use foldhash::HashMapExt;
#[cfg(feature = "simulation")]
pub use foldhash::fast::FixedState as RandomState;
#[cfg(not(feature = "simulation"))]
pub use foldhash::fast::RandomState;
pub use split_map::SplitMap;
pub use split_table::{Cursor, SplitTable};

/// A map with this hasher.
pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;
/// A set with this hasher.
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;

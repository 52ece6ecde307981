//! The metrics of one node by name, and the macro with which a crate declares its own.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use prometheus_client::registry::{Metric, Registry};

/// Declares a struct of metrics: for each a field, its type, its name without `flockmq_`, and its help text.
///
/// The struct's `new` enters them in a node's [`Metrics`](crate::metrics::Metrics). A second call returns handles of the
/// same metrics.
#[macro_export]
macro_rules! metrics {
    ($(#[$doc:meta])* pub struct $name:ident { $($field:ident: $kind:ty = $metric:literal, $help:literal;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub struct $name {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl $name {
            /// Returns the handles, and registers the metrics that `metrics` lacks.
            pub fn new(metrics: &$crate::metrics::Metrics) -> Self {
                Self { $($field: metrics.register($metric, $help),)* }
            }
        }
    };
}

/// The registry, and a handle of each metric that can be asked for by name.
#[derive(Debug)]
pub(super) struct Catalog {
    pub(super) registry: Registry,
    /// The standard metrics of a process, which have no prefix.
    pub(super) process: Registry,
    handles: BTreeMap<&'static str, Box<dyn Any + Send>>,
    registered: BTreeSet<&'static str>,
}

impl Catalog {
    pub(super) fn new() -> Self {
        Self {
            registry: Registry::with_prefix("flockmq"),
            process: Registry::default(),
            handles: BTreeMap::new(),
            registered: BTreeSet::new(),
        }
    }

    /// Returns a handle of the metric, which is created if needed. It is encoded only once it is registered.
    pub(super) fn handle<M: Metric + Clone + Default>(&mut self, name: &'static str) -> M {
        let handle = self.handles.entry(name).or_insert_with(|| Box::new(M::default()));
        handle.downcast_ref::<M>().expect("two metrics of different types have one name").clone()
    }

    pub(super) fn register<M: Metric + Clone + Default>(&mut self, name: &'static str, help: &str) -> M {
        let handle: M = self.handle(name);
        if self.registered.insert(name) {
            let registry = if name.starts_with("process_") { &mut self.process } else { &mut self.registry };
            registry.register(name, help, handle.clone());
        }
        handle
    }
}

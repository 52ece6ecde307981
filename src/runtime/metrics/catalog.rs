//! The metrics of one node by name, and the macro with which a crate declares its own.

use std::any::Any;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use prometheus_client::metrics::MetricType;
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

/// A metric as the manual lists it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Description {
    /// The name with its prefix, and without the suffix of a counter.
    pub name: String,
    pub kind: MetricType,
    pub help: String,
}

/// The registry, and a handle of each metric that can be asked for by name.
#[derive(Debug)]
pub(super) struct Catalog {
    pub(super) registry: Registry,
    /// The standard metrics of a process, which have no prefix.
    pub(super) process: Registry,
    handles: BTreeMap<&'static str, Box<dyn Any + Send>>,
    registered: BTreeMap<&'static str, Description>,
}

impl Catalog {
    pub(super) fn new() -> Self {
        Self {
            registry: Registry::with_prefix("flockmq"),
            process: Registry::default(),
            handles: BTreeMap::new(),
            registered: BTreeMap::new(),
        }
    }

    /// Returns a handle of the metric, which is created if needed. It is encoded only once it is registered.
    pub(super) fn handle<M: Metric + Clone + Default>(&mut self, name: &'static str) -> M {
        let handle = self.handles.entry(name).or_insert_with(|| Box::new(M::default()));
        handle.downcast_ref::<M>().expect("two metrics of different types have one name").clone()
    }

    pub(super) fn register<M: Metric + Clone + Default>(&mut self, name: &'static str, help: &str) -> M {
        let handle: M = self.handle(name);
        self.register_handle(name, help, handle.clone());
        handle
    }

    /// Registers a metric that the caller has created, unless its name is registered already.
    pub(super) fn register_handle(&mut self, name: &'static str, help: &str, handle: impl Metric) {
        if let Entry::Vacant(entry) = self.registered.entry(name) {
            let is_standard = name.starts_with("process_");
            let prefix = if is_standard { "" } else { "flockmq_" };
            let kind = handle.metric_type();
            entry.insert(Description { name: format!("{prefix}{name}"), kind, help: help.to_owned() });
            if is_standard { &mut self.process } else { &mut self.registry }.register(name, help, handle);
        }
    }

    pub(super) fn descriptions(&self) -> Vec<Description> {
        self.registered.values().cloned().collect()
    }
}

//! The values that features keep for one link, found by their types, so that a link does not know the features.

use std::any::Any;
use std::sync::OnceLock;

/// A list that only grows, with one value for each type. Reading takes no lock.
#[derive(Default)]
pub(super) struct LinkStates(OnceLock<Box<(Box<dyn Any + Send + Sync>, LinkStates)>>);

impl LinkStates {
    pub(super) fn get<T: Any + Default + Send + Sync>(&self) -> &T {
        let (first, others) = &**self.0.get_or_init(|| Box::new((Box::new(T::default()), Self::default())));
        first.downcast_ref().unwrap_or_else(|| others.get())
    }
}

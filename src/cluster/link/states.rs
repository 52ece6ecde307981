//! The values that features keep for one link, found by their types, so that a link does not know the features.

use std::any::{Any, TypeId};
use std::sync::OnceLock;

/// The places in one block of the list. A search within a block follows no pointer.
const PLACES: usize = 12;

/// A list that only grows, with one value for each type. Reading takes no lock.
#[derive(Default)]
pub(super) struct LinkStates {
    places: [OnceLock<(TypeId, Box<dyn Any + Send + Sync>)>; PLACES],
    further: OnceLock<Box<LinkStates>>,
}

impl LinkStates {
    pub(super) fn get<T: Any + Default + Send + Sync>(&self) -> &T {
        for place in &self.places {
            let (id, value) = place.get_or_init(|| (TypeId::of::<T>(), Box::new(T::default())));
            if *id == TypeId::of::<T>()
                && let Some(value) = value.downcast_ref()
            {
                return value;
            }
        }
        self.further.get_or_init(Box::default).get()
    }
}

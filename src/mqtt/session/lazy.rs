//! State that takes one word while it has its default value.

use std::ops::{Deref, DerefMut};

/// A value of which most clients have the default.
pub trait Blank: Default + 'static {
    /// The default value that all of them share.
    fn blank() -> &'static Self;
}

/// A value that is allocated when it is first borrowed mutably.
#[derive(Debug, Default)]
pub struct Lazy<T>(Option<Box<T>>);

impl<T: Blank> Lazy<T> {
    /// Returns the value if it is allocated; for changes that have no effect on a blank one.
    #[inline]
    pub fn if_used(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Returns the value if it is allocated, or is about to change.
    pub fn if_needed(&mut self, is_changing: bool) -> Option<&mut T> {
        if is_changing { Some(&mut **self) } else { self.if_used() }
    }

    /// Frees the value if a blank one would do the same.
    pub fn free_if(&mut self, is_blank: impl FnOnce(&T) -> bool) {
        self.0.take_if(|value| is_blank(value));
    }
}

impl<T> From<T> for Lazy<T> {
    fn from(value: T) -> Self {
        Self(Some(Box::new(value)))
    }
}

impl<T: Blank> Deref for Lazy<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::blank(),
        }
    }
}

impl<T: Blank> DerefMut for Lazy<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(allocate)
    }
}

#[cold]
#[inline(never)]
fn allocate<T: Default>() -> Box<T> {
    Box::default()
}

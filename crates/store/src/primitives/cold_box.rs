//! An optional box for state that most requests do not have.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

/// An `Option<Box<T>>` that is usually `None`. Dropping it then takes one comparison, where the compiler's drop glue takes a call.
#[derive(Debug, PartialEq, Eq)]
pub struct ColdBox<T>(ManuallyDrop<Option<Box<T>>>);

impl<T> Default for ColdBox<T> {
    #[inline]
    fn default() -> Self {
        Self(ManuallyDrop::new(None))
    }
}

impl<T> From<Option<Box<T>>> for ColdBox<T> {
    #[inline]
    fn from(value: Option<Box<T>>) -> Self {
        Self(ManuallyDrop::new(value))
    }
}

impl<T> Deref for ColdBox<T> {
    type Target = Option<Box<T>>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for ColdBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<T> Drop for ColdBox<T> {
    #[inline(always)]
    fn drop(&mut self) {
        #[cold]
        #[inline(never)]
        fn free<T>(value: Box<T>) {
            drop(value);
        }
        if let Some(value) = self.0.take() {
            free(value);
        }
    }
}

//! A box that is allocated by its first mutable access. A broker can host a million logs, most of which never use some of
//! their state.

use std::ops::{Deref, DerefMut};

/// A type with an initial value that all unallocated [`LazyBox`]es share. Implement it with [`initial_value!`].
pub(crate) trait InitialValue: 'static {
    fn initial() -> Self;
    fn shared() -> &'static Self;
}

/// Implements [`InitialValue`] for a type, given an expression that creates the value.
macro_rules! initial_value {
    ($type:ty, $value:expr) => {
        impl $crate::lazy_box::InitialValue for $type {
            fn initial() -> Self {
                $value
            }

            fn shared() -> &'static Self {
                static SHARED: std::sync::LazyLock<$type> = std::sync::LazyLock::new(|| $value);
                &SHARED
            }
        }
    };
}
pub(crate) use initial_value;

/// Holds a `T` in eight bytes for as long as it has its initial value.
#[derive(Debug)]
pub(crate) struct LazyBox<T>(Option<Box<T>>);

impl<T> LazyBox<T> {
    /// Returns the value only if it is allocated.
    pub(crate) fn allocated(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Returns the value only if it is allocated. Use this for a change that has no effect on the initial value.
    pub(crate) fn allocated_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T> Default for LazyBox<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> From<T> for LazyBox<T> {
    fn from(value: T) -> Self {
        Self(Some(Box::new(value)))
    }
}

impl<T: InitialValue> Deref for LazyBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or_else(|| T::shared())
    }
}

impl<T: InitialValue> DerefMut for LazyBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(|| Box::new(T::initial()))
    }
}

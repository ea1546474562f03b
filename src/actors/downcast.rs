//! Recovers the concrete type of a value that passed through a trait object.

use std::any::Any;

/// Takes the value out of `option` if that is an `Option<T>`.
pub(crate) fn take<T: 'static>(option: &mut dyn Any) -> Option<T> {
    option.downcast_mut::<Option<T>>()?.take()
}

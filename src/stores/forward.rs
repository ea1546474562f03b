//! Forwarding for the methods that a store wrapper leaves unchanged.

/// Implements each listed method by calling the same method on a field. The signatures omit `&self`.
macro_rules! forward {
    (to $field:ident; $(fn $method:ident$(<$life:lifetime>)?($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $method$(<$life>)?(&$($life)? self, $($argument: $type),*) -> $result {
            self.$field.$method($($argument),*)
        })*
    };
}

pub(crate) use forward;

//! Declares the handles of the executor's structures.

/// Wraps a `Ref`, so fields are read directly and followed with `field!`. The documentation states the rest of the invariant.
macro_rules! handle {
    ($(#[$doc:meta])* $name:ident($target:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq)]
        pub struct $name($crate::node::Ref<$target>);

        #[allow(dead_code)]
        impl $name {
            /// `None` for a null pointer.
            ///
            /// # Safety
            /// Any other pointer must meet the type's invariant.
            #[inline]
            pub unsafe fn new(pointer: *mut $target) -> Option<Self> {
                // SAFETY: the invariant of this type includes that of `Ref`.
                unsafe { $crate::node::Ref::new(pointer) }.map(Self)
            }

            /// For a pointer that PostgreSQL never leaves null.
            ///
            /// # Safety
            /// The pointer must meet the type's invariant.
            #[inline]
            pub unsafe fn of(pointer: *mut $target) -> Self {
                // SAFETY: the invariant of this type includes that of `Ref`.
                Self(unsafe { $crate::node::Ref::of(pointer) })
            }

            #[inline]
            pub fn raw(self) -> *mut $target {
                self.0.raw()
            }
        }

        impl From<$crate::node::Ref<$target>> for $name {
            #[inline]
            fn from(handle: $crate::node::Ref<$target>) -> Self {
                Self(handle)
            }
        }

        impl std::ops::Deref for $name {
            type Target = $crate::node::Ref<$target>;

            #[inline]
            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }
    };
}
pub(crate) use handle;

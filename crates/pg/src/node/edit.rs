//! Creates and edits nodes through handles.
//!
//! Fields accept handles and scalars but no raw pointers, so every pointer in a tree stays null or valid. Whether the tree means
//! something to PostgreSQL (required children, matching types, indexes within the range table) is not checked.

use super::{NodeList, NodeRef, Ref, Relids, Tagged};
use crate::pg_sys::{self, List, Oid};
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

/// What [`set!`] and [`make!`] can store in a field of type `F`.
pub trait FieldValue<F> {
    fn into_field(self) -> F;
}

macro_rules! field_values {
    ($($value:ty => $field:ty: $convert:path;)*) => {$(
        impl FieldValue<$field> for $value {
            #[inline]
            fn into_field(self) -> $field {
                $convert(self)
            }
        }
    )*};
    ($($scalar:ty),*) => { field_values! { $($scalar => $scalar: std::convert::identity;)* } };
}

field_values!(bool, i8, u8, i16, i32, u32, i64, u64, usize, f64, Oid, pg_sys::NodeTag, pg_sys::QualCost);
field_values! {
    NodeRef => *mut pg_sys::Expr: NodeRef::raw;
    NodeRef => *mut pg_sys::Node: NodeRef::raw;
    NodeList => *mut List: NodeList::raw;
    Relids => *mut pg_sys::Bitmapset: Relids::raw;
}

/// The empty list, or no child.
pub struct Nil;

impl<T> FieldValue<*mut T> for Nil {
    fn into_field(self) -> *mut T {
        null_mut()
    }
}

impl<T> FieldValue<*mut T> for Ref<T> {
    fn into_field(self) -> *mut T {
        self.raw()
    }
}

impl<T, V: FieldValue<*mut T>> FieldValue<*mut T> for Option<V> {
    fn into_field(self) -> *mut T {
        self.map_or(null_mut(), V::into_field)
    }
}

impl<T: Into<NodeRef>> FieldValue<*mut List> for Vec<T> {
    fn into_field(self) -> *mut List {
        NodeList::of(self).raw()
    }
}

impl<T: Into<NodeRef>, const N: usize> FieldValue<*mut List> for [T; N] {
    fn into_field(self) -> *mut List {
        NodeList::of(self).raw()
    }
}

/// A table of callbacks.
impl<T> FieldValue<*const T> for &'static T {
    fn into_field(self) -> *const T {
        self
    }
}

/// The string is copied into the current memory context.
impl FieldValue<*mut c_char> for &CStr {
    fn into_field(self) -> *mut c_char {
        // SAFETY: a `CStr` is terminated.
        unsafe { pg_sys::pstrdup(self.as_ptr()) }
    }
}

/// `set!(query, targetList = entries, ...)` edits a node in place, field by field. Nodes of a cached plan have to be copied first.
#[macro_export]
macro_rules! set {
    ($node:expr, $($($field:ident).+ = $value:expr),+ $(,)?) => {{
        let node = $crate::node::Ref::raw($node);
        $(
            let value = $crate::node::FieldValue::into_field($value);
            #[allow(unused_unsafe)]
            // SAFETY: the node and any pointer that is stored come from handles, and no borrow of a node outlives a field access.
            unsafe { (*node)$(.$field)+ = value };
        )+
    }};
}

/// `make!(RangeTblRef, rtindex = 1)`: PostgreSQL's `makeNode`, followed by [`set!`].
#[macro_export]
macro_rules! make {
    ($type:ident, $($fields:tt)+) => {{
        let node = $crate::node::Ref::<pgrx::pg_sys::$type>::zeroed();
        $crate::node::set!(node, $($fields)+);
        node
    }};
}

/// `copy_with!(entry, resno = 1)`: a shallow copy, followed by [`set!`].
#[macro_export]
macro_rules! copy_with {
    ($node:expr, $($fields:tt)+) => {{
        let node = $crate::node::Ref::shallow_copy($node);
        $crate::node::set!(node, $($fields)+);
        node
    }};
}

pub use {copy_with, make, set};

impl<T: Tagged + Copy> Ref<T> {
    /// A node in the current memory context that has only its tag.
    pub fn zeroed() -> Self {
        // SAFETY: the memory has the size of a `T`, which starts with its tag. Zero is valid for all other fields.
        unsafe {
            let node = pg_sys::palloc0(size_of::<T>());
            node.cast::<pg_sys::NodeTag>().write(const { T::TAGS[0] });
            Self::of(node.cast())
        }
    }

    /// A copy that shares its children with the original. `T` must be the node's own type, not one that it starts with.
    pub fn shallow_copy(self) -> Self {
        assert!(self.node().tag() == T::TAGS[0] || T::TAGS == pg_sys::OpExpr::TAGS);
        // SAFETY: the tag proves that `T` is the whole node, and its children are those of a handle.
        unsafe { Self::alloc(*self) }
    }

    /// Overwrites the node with a shallow copy of another one, so that all references to it see the change.
    pub fn assign(self, other: Self) {
        const { assert!(T::TAGS.len() == 1) };
        // SAFETY: both nodes are exactly a `T`, and no borrow of a node outlives a field access.
        unsafe { *self.raw() = *other };
    }
}

impl NodeRef {
    /// Adds `delta` to the levels of references that go at least `min_level` levels up, in place.
    pub fn shift_levels(self, delta: i32, min_level: i32) {
        // SAFETY: walks a handle's tree, and changes only numbers.
        unsafe { pg_sys::IncrementVarSublevelsUp(self.raw(), delta, min_level) };
    }

    /// Redirects the references to a range table entry of the node's own level, in place.
    pub fn renumber(self, from: i32, to: i32) {
        // SAFETY: walks a handle's tree, and changes only numbers and sets of them.
        unsafe { pg_sys::ChangeVarNodes(self.raw(), from, to, 0) };
    }
}

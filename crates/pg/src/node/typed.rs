//! Typed handles for the structures of the parser and the planner, and macros that follow their pointers.

use super::{NodeRef, Tagged};
use crate::pg_sys::{self, Bitmapset, List, NodeTag};
use std::ops::Deref;
use std::ptr::NonNull;

/// Invariant: points to a well-formed `T`, whose memory context outlives the handle. Every pointer field of a well-formed structure is
/// null or meets the same invariant, which is why [`field!`], [`child!`], [`children!`], [`items!`] and [`relids!`] are safe.
#[repr(transparent)]
pub struct Ref<T>(NonNull<T>);

impl<T> Clone for Ref<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Ref<T> {}

/// Identity, not structural equality.
impl<T> PartialEq for Ref<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<T> Deref for Ref<T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the type's invariant. Fields are copied out at once, so no borrow spans a call that modifies the structure.
        unsafe { self.0.as_ref() }
    }
}

impl<T> Ref<T> {
    /// `None` for a null pointer.
    ///
    /// # Safety
    /// Any other pointer must meet the type's invariant.
    pub unsafe fn new(pointer: *mut T) -> Option<Self> {
        NonNull::new(pointer).map(Self)
    }

    /// For an argument or result that PostgreSQL never leaves null.
    ///
    /// # Safety
    /// The pointer must meet the type's invariant.
    pub unsafe fn of(pointer: *mut T) -> Self {
        Self(NonNull::new(pointer).unwrap_or_else(|| unreachable!("null pointer to {}", std::any::type_name::<T>())))
    }

    /// Moves a value into the current memory context.
    ///
    /// # Safety
    /// `value` must be well-formed. A node needs its tag.
    pub unsafe fn alloc(value: T) -> Self
    where
        T: Copy,
    {
        // SAFETY: palloc returns aligned memory of this size or raises an error.
        unsafe {
            let memory = pg_sys::palloc(size_of::<T>()).cast::<T>();
            memory.write(value);
            Self::of(memory)
        }
    }

    pub fn raw(self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T: Tagged> Ref<T> {
    pub fn node(self) -> NodeRef {
        NodeRef(self.0.cast())
    }

    /// A deep copy in the current memory context.
    pub fn copy(self) -> Self {
        Self(self.node().copy().0.cast())
    }
}

impl<T: Tagged> From<Ref<T>> for NodeRef {
    fn from(node: Ref<T>) -> Self {
        node.node()
    }
}

impl NodeRef {
    /// The node itself, if it is a `T`.
    pub fn cast<T: Tagged>(self) -> Option<Ref<T>> {
        T::TAGS.contains(&self.tag()).then(|| Ref(self.0.cast()))
    }

    /// The members of a list node; nothing for any other node.
    pub fn list_members(self) -> Vec<Self> {
        // SAFETY: the tag proves that the list holds pointers.
        if self.tag() == NodeTag::T_List { unsafe { Self::members(self.raw::<List>()) } } else { Vec::new() }
    }
}

/// An immutable set of range table indexes.
#[derive(Clone, Copy, Default)]
pub struct Relids(pub Option<Ref<Bitmapset>>);

impl Relids {
    pub fn raw(self) -> *mut Bitmapset {
        self.0.map_or(std::ptr::null_mut(), Ref::raw)
    }

    pub fn contains(self, index: i32) -> bool {
        // SAFETY: reads a handle's set; null is the empty set.
        index >= 0 && unsafe { pg_sys::bms_is_member(index, self.raw()) }
    }

    pub fn is_subset(self, other: Self) -> bool {
        // SAFETY: reads the sets of two handles.
        unsafe { pg_sys::bms_is_subset(self.raw(), other.raw()) }
    }

    pub fn single(index: i32) -> Self {
        // SAFETY: allocates a new set, or raises an error for a negative index.
        Self(unsafe { Ref::new(pg_sys::bms_make_singleton(index)) })
    }

    pub fn is_empty(self) -> bool {
        self.0.is_none() || self.iter().next().is_none()
    }

    /// The member of a set that has exactly one.
    pub fn only(self) -> Option<i32> {
        let mut member = 0;
        // SAFETY: reads a handle's set, and writes to a local.
        unsafe { pg_sys::bms_get_singleton_member(self.raw(), &mut member) }.then_some(member)
    }

    pub fn equals(self, other: Self) -> bool {
        // SAFETY: reads the sets of two handles.
        unsafe { pg_sys::bms_equal(self.raw(), other.raw()) }
    }

    pub fn overlaps(self, other: Self) -> bool {
        // SAFETY: reads the sets of two handles.
        unsafe { pg_sys::bms_overlap(self.raw(), other.raw()) }
    }

    pub fn union(self, other: Self) -> Self {
        // SAFETY: reads the sets of two handles, and allocates a new one.
        Self(unsafe { Ref::new(pg_sys::bms_union(self.raw(), other.raw())) })
    }

    pub fn iter(self) -> impl Iterator<Item = i32> {
        // SAFETY: reads a handle's set.
        let after =
            move |index: i32| Some(unsafe { pg_sys::bms_next_member(self.raw(), index) }).filter(|next| *next >= 0);
        std::iter::successors(after(-1), move |index| after(*index))
    }
}

/// `field!(query.jointree)`: the structure that a field points to, as an `Option<Ref<_>>`.
#[macro_export]
macro_rules! field {
    ($parent:ident $(.$field:ident)+) => {{
        let pointer = $crate::node::Ref::clone(&$parent)$(.$field)+;
        // SAFETY: a pointer field of a handle's structure meets the invariant of handles.
        #[allow(unused_unsafe)]
        unsafe { $crate::node::Ref::new(pointer) }
    }};
}

/// `child!(query.havingQual)`: the node that a field points to, as an `Option<NodeRef>`.
#[macro_export]
macro_rules! child {
    ($($path:tt)+) => { $crate::node::field!($($path)+).map($crate::node::Ref::node) };
}

/// `children!(call.args)`: the members of a list of nodes.
#[macro_export]
macro_rules! children {
    ($($path:tt)+) => { $crate::node::child!($($path)+).map_or_else(Vec::new, $crate::node::NodeRef::list_members) };
}

/// `items!(query.rtable, RangeTblEntry)`: an iterator over the members of a list that have this type.
#[macro_export]
macro_rules! items {
    ($parent:ident $(.$field:ident)+, $type:ident) => {
        $crate::node::children!($parent$(.$field)+)
            .into_iter()
            .filter_map($crate::node::NodeRef::cast::<pgrx::pg_sys::$type>)
    };
}

/// `relids!(rel.relids)`: a field as [`Relids`].
#[macro_export]
macro_rules! relids {
    ($($path:tt)+) => { $crate::node::Relids($crate::node::field!($($path)+)) };
}

/// `c_string!(entry.ctename)`: a string field as an `Option<&CStr>`, which lives as long as its node.
#[macro_export]
macro_rules! c_string {
    ($($path:tt)+) => {
        $crate::node::field!($($path)+).map(|first| {
            // SAFETY: the strings of a well-formed node are terminated.
            #[allow(unused_unsafe)]
            unsafe { std::ffi::CStr::from_ptr(first.raw()) }
        })
    };
}

pub use {c_string, child, children, field, items, relids};

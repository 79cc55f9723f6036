//! Constructors for query tree nodes.

use crate::pg::pg_sys::{self, Node, NodeTag, RangeTblRef};

/// A zeroed node.
///
/// # Safety
/// `tag` must be that of the type.
pub unsafe fn node<T>(tag: NodeTag) -> *mut T {
    // SAFETY: memory of the node's size; every node begins with its tag.
    unsafe {
        let node = pg_sys::palloc0(size_of::<T>()).cast::<T>();
        (*node.cast::<Node>()).type_ = tag;
        node
    }
}

/// A table in FROM.
///
/// # Safety
/// `table` must be its number.
pub unsafe fn reference(table: i32) -> *mut RangeTblRef {
    // SAFETY: the node is made zeroed, then its field is set.
    unsafe {
        let found = node::<RangeTblRef>(NodeTag::T_RangeTblRef);
        (*found).rtindex = table;
        found
    }
}

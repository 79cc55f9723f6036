//! Collects the columns that expressions reference.

use super::NodeList;
use crate::ffi::infallible;
use crate::pg_sys::{self, Index, List};

/// A flag for each column of a relation that the expressions use. A whole-row reference uses all.
///
/// # Safety
/// Each list must be a list of expressions; `relation` is the relation's range table index and `natts` its columns.
pub unsafe fn wanted_columns<const N: usize>(lists: [*mut List; N], relation: Index, natts: i32) -> Vec<bool> {
    let mut columns = vec![false; natts as usize];
    // SAFETY: the lists hold expressions, as `mark_columns` requires.
    unsafe { mark_columns(lists, relation, &mut columns) };
    columns
}

/// The same, but sets existing flags.
///
/// # Safety
/// As for [`wanted_columns`].
pub unsafe fn mark_columns<const N: usize>(lists: [*mut List; N], relation: Index, columns: &mut [bool]) {
    let (mut used, natts) = (std::ptr::null_mut(), columns.len() as i32);
    // SAFETY: each list holds well-formed expressions or target entries.
    for node in lists.into_iter().flat_map(|list| unsafe { NodeList::new(list) }.iter()) {
        // Most are plain columns or the row's TID, which need no walk.
        let node = node.cast::<pg_sys::TargetEntry>().map_or(node, |entry| entry.value());
        match node.as_var() {
            Some(var) if var.varno as Index != relation || var.varlevelsup > 0 || var.varattno < 0 => {}
            Some(var) if (1..=natts).contains(&var.varattno.into()) => columns[var.varattno as usize - 1] = true,
            // SAFETY: reads a handle's tree, and `used` is null or the set of an earlier call.
            _ => unsafe { pg_sys::pull_varattnos(node.raw(), relation, &mut used) },
        }
    }
    if !used.is_null() {
        // SAFETY: `used` is this function's own set, and the offset makes each member positive.
        unsafe {
            let is_used =
                |attribute| infallible::bms_is_member(attribute - pg_sys::FirstLowInvalidHeapAttributeNumber, used);
            let whole = is_used(0);
            columns.iter_mut().zip(1..).for_each(|(column, attribute)| *column |= whole || is_used(attribute));
            pg_sys::bms_free(used);
        }
    }
}

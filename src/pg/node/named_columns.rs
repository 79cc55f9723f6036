//! Collects the columns that expressions reference.

use crate::pg::compat;
use crate::pg::ffi::infallible;
use crate::pg::pg_sys::*;

/// Which columns of a relation the expressions name. A whole row names all.
///
/// # Safety
/// Each list must be a list of expressions; `relation` is the relation's range table index and `natts` its columns.
pub unsafe fn wanted_columns<const N: usize>(lists: [*mut List; N], relation: Index, natts: i32) -> Vec<bool> {
    let mut columns = vec![false; natts as usize];
    // SAFETY: the caller's promise.
    unsafe { mark_columns(lists, relation, &mut columns) };
    columns
}

/// The same into a flag for each column.
///
/// # Safety
/// As for [`wanted_columns`].
pub unsafe fn mark_columns<const N: usize>(lists: [*mut List; N], relation: Index, columns: &mut [bool]) {
    // SAFETY: the caller's promise.
    unsafe {
        let (mut used, natts) = (std::ptr::null_mut(), columns.len() as i32);
        for node in lists.into_iter().flat_map(|list| compat::pointers::<Node>(list)) {
            // Most are plain columns or the row's TID, which takes no walk.
            let is_entry = (*node).type_ == NodeTag::T_TargetEntry;
            let node = if is_entry { (*node.cast::<TargetEntry>()).expr.cast() } else { node };
            match ((*node).type_ == NodeTag::T_Var).then(|| &*node.cast::<Var>()) {
                Some(var) if var.varno as Index != relation || var.varlevelsup > 0 || var.varattno < 0 => {}
                Some(var) if (1..=natts).contains(&var.varattno.into()) => columns[var.varattno as usize - 1] = true,
                _ => pull_varattnos(node, relation, &mut used),
            }
        }
        if !used.is_null() {
            let named = |attribute| infallible::bms_is_member(attribute - FirstLowInvalidHeapAttributeNumber, used);
            let whole = named(0);
            columns.iter_mut().zip(1..).for_each(|(column, attribute)| *column |= whole || named(attribute));
            bms_free(used);
        }
    }
}

//! Probe columns in the output of a right semi join.
//!
//! SQL cannot reference the subquery of `a.k IN (SELECT b.k ...)`, but the planner may use `b.k` in place of `a.k` for a later join.
//! A right semi join emits only build rows, so it returns the equal build key for such a column.

use crate::execution::columnar_scan::lineage::column_of;
use crate::execution::expression::kind_of;
use crate::pg::compat::pointers;
use crate::pg::pg_sys::{self, EquivalenceMember, Node, RestrictInfo};
use orochi_kernels::batch::Kind;
use std::rc::Rc;

/// Pairs of a probe column and the build column that stands in for it.
pub type KeyColumns = Rc<[(usize, usize)]>;

/// The build key that one of the key clauses makes identical to a probe column. Equal values of other than integer-like types can differ.
///
/// # Safety
/// All arguments must belong to one join that is being planned.
pub unsafe fn identical_key(
    column: *mut Node,
    build_keys: &[*mut Node],
    clauses: &[*mut RestrictInfo],
) -> Option<*mut Node> {
    // SAFETY: only reads the planner's nodes. `parent_ec` is null unless the clause was derived from an equivalence class.
    unsafe {
        let data_type = pg_sys::exprType(column);
        column_of(column).filter(|_| matches!(kind_of(data_type), Some(Kind::Word(_))))?;
        clauses.iter().filter_map(|clause| (**clause).parent_ec.as_ref()).find_map(|class| {
            let members = pointers::<EquivalenceMember>(class.ec_members);
            let is_member =
                |node: *mut Node| members.iter().any(|member| pg_sys::equal((**member).em_expr.cast(), node.cast()));

            let is_identical =
                |key: &*mut Node| column_of(*key).is_some() && pg_sys::exprType(*key) == data_type && is_member(*key);
            build_keys.iter().copied().find(is_identical).filter(|_| is_member(column))
        })
    }
}

/// The join keys that are plain columns on both sides.
///
/// # Safety
/// The keys must be expressions of a finished plan.
pub unsafe fn key_columns(probe_keys: &[*mut Node], build_keys: &[*mut Node]) -> KeyColumns {
    probe_keys
        .iter()
        .zip(build_keys)
        // SAFETY: the plan outlives this call, and `column_of` checks the node type.
        .filter_map(|(probe, build)| unsafe { column_of(*probe).zip(column_of(*build)) })
        .collect()
}

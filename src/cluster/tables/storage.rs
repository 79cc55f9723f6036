//! Storage parameters and the access method of a distributed table are those of its shards.

use super::ddl_propagation::here;
use super::named;
use crate::cluster::definition::Distribution;
use crate::pg::compat::pointers;
use crate::pg::{OpenRel, error_fields, partition};
use pgrx::pg_sys::{self, AlterTableCmd, AlterTableStmt, AlterTableType, PlannedStmt};
use std::ffi::c_char;
use std::ptr::null_mut;

/// Whether a statement sets nothing else. Raises nothing.
///
/// # Safety
/// `statement` must be valid.
pub unsafe fn may_concern(statement: *const AlterTableStmt) -> bool {
    use AlterTableType::{AT_ResetRelOptions, AT_SetAccessMethod, AT_SetRelOptions};
    // SAFETY: the caller's promise; the list has commands.
    unsafe {
        let is_ours = |command: *mut AlterTableCmd| {
            [AT_SetRelOptions, AT_ResetRelOptions, AT_SetAccessMethod].contains(&(*command).subtype)
        };
        (*statement).objtype == pg_sys::ObjectType::OBJECT_TABLE && pointers((*statement).cmds).into_iter().all(is_ours)
    }
}

/// Executes it for each shard of this node; false if it is not for a distributed table, or for one whose shards have chunks.
///
/// # Safety
/// The arguments must be those of the hook, and the statement one that [`may_concern`] shards.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn pass_on(statement: *mut PlannedStmt, text: *const c_char) -> bool {
    // SAFETY: the caller's promise; what is changed is a copy, and names are terminated.
    error_fields::keep(|| unsafe {
        let alter = (*statement).utilityStmt.cast::<AlterTableStmt>();
        let table = named::relation((*alter).relation);
        if !(*(*alter).relation).inh || !matches!(Distribution::of(table), Some(Distribution::Hash { .. })) {
            return false;
        }
        let shards = partition::own(OpenRel::owned(table, pg_sys::AlterTableGetLockLevel((*alter).cmds) as u32).rel());
        if shards.iter().any(|shard| pg_sys::get_rel_relkind(*shard) as u8 != pg_sys::RELKIND_RELATION) {
            return false;
        }
        for shard in shards {
            let own = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
            let schema = pg_sys::get_namespace_name(pg_sys::get_rel_namespace(shard));
            (*(*own).utilityStmt.cast::<AlterTableStmt>()).relation =
                pg_sys::makeRangeVar(schema, pg_sys::get_rel_name(shard), -1);
            let context = pg_sys::ProcessUtilityContext::PROCESS_UTILITY_QUERY;
            here(|| {
                pg_sys::ProcessUtility(
                    own,
                    text,
                    false,
                    context,
                    null_mut(),
                    null_mut(),
                    pg_sys::None_Receiver,
                    null_mut(),
                )
            });
        }
        true
    })
}

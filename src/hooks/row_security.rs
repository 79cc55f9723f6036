//! The row security hooks, which give a chunk or shard the policies of its table. pg_dump reads each part by name.

use super::PREVIOUS;
use crate::partitioning::parts;
use crate::pg::Rel;
use crate::pg::node::Command;
use crate::pg::partition::policies;
use crate::pg::pg_sys::{CmdType, List, Relation, row_security_policy_hook_type};
use pgrx::pg_guard;

pub unsafe extern "C-unwind" fn permissive(command: CmdType::Type, relation: Relation) -> *mut List {
    // SAFETY: the arguments are the hook's.
    unsafe { collect(PREVIOUS.get().and_then(|p| p.permissive_policies), command, relation, true) }
}

pub unsafe extern "C-unwind" fn restrictive(command: CmdType::Type, relation: Relation) -> *mut List {
    // SAFETY: the arguments are the hook's.
    unsafe { collect(PREVIOUS.get().and_then(|p| p.restrictive_policies), command, relation, false) }
}

/// # Safety
/// `relation` must be open, and `next` the hook's predecessor.
unsafe fn collect(
    next: row_security_policy_hook_type,
    command: CmdType::Type,
    relation: Relation,
    are_permissive: bool,
) -> *mut List {
    // SAFETY: the predecessor gets the hook's arguments, and returns null or a list of policies. This frame owns nothing.
    unsafe {
        let found = next.map_or(std::ptr::null_mut(), |next| next(command, relation));
        if Rel::new(relation).is_partition() {
            add_policies_of_table(found, command, relation, are_permissive)
        } else {
            found
        }
    }
}

/// # Safety
/// `relation` must be open, and `found` null or a list of policies.
#[pg_guard]
unsafe extern "C-unwind" fn add_policies_of_table(
    found: *mut List,
    command: CmdType::Type,
    relation: Relation,
    are_permissive: bool,
) -> *mut List {
    // SAFETY: both are guaranteed by the caller.
    unsafe {
        let part = Rel::new(relation);
        let Some(table) = parts::table_of(part.oid()) else { return found };
        policies::append(found, table, part, Command::of(command), are_permissive)
    }
}

//! Privileges and row security of deparsed statements.
//!
//! The coordinator has checked the privileges of the client's statement. The deparsed one may name more, such as `ctid` or every column, so its tables are
//! marked after analysis and not checked again. Tables that policies and inlined functions add later have no mark, and are checked as usual. So are the
//! tables that a modifying statement only reads: their subqueries may be absent from the coordinator's plan.

use crate::pg::catalog::RelKind;
use crate::pg::compat::{self, pointers};
use crate::pg::node::{NodeRef, Ref, set};
use crate::pg::pg_sys::{self, AclMode, NodeTag, Oid, PlannedStmt, Query, RangeTblEntry};
use crate::pg::statement::{DEPARSED, supplied_columns};
use crate::pg::{LockMode, OpenRel};
use std::ffi::{CStr, c_int};

#[cfg(not(feature = "pg15"))]
use pg_sys::RTEPermissionInfo as Permissions;
#[cfg(feature = "pg15")]
use pg_sys::RangeTblEntry as Permissions;

// PRIVATE: [planner] Marks checked tables with `ACL_CONNECT` in `requiredPerms`, until their check is waived in the
// plan.
// Check: The readers of `requiredPerms` before `ExecCheckPermissions`.
/// Marks `requiredPerms`. Tables have no such privilege.
const ALREADY_CHECKED: AclMode = pg_sys::ACL_CONNECT as AclMode;

/// The roles whose row security policies apply: the owner of the view that names a table, or `InvalidOid` for the current user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CheckAs {
    /// For the table that the statement modifies.
    pub target: Oid,
    /// For all other tables.
    pub sources: Oid,
}

impl CheckAs {
    pub fn all(role: Oid) -> Self {
        Self { target: role, sources: role }
    }
}

/// # Safety
/// `query` must be analyzed, and not yet rewritten.
pub(super) unsafe fn mark(query: *mut Query, check_as: CheckAs) {
    // SAFETY: an analyzed query is a well-formed tree that the parser's caller owns.
    unsafe {
        (*query).stmt_location = DEPARSED;
        let is_read = (*query).commandType == pg_sys::CmdType::CMD_SELECT && !(*query).hasModifyingCTE;
        NodeRef::new(query).map(|query| mark_tables(query, check_as, is_read));
    }
}

// PRIVATE: [planner] Narrows `insertedCols` and `updatedCols`, which decide what a constraint violation shows.
// Check: `ExecBuildSlotValueDescription`, `ExecGetUpdatedCols`.
/// Lets constraint violations show only readable and [`supplied_columns`]. Without that list, no inserted column counts as supplied.
///
/// # Safety
/// `query` must be the result of analyzing `text`, and not yet rewritten.
pub(super) unsafe fn restrict_to_supplied(query: *mut Query, text: &CStr) {
    // SAFETY: the parser has locked the result relation, and has given it permission information that the query owns.
    unsafe {
        let Some(entry) = Ref::of(query).entry((*query).resultRelation) else { return };
        let supplied = supplied_columns::parse(OpenRel::table(entry.relid, LockMode::NoLock).rel(), text);
        #[cfg(feature = "pg15")]
        let permissions = &mut *entry.raw();
        #[cfg(not(feature = "pg15"))]
        let permissions = &mut *pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry.raw());
        permissions.insertedCols = supplied.iter().flatten().fold(std::ptr::null_mut(), |set, column| {
            pg_sys::bms_add_member(set, c_int::from(*column) - pg_sys::FirstLowInvalidHeapAttributeNumber)
        });
        if supplied.is_some() {
            permissions.updatedCols = pg_sys::bms_intersect(permissions.updatedCols, permissions.insertedCols);
        }
    }
}

fn mark_tables(node: NodeRef, check_as: CheckAs, is_read: bool) -> bool {
    if node.tag() == NodeTag::T_Query {
        // SAFETY: the tag proves the layout; a nonzero `perminfoindex` is a position in the same query's list.
        unsafe {
            let query = &*node.raw::<Query>();
            for (number, entry) in (1..).zip(pointers::<RangeTblEntry>(query.rtable)) {
                let is_view = (*entry).relkind as u8 == pg_sys::RELKIND_VIEW;
                #[cfg(feature = "pg15")]
                let permissions = entry.as_mut();
                #[cfg(not(feature = "pg15"))]
                let permissions = ((*entry).perminfoindex.checked_sub(1))
                    .map(|index| &mut *pg_sys::list_nth(query.rteperminfos, index as c_int).cast::<Permissions>());
                if let Some(permissions) = permissions.filter(|it| it.requiredPerms != 0 && !is_view) {
                    let is_target = number == query.resultRelation
                        || query.onConflict.as_ref().is_some_and(|it| it.exclRelIndex == number);
                    if is_target || is_read {
                        permissions.requiredPerms |= ALREADY_CHECKED;
                    }
                    permissions.checkAsUser = if is_target { check_as.target } else { check_as.sources };
                }
            }
        }
    }
    if let Some(call) = node.cast::<pg_sys::FuncExpr>() {
        // SAFETY: the node belongs to the new query, and any negative location means unknown.
        unsafe { (*call.raw()).location = DEPARSED };
    }
    node.any_child(&mut |child| mark_tables(child, check_as, is_read))
}

/// Replaces a table of a rewritten query with a locked leaf partition that has the same columns. Privileges are still checked on the
/// table, which becomes the last entry, and [`waive_checked_privileges`] lifts the check of the partition.
pub fn replace_with_partition(query: Ref<Query>, entry: Ref<RangeTblEntry>, partition: Oid) {
    compat::keep_privilege_check(query, entry, query);
    #[cfg(feature = "pg15")]
    let permissions = entry;
    // SAFETY: the lookup returns a node of the query, or raises an error if the entry has none.
    #[cfg(not(feature = "pg15"))]
    let permissions = unsafe { Ref::of(pg_sys::getRTEPermissionInfo(query.rteperminfos, entry.raw())) };
    set!(permissions, relid = partition, inh = false, requiredPerms = permissions.requiredPerms | ALREADY_CHECKED);
    set!(entry, relid = partition, relkind = RelKind::TABLE.raw(), inh = false);
}

/// Lets the marked tables pass the executor's check. Doing so before planning would expose their statistics to user functions.
///
/// # Safety
/// `plan` must be valid.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn waive_checked_privileges(plan: *mut PlannedStmt) {
    // SAFETY: the list holds the plan's permission entries. The change is idempotent, so the plan may be a cached one.
    unsafe {
        #[cfg(feature = "pg15")]
        let entries = (*plan).rtable;
        #[cfg(not(feature = "pg15"))]
        let entries = (*plan).permInfos;
        for permissions in pointers::<Permissions>(entries) {
            if (*permissions).requiredPerms & ALREADY_CHECKED != 0 {
                (*permissions).requiredPerms &= !ALREADY_CHECKED;
                (*permissions).checkAsUser = pg_sys::BOOTSTRAP_SUPERUSERID.into();
            }
        }
    }
}

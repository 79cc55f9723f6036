//! The parts of data-modifying queries: targets, defaults, ON CONFLICT and row security.

use super::{Command, NodeList, NodeRef, Ref, field, items};
use crate::error::OrochiError;
use crate::pg_sys::{self, Oid, OnConflictAction, OnConflictExpr, Param, Query, RangeTblEntry};
use crate::{LockMode, Rel};
use std::ptr::null_mut;

impl Ref<Query> {
    /// The clause ON CONFLICT DO UPDATE. Raises an error for an unknown action, which callers would take for DO NOTHING.
    pub fn conflict_update(self) -> Option<Ref<OnConflictExpr>> {
        let conflict = field!(self.onConflict)?;
        match conflict.action {
            OnConflictAction::ONCONFLICT_UPDATE => Some(conflict),
            OnConflictAction::ONCONFLICT_NONE | OnConflictAction::ONCONFLICT_NOTHING => None,
            action => OrochiError::Internal(format!("unrecognized ON CONFLICT action {action}")).raise(),
        }
    }

    /// Whether this is the command of the statement, of one of its MERGE actions or of ON CONFLICT.
    pub fn performs(self, command: Command) -> bool {
        self.command() == command
            || items!(self.mergeActionList, MergeAction).any(|action| action.command() == command)
            || command == Command::Update && self.conflict_update().is_some()
    }

    /// The conditions that the target's row security policies put on existing rows.
    pub fn target_policy_quals(self) -> NodeList {
        let Some(target) = self.entry(self.resultRelation) else { return NodeList::EMPTY };
        let (mut quals, mut checks) = (null_mut(), null_mut());
        // SAFETY: the entry is the query's own, with this index. The function changes neither, and returns new lists.
        unsafe {
            pg_sys::get_row_security_policies(
                self.raw(),
                target.raw(),
                self.resultRelation,
                &mut quals,
                &mut checks,
                &mut false,
                &mut false,
            );
            NodeList::new(quals)
        }
    }
}

impl Ref<Param> {
    /// Whether it stands for a column of the subquery in `SET (a, b) = (SELECT ...)`.
    pub fn is_multi_assignment(self) -> bool {
        self.paramkind == pg_sys::ParamKind::PARAM_MULTIEXPR
    }
}

/// A range table entry for a table that is locked for writing.
pub fn target_entry(table: Rel) -> Ref<RangeTblEntry> {
    // SAFETY: the table is open, and the new parse state has just this entry.
    unsafe {
        let (state, lock) = (pg_sys::make_parsestate(null_mut()), LockMode::RowExclusive.raw());
        Ref::of((*pg_sys::addRangeTableEntryForRelation(state, table.raw(), lock, null_mut(), false, false)).p_rte)
    }
}

/// The expression that an INSERT uses for an omitted column.
pub fn column_default(table: Rel, column: i16) -> Option<NodeRef> {
    assert!((1..=table.descriptor().len()).contains(&(column as usize)), "table has no column {column}");
    // SAFETY: the table is open and has this column. The result is null or a new expression.
    unsafe { NodeRef::new(pg_sys::build_column_default(table.raw(), column.into())) }
}

/// Whether a table's row security applies to the current user.
pub fn has_row_security(table: Oid) -> bool {
    has_row_security_for(table, Oid::INVALID)
}

/// The same for any role.
pub fn has_row_security_for(table: Oid, role: Oid) -> bool {
    const RLS_ENABLED: i32 = 2;
    // SAFETY: a system cache lookup, which accepts any OID.
    unsafe { pg_sys::check_enable_rls(table, role, true) == RLS_ENABLED }
}

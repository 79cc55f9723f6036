//! Statement triggers fire once, on the coordinator, and are disabled in fragments.

use super::fragment;
use super::participant::{cascade, scope, statement_triggers};
use super::transition::{self, Tables};
use crate::pg::Rel;
use crate::pg::compat::pointers;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, CmdType, EState, MergeAction, ModifyTableState, NodeTag, OnConflictAction, Query, QueryDesc, ResultRelInfo,
};
use std::ffi::{CStr, CString};

/// Whether a statement, or a part of a MERGE, does something.
///
/// # Safety
/// `statement` must be analysed.
pub unsafe fn does(statement: *const Query, what: CmdType::Type) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let actions = pointers::<MergeAction>((*statement).mergeActionList);
        (*statement).commandType == what || actions.iter().any(|action| (**action).commandType == what)
    }
}

/// The triggers of a table for what a statement does.
pub struct Triggers {
    estate: *mut EState,
    table: *mut ResultRelInfo,
    inserts: bool,
    updates: bool,
    deletes: bool,
    /// Where the rows go that they are shown.
    pub tables: Option<Tables>,
}

impl Triggers {
    /// Those of a statement that runs; `relation` is the number of the table that it writes to.
    ///
    /// # Safety
    /// `estate` must be that of the running plan, `statement` what it does.
    pub unsafe fn of(estate: *mut EState, relation: u32, statement: *const Query) -> Self {
        // SAFETY: the caller's promise; the node is zeroed, then filled.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            let table = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast::<ResultRelInfo>();
            pg_sys::ExecInitResultRelation(estate, table, relation);
            let conflict = (*statement).onConflict.as_ref().map(|conflict| conflict.action);
            let does = |what| {
                does(statement, what)
                    || what == CmdType::CMD_UPDATE && conflict == Some(OnConflictAction::ONCONFLICT_UPDATE)
            };
            let tables = Tables::of(estate, Rel::new((*table).ri_RelationDesc), does);
            pg_sys::MemoryContextSwitchTo(old);
            Self {
                estate,
                table,
                inserts: does(CmdType::CMD_INSERT),
                updates: does(CmdType::CMD_UPDATE),
                deletes: does(CmdType::CMD_DELETE),
                tables,
            }
        }
    }

    /// Those of COPY, or of another node's foreign key action. Of the UPDATE OF triggers, only the named ones fire.
    ///
    /// # Safety
    /// `estate` must be a new one, and the table stay open until the end.
    pub unsafe fn without_plan(
        estate: *mut EState,
        table: Rel,
        command: CmdType::Type,
        column_triggers: &[CString],
    ) -> Self {
        // SAFETY: the caller's promise; the node is zeroed, then filled.
        unsafe {
            let info = result_relation(table);
            for (_, trigger) in per_statement(info) {
                if column_triggers.iter().any(|name| **name == *CStr::from_ptr(trigger.tgname)) {
                    trigger.tgnattr = 0;
                }
            }
            let [inserts, updates, deletes] =
                [CmdType::CMD_INSERT, CmdType::CMD_UPDATE, CmdType::CMD_DELETE].map(|what| what == command);
            Self {
                estate,
                table: info,
                inserts,
                updates,
                deletes,
                tables: Tables::of(estate, table, |what| what == command),
            }
        }
    }

    /// Runs those that come before anything is written.
    pub fn before(&self) {
        // SAFETY: as `of` was promised.
        unsafe {
            if self.inserts {
                pg_sys::ExecBSInsertTriggers(self.estate, self.table);
            }
            if self.updates {
                pg_sys::ExecBSUpdateTriggers(self.estate, self.table);
            }
            if self.deletes {
                pg_sys::ExecBSDeleteTriggers(self.estate, self.table);
            }
        }
    }

    /// Has those run that come after it, when the statement ends.
    pub fn after(&self) {
        let none = [std::ptr::null_mut(); 3];
        let [inserts, updates, deletes] =
            self.tables.map_or(none, |tables| [tables.inserts, tables.updates, tables.deletes]);
        // SAFETY: as `of` was promised.
        unsafe {
            if self.deletes {
                pg_sys::ExecASDeleteTriggers(self.estate, self.table, deletes);
            }
            if self.updates {
                pg_sys::ExecASUpdateTriggers(self.estate, self.table, updates);
            }
            if self.inserts {
                pg_sys::ExecASInsertTriggers(self.estate, self.table, inserts);
            }
        }
    }
}

/// Disables the statement triggers of a fragment, and returns its target if that has any triggers.
///
/// # Safety
/// `query` must have started.
pub unsafe fn disable_in_fragment(query: *mut QueryDesc, is_in_remote_scope: bool) -> Option<*mut ResultRelInfo> {
    // SAFETY: the tag proves the type of the plan state. A result relation has its own copy of the trigger descriptor.
    unsafe {
        let plan = (*query).planstate.cast::<ModifyTableState>();
        if plan.is_null() || (*plan).ps.type_ != NodeTag::T_ModifyTableState {
            return None;
        }
        let table = (*plan).rootResultRelInfo;
        let triggers = (*table).ri_TrigDesc.as_mut()?;
        let is_deferred = (*(*query).estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 != 0;
        if !fragment::is_part(Ref::of(pg_sys::exec_rt_fetch((*table).ri_RangeTableIndex, (*query).estate))) {
            // Only foreign key actions leave their triggers to an enclosing statement.
            if is_deferred {
                cascade::note_action((*(*table).ri_RelationDesc).rd_id, (*query).operation, triggers);
                statement_triggers::forward_action(query, table);
            }
            return None;
        }
        // In this backend's own scope, the fragment fills the transition tables of the user's statement.
        let target = Rel::new((*table).ri_RelationDesc);
        let captures = transition::has_any(target) && (is_in_remote_scope || !is_deferred);
        disable(table, captures);
        if captures && is_deferred {
            scope::note_capture(target.oid());
        } else if captures {
            transition::keep(table);
        }
        Some(table)
    }
}

/// A result relation outside any range table, with its own copy of the triggers.
pub fn result_relation(table: Rel) -> *mut ResultRelInfo {
    // SAFETY: the table is open, and the structure is allocated in the current memory context.
    unsafe {
        let relation = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast();
        pg_sys::InitResultRelInfo(relation, table.raw(), 0, std::ptr::null_mut(), 0);
        relation
    }
}

/// The statement triggers of a result relation, with their positions.
///
/// # Safety
/// `relation` must be initialized, and outlive the result.
pub unsafe fn per_statement<'a>(
    relation: *mut ResultRelInfo,
) -> impl Iterator<Item = (usize, &'a mut pg_sys::Trigger)> {
    // SAFETY: the descriptor is the relation's own copy, and has `numtriggers` triggers.
    let all = unsafe {
        (*relation)
            .ri_TrigDesc
            .as_ref()
            .map(|all| std::slice::from_raw_parts_mut(all.triggers, all.numtriggers as usize))
    };
    all.into_iter().flatten().enumerate().filter(|(_, trigger)| trigger.tgtype & pg_sys::TRIGGER_TYPE_ROW as i16 == 0)
}

/// Disables statement triggers. If `captures`, those with transition tables are queued unconditionally, for [`replace_functions`].
///
/// # Safety
/// `relation` must be initialized, and have triggers.
pub unsafe fn disable(relation: *mut ResultRelInfo, captures: bool) {
    // SAFETY: edits the relation's own copy of the descriptor.
    unsafe {
        for (_, trigger) in per_statement(relation) {
            let has_tables = !trigger.tgoldtable.is_null() || !trigger.tgnewtable.is_null();
            trigger.tgenabled = if has_tables { pg_sys::TRIGGER_FIRES_ALWAYS } else { pg_sys::TRIGGER_DISABLED } as _;
            trigger.tgqual = std::ptr::null_mut();
        }
        let all = &mut *(*relation).ri_TrigDesc;
        [all.trig_insert_before_statement, all.trig_update_before_statement, all.trig_delete_before_statement] =
            [false; 3];
        all.trig_insert_after_statement &= captures;
        all.trig_update_after_statement &= captures;
        all.trig_delete_after_statement &= captures;
    }
}

/// Makes all statement triggers that fire through `relation` call another function.
///
/// # Safety
/// `relation` must be initialized.
pub unsafe fn replace_functions(relation: *mut ResultRelInfo, function: pg_sys::PGFunction) {
    // SAFETY: the relation has an entry for each trigger, and PostgreSQL looks up only those without an OID.
    unsafe {
        for (position, trigger) in per_statement(relation) {
            *(*relation).ri_TrigFunctions.add(position) = pg_sys::FmgrInfo {
                fn_addr: function,
                fn_oid: trigger.tgfoid,
                fn_stats: pg_sys::TrackFunctionsLevel::TRACK_FUNC_ALL as u8,
                fn_mcxt: pg_sys::CurrentMemoryContext,
                ..Default::default()
            };
        }
    }
}

/// Provides an executor state for triggers that belong to no plan.
pub fn with_executor_state(body: impl FnOnce(*mut EState)) {
    // SAFETY: the state is new, and freed as PostgreSQL frees the one that it creates for triggers.
    unsafe {
        let estate = pg_sys::CreateExecutorState();
        body(estate);
        pg_sys::ExecCloseResultRelations(estate);
        pg_sys::ExecResetTupleTable((*estate).es_tupleTable, false);
        pg_sys::FreeExecutorState(estate);
    }
}

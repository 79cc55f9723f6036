//! Statement triggers fire once, on the coordinator, and are disabled in fragments.

use super::fragment;
use super::participant::cascade;
use super::transition::{self, Tables};
use crate::pg::Rel;
use crate::pg::compat::pointers;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, CmdType, EState, MergeAction, ModifyTableState, NodeTag, OnConflictAction, Query, QueryDesc, ResultRelInfo,
};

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

    /// Those of a COPY that fills a table.
    ///
    /// # Safety
    /// `estate` must be a new one, and the table stay open until the end.
    pub unsafe fn of_copy(estate: *mut EState, table: Rel) -> Self {
        // SAFETY: the caller's promise; the node is zeroed, then filled.
        unsafe {
            let info = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast::<ResultRelInfo>();
            pg_sys::InitResultRelInfo(info, table.raw(), 0, std::ptr::null_mut(), 0);
            let tables = Tables::of(estate, table, |what| what == CmdType::CMD_INSERT);
            Self { estate, table: info, inserts: true, updates: false, deletes: false, tables }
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
pub unsafe fn disable_in_fragment(query: *mut QueryDesc) -> Option<*mut ResultRelInfo> {
    // SAFETY: the tag proves the type of the plan state. A result relation has its own copy of the trigger descriptor.
    unsafe {
        let plan = (*query).planstate.cast::<ModifyTableState>();
        if plan.is_null() || (*plan).ps.type_ != NodeTag::T_ModifyTableState {
            return None;
        }
        let table = (*plan).rootResultRelInfo;
        let triggers = (*table).ri_TrigDesc.as_mut()?;
        if !fragment::is_part(Ref::of(pg_sys::exec_rt_fetch((*table).ri_RangeTableIndex, (*query).estate))) {
            // Only foreign key actions leave their triggers to an enclosing statement.
            if (*(*query).estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 != 0 {
                cascade::note_action((*(*table).ri_RelationDesc).rd_id, (*query).operation, triggers);
            }
            return None;
        }
        triggers.trig_insert_before_statement = false;
        triggers.trig_update_before_statement = false;
        triggers.trig_delete_before_statement = false;
        if transition::has_any(Rel::new((*table).ri_RelationDesc)) {
            transition::keep(table);
        } else {
            triggers.trig_insert_after_statement = false;
            triggers.trig_update_after_statement = false;
            triggers.trig_delete_after_statement = false;
        }
        Some(table)
    }
}

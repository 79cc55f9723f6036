//! The table that an executor writes to (`ResultRelInfo`). It has its own copy of the triggers, so editing them affects no other statement.

use super::triggers::Trigger;
use crate::executor::handle::handle;
use crate::executor::{ExecNode, Executor, Slot};
use crate::memory::Context;
use crate::node::{Command, Nil, Ref, Relids, c_string, field, set};
use crate::pg_sys::{self, ModifyTableState, Oid, ResultRelInfo, TriggerDesc};
use crate::{LockMode, Rel, compat};
use std::ffi::{CStr, CString, c_char, c_void};
use std::ptr::null_mut;

/// Where the rows of each command go. `None` if no trigger has such a transition table.
pub type Captures = [Option<Ref<pg_sys::TransitionCaptureState>>; 3];

handle! {
    /// Invariant: an initialized result relation, whose memory and open table outlive the handle.
    ResultRelation(ResultRelInfo)
}

impl ResultRelation {
    /// Outside any range table, in the current memory context.
    pub fn standalone(table: Rel) -> Self {
        let relation = Context::current().alloc(ResultRelInfo::default());
        // SAFETY: the table is open, and the call initializes the new structure.
        unsafe {
            pg_sys::InitResultRelInfo(relation, table.raw(), 0, null_mut(), 0);
            Self::of(relation)
        }
    }

    /// For an entry of the executor's range table. The executor closes it.
    pub fn open(executor: Executor, index: u32) -> Self {
        assert!((1..=executor.es_range_table_size).contains(&index), "range table has no entry {index}");
        let relation = executor.context().alloc(ResultRelInfo::default());
        // SAFETY: the index is within the range table, and the structure lives as long as the executor that lists it.
        executor.context().run(|| unsafe {
            pg_sys::ExecInitResultRelation(executor.raw(), relation, index);
            Self::of(relation)
        })
    }

    /// The table that the statement of a ModifyTable node names. `None` for other nodes.
    pub fn root_of(node: ExecNode) -> Option<Self> {
        node.downcast::<ModifyTableState>().and_then(|modify| field!(modify.rootResultRelInfo)).map(Self)
    }

    /// The first table that a ModifyTable node modifies. `None` for other nodes.
    pub fn first_of(node: ExecNode) -> Option<Self> {
        node.downcast::<ModifyTableState>().and_then(|modify| field!(modify.resultRelInfo)).map(Self)
    }

    /// All tables that a ModifyTable node modifies. None for other nodes.
    pub fn all_of(node: ExecNode) -> Vec<Self> {
        let Some(modify) = node.downcast::<ModifyTableState>() else { return Vec::new() };
        // SAFETY: the array has `mt_nrels` initialized relations.
        (0..modify.mt_nrels as usize).map(|position| unsafe { Self::of(modify.resultRelInfo.add(position)) }).collect()
    }

    // PRIVATE: [executor] Adds a table to an executor's `es_trig_target_relations`.
    // Check: `ExecGetTriggerResultRel`.
    /// Opens a locked table for the AFTER triggers that fire with `executor`. Returns all of its entries in that list.
    pub fn trigger_targets(executor: Executor, table: Oid) -> Vec<Self> {
        // SAFETY: the list holds result relations in the executor's memory, whose tables are closed with the executor.
        executor.context().run(|| unsafe {
            let added = Self::standalone(Rel::new(pg_sys::table_open(table, LockMode::NoLock.raw())));
            let all = pg_sys::lappend(executor.es_trig_target_relations, added.raw().cast());
            (*executor.raw()).es_trig_target_relations = all;
            let all = compat::pointers(all).into_iter().map(|relation| Self::of(relation));
            all.filter(|relation| relation.table().oid() == table).collect()
        })
    }

    #[inline]
    pub fn table(&self) -> Rel<'_> {
        // SAFETY: the table of a handle is open.
        unsafe { Rel::new(self.ri_RelationDesc) }
    }

    /// `None` if the table has no triggers.
    pub fn trigger_descriptor(self) -> Option<Ref<TriggerDesc>> {
        field!(self.ri_TrigDesc)
    }

    fn triggers(self) -> impl Iterator<Item = Ref<pg_sys::Trigger>> {
        self.trigger_descriptor().into_iter().flat_map(|all| {
            // SAFETY: the array has `numtriggers` elements, and belongs to this relation rather than to the relation cache.
            (0..all.numtriggers as usize).map(move |position| unsafe { Ref::of(all.triggers.add(position)) })
        })
    }

    fn statement_triggers(self) -> impl Iterator<Item = Ref<pg_sys::Trigger>> {
        self.triggers().filter(|trigger| !Trigger(**trigger).is_per_row())
    }

    pub fn has_statement_triggers(self) -> bool {
        self.statement_triggers().next().is_some()
    }

    /// The names of the UPDATE OF statement triggers whose columns the executor's statement assigns.
    pub fn matching_column_triggers(self, executor: Executor) -> Vec<CString> {
        assert!(self.ri_RangeTableIndex <= executor.es_range_table_size);
        // SAFETY: the relation's index is within the range table, and a trigger has `tgnattr` column numbers.
        let is_assigned = |trigger: Ref<pg_sys::Trigger>, index| unsafe {
            Relids(Ref::new(pg_sys::ExecGetAllUpdatedCols(self.raw(), executor.raw())))
                .contains(i32::from(*trigger.tgattr.add(index)) - pg_sys::FirstLowInvalidHeapAttributeNumber)
        };
        self.statement_triggers()
            .filter(|trigger| (0..trigger.tgnattr as usize).any(|index| is_assigned(*trigger, index)))
            .filter_map(|trigger| c_string!(trigger.tgname).map(CStr::to_owned))
            .collect()
    }

    // PRIVATE: [executor] Clears the column lists of a statement's triggers.
    // Check: `InitResultRelInfo` copies them; `TriggerEnabled`.
    /// Makes these UPDATE OF statement triggers fire for any column.
    pub fn ignore_column_lists(self, names: &[CString]) {
        self.statement_triggers()
            .filter(|&trigger| names.iter().any(|name| Some(&**name) == c_string!(trigger.tgname)))
            .for_each(|trigger| set!(trigger, tgnattr = 0i16));
    }

    // PRIVATE: [executor] Disables a statement's statement triggers, or makes them fire unconditionally.
    // Check: `InitResultRelInfo` copies them; `AfterTriggerSaveEvent`.
    /// With `queues_transition_tables`, the AFTER triggers that have transition tables are queued unconditionally instead.
    pub fn disable_statement_triggers(self, queues_transition_tables: bool) {
        let Some(all) = self.trigger_descriptor() else { return };
        for trigger in self.statement_triggers() {
            let has_tables = !trigger.tgoldtable.is_null() || !trigger.tgnewtable.is_null();
            let state = if has_tables { pg_sys::TRIGGER_FIRES_ALWAYS } else { pg_sys::TRIGGER_DISABLED };
            set!(trigger, tgenabled = state as c_char, tgqual = Nil);
        }
        set!(
            all,
            trig_insert_before_statement = false,
            trig_update_before_statement = false,
            trig_delete_before_statement = false
        );
        if !queues_transition_tables {
            set!(
                all,
                trig_insert_after_statement = false,
                trig_update_after_statement = false,
                trig_delete_after_statement = false
            );
        }
    }

    // PRIVATE: [executor] Fills `ri_TrigFunctions` with another function for each statement trigger.
    // Check: `ExecCallTriggerFunc` looks up only entries without an OID.
    /// Makes all statement triggers call another function. Its call data refers to the current memory context.
    pub fn redirect_statement_triggers(
        self,
        function: unsafe extern "C-unwind" fn(pg_sys::FunctionCallInfo) -> pg_sys::Datum,
    ) {
        for (position, trigger) in self.triggers().enumerate().filter(|(_, trigger)| !Trigger(**trigger).is_per_row()) {
            let info = pg_sys::FmgrInfo {
                fn_addr: Some(function),
                fn_oid: trigger.tgfoid,
                fn_stats: pg_sys::TrackFunctionsLevel::TRACK_FUNC_ALL as u8,
                fn_mcxt: Context::current().raw(),
                ..Default::default()
            };
            // SAFETY: the array has an entry for each trigger, and PostgreSQL looks up only those without an OID.
            unsafe { self.ri_TrigFunctions.add(position).write(info) };
        }
    }

    pub fn fire_before_statement(self, executor: Executor, command: Command) {
        // SAFETY: both handles are live. PostgreSQL raises an error outside a query level of the trigger queue.
        unsafe {
            match command {
                Command::Insert => pg_sys::ExecBSInsertTriggers(executor.raw(), self.raw()),
                Command::Update => pg_sys::ExecBSUpdateTriggers(executor.raw(), self.raw()),
                Command::Delete => pg_sys::ExecBSDeleteTriggers(executor.raw(), self.raw()),
                _ => {}
            }
        }
    }

    /// `captures` are those of INSERT, UPDATE and DELETE.
    pub fn queue_after_statement(self, executor: Executor, command: Command, captures: Captures) {
        let [inserts, updates, deletes] = captures.map(|capture| capture.map_or(null_mut(), Ref::raw));
        // SAFETY: the handles are live, and each capture state is null or that of its command. PostgreSQL raises an error
        // outside a query level of the trigger queue.
        unsafe {
            match command {
                Command::Insert => pg_sys::ExecASInsertTriggers(executor.raw(), self.raw(), inserts),
                Command::Update => pg_sys::ExecASUpdateTriggers(executor.raw(), self.raw(), updates),
                Command::Delete => pg_sys::ExecASDeleteTriggers(executor.raw(), self.raw(), deletes),
                _ => {}
            }
        }
    }

    // PRIVATE: [executor] Adds a trigger to a statement, with a compiled WHEN condition that calls Orochi.
    // Check: The arrays of `InitResultRelInfo`; `TriggerEnabled`.
    /// Reports each changed row at once, before any AFTER trigger fires. For that it adds an AFTER ROW trigger whose WHEN
    /// condition calls the observer and is false, so that nothing is queued.
    ///
    /// # Safety
    /// The relation must belong to `executor`, and must change rows only while `observer` exists.
    pub unsafe fn observe_rows<T: RowObserver>(self, executor: Executor, observer: &T) {
        use pg_sys::{TRIGGER_TYPE_DELETE, TRIGGER_TYPE_INSERT, TRIGGER_TYPE_ROW, TRIGGER_TYPE_UPDATE};
        let (name, memory) = (c"orochi_capture".as_ptr().cast_mut(), executor.context());
        let trigger = pg_sys::Trigger {
            tgname: name,
            tgqual: name,
            tgtype: (TRIGGER_TYPE_ROW | TRIGGER_TYPE_INSERT | TRIGGER_TYPE_UPDATE | TRIGGER_TYPE_DELETE) as i16,
            tgenabled: pg_sys::TRIGGER_FIRES_ALWAYS as _,
            ..Default::default()
        };
        let condition = pg_sys::ExprState {
            flags: pg_sys::EEO_FLAG_IS_QUAL as u8,
            evalfunc: Some(report_row::<T>),
            evalfunc_private: std::ptr::from_ref(observer).cast_mut().cast::<c_void>(),
            ..Default::default()
        };
        let mut all = self.trigger_descriptor().as_deref().copied().unwrap_or_default();
        let count = all.numtriggers as usize;
        all.numtriggers += 1;
        (all.trig_insert_after_row, all.trig_update_after_row, all.trig_delete_after_row) = (true, true, true);
        // SAFETY: the relation owns these arrays, which have one element per trigger. `tgqual` is not parsed, because the
        // condition is already initialized.
        unsafe {
            let relation = &mut *self.raw();
            append(memory, &mut all.triggers, count, trigger);
            append(memory, &mut relation.ri_TrigFunctions, count, Default::default());
            append(memory, &mut relation.ri_TrigWhenExprs, count, memory.alloc(condition));
            if !relation.ri_TrigInstrument.is_null() {
                append(memory, &mut relation.ri_TrigInstrument, count, Default::default());
            }
            relation.ri_TrigDesc = memory.alloc(all);
        }
    }

    // PRIVATE: [executor] Disables a statement's BEFORE ROW triggers and selected others.
    // Check: `InitResultRelInfo` copies them.
    /// Disables all BEFORE ROW triggers, and the others for which `fires` is false.
    pub(super) fn retain_after_triggers(self, fires: impl Fn(&Trigger) -> bool) {
        let Some(all) = self.trigger_descriptor() else { return };
        set!(all, trig_insert_before_row = false, trig_update_before_row = false, trig_delete_before_row = false);
        for trigger in self.triggers().filter(|trigger| !fires(&Trigger(**trigger))) {
            set!(trigger, tgenabled = pg_sys::TRIGGER_DISABLED as c_char);
        }
    }
}

/// See [`ResultRelation::observe_rows`].
pub trait RowObserver {
    /// # Safety
    /// The slots must hold rows of the observed table.
    unsafe fn row_changed(&self, old: Option<Slot>, new: Option<Slot>);
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn report_row<T: RowObserver>(
    condition: *mut pg_sys::ExprState,
    context: *mut pg_sys::ExprContext,
    is_null: *mut bool,
) -> pg_sys::Datum {
    // SAFETY: `observe_rows` stored an observer that still exists. A WHEN condition gets the table's old row as the inner
    // tuple and the new row as the outer one.
    unsafe {
        let [old, new] =
            [(*context).ecxt_innertuple, (*context).ecxt_outertuple].map(|slot| Slot::new(slot)?.non_empty());
        (*(*condition).evalfunc_private.cast::<T>()).row_changed(old, new);
        *is_null = false;
        pg_sys::Datum::from(false)
    }
}

/// # Safety
/// `array` must have `count` elements.
unsafe fn append<T: Copy>(memory: Context, array: &mut *mut T, count: usize, value: T) {
    // SAFETY: each position is below `count`.
    let old = (0..count).map(|position| unsafe { *array.add(position) });
    *array = memory.copy_slice(&Vec::from_iter(old.chain([value])));
}

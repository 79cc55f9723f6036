//! Multi-row inserts into a table or its partitions, with triggers, constraints and indexes, as in PostgreSQL's COPY.

use super::input::CopyInput;
use super::statement::ParseState;
use crate::compat::copy as compat;
use crate::executor::row_queue::RowQueue;
use crate::ffi::externs::guarded;
use crate::node::NodeList;
use crate::partition::Routing;
use crate::pg_sys::ffi::pg_guard_ffi_boundary as ffi;
use crate::pg_sys::{self, CmdType, EState, ModifyTableState, ResultRelInfo, TupleTableSlot};
use crate::{Rel, check_for_interrupts, unwinding};

guarded! {
    /// Computes the stored columns of a row that are generated (executor/nodeModifyTable.h).
    fn ExecComputeStoredGenerated(info: *mut ResultRelInfo, estate: *mut EState, slot: *mut TupleTableSlot, command: CmdType::Type);
}

/// Buffered rows are flushed at this count, or this size of their input.
const MAX_ROWS: usize = 1_000;
const MAX_BYTES: usize = 65_536;
/// The maximum number of partitions with buffered rows.
const MAX_BATCHES: usize = 32;

/// The buffered rows of one partition.
struct Batch {
    partition: *mut ResultRelInfo,
    bulk: pg_sys::BulkInsertState,
    /// As many as were ever needed at once.
    slots: Vec<*mut TupleTableSlot>,
    lines: Vec<u64>,
}

/// A table that is being filled, with what its statement needs of the executor.
pub struct Load<'r> {
    table: Rel<'r>,
    estate: *mut EState,
    root: *mut ResultRelInfo,
    statement: *mut ModifyTableState,
    /// The row that was read last.
    slot: *mut TupleTableSlot,
    /// The WHERE clause, or null.
    filter: *mut pg_sys::ExprState,
    command: pg_sys::CommandId,
    /// Rows may be buffered, because no trigger or default can read earlier ones.
    may_buffer: bool,
    batches: Vec<Batch>,
    buffered: usize,
    bytes: usize,
    rows: u64,
}

/// Whether the relation has BEFORE ROW INSERT triggers, which may read it.
unsafe fn has_before_triggers(info: *const ResultRelInfo) -> bool {
    // SAFETY: `info` is an initialized result relation, whose trigger descriptor is null or its own copy.
    unsafe { (*info).ri_TrigDesc.as_ref().is_some_and(|triggers| triggers.trig_insert_before_row) }
}

impl<'r> Load<'r> {
    /// Begins the statement, and fires BEFORE STATEMENT triggers. `may_buffer` requires that no default reads the table.
    ///
    /// # Safety
    /// `parse` must be for `table`, a plain or partitioned table; both must outlive the value.
    pub unsafe fn begin(table: Rel<'r>, parse: &ParseState, command: pg_sys::CommandId, may_buffer: bool) -> Self {
        // PRIVATE: [executor] Builds the partial `ModifyTableState` that tuple routing and transition tables need.
        // Check: `CopyFrom`, `ExecFindPartition`.
        // SAFETY: `parse` has the open `table` as entry 1. The nodes are zeroed, tagged and allocated in the executor's context, as in CopyFrom.
        unsafe {
            let estate = pg_sys::CreateExecutorState();
            let old = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            compat::init_range_table(estate, parse.raw());
            let root = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast::<ResultRelInfo>();
            (*root).type_ = pg_sys::NodeTag::T_ResultRelInfo;
            pg_sys::ExecInitResultRelation(estate, root, 1);
            if !table.is_partitioned() {
                pg_sys::ExecOpenIndices(root, false);
            }
            let statement = pg_sys::palloc0(size_of::<ModifyTableState>()).cast::<ModifyTableState>();
            (*statement).ps.type_ = pg_sys::NodeTag::T_ModifyTableState;
            (*statement).ps.state = estate;
            (*statement).operation = CmdType::CMD_INSERT;
            (*statement).mt_nrels = 1;
            (*statement).resultRelInfo = root;
            (*statement).rootResultRelInfo = root;
            let slot = pg_sys::ExecInitExtraTupleSlot(estate, table.desc(), &raw const pg_sys::TTSOpsVirtual);
            let context = pg_sys::MakePerTupleExprContext(estate);
            debug_assert!(!context.is_null());
            pg_sys::AfterTriggerBeginQuery();
            let triggers = (*table.raw()).trigdesc;
            (*statement).mt_transition_capture =
                pg_sys::MakeTransitionCaptureState(triggers, table.oid(), CmdType::CMD_INSERT);
            pg_sys::MemoryContextSwitchTo(old);
            pg_sys::ExecBSInsertTriggers(estate, root);
            let may_buffer = may_buffer && !has_before_triggers(root) && (*statement).mt_transition_capture.is_null();
            let (batches, filter) = (Vec::new(), std::ptr::null_mut());
            Self {
                table,
                estate,
                root,
                statement,
                slot,
                filter,
                command,
                may_buffer,
                batches,
                buffered: 0,
                bytes: 0,
                rows: 0,
            }
        }
    }

    /// Sets up tuple routing.
    pub fn routing(&self) -> Routing {
        // SAFETY: `statement` lives in the executor state, which `end` frees only after it has closed the routing.
        unsafe { Routing::begin(self.statement) }
    }

    /// Reads the next row of the input; false at the end.
    pub fn read(&mut self, input: &mut CopyInput) -> bool {
        // SAFETY: `begin` has created the per-tuple context and the table's virtual slot. The values live in that context until the next row.
        unsafe {
            let context = (*self.estate).es_per_tuple_exprcontext;
            pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            pg_sys::ExecClearTuple(self.slot);
            let old = pg_sys::MemoryContextSwitchTo((*context).ecxt_per_tuple_memory);
            let found = input.next_values(context, self.slot);
            pg_sys::MemoryContextSwitchTo(old);
            if found {
                pg_sys::ExecStoreVirtualTuple(self.slot);
                (*self.slot).tts_tableOid = self.table.oid();
            }
            found
        }
    }

    /// Sets the condition for [`Self::read_matching`].
    ///
    /// # Safety
    /// It must be the result of [`ParseState::condition`] for this table.
    pub unsafe fn set_filter(&mut self, condition: NodeList) {
        // SAFETY: as in CopyFrom. An empty list gives null, and the state lives in the statement's memory.
        self.filter = unsafe { pg_sys::ExecInitQual(condition.raw(), self.statement.cast()) };
    }

    /// Reads the next row that passes the filter; false at the end.
    #[inline]
    pub fn read_matching(&mut self, input: &mut CopyInput) -> bool {
        while self.read(input) {
            // SAFETY: the filter was built for the table's rows, and `read` has filled the slot.
            let passes = || unsafe {
                let context = (*self.estate).es_per_tuple_exprcontext;
                (*context).ecxt_scantuple = self.slot;
                pg_sys::ExecQual(self.filter, context)
            };
            if self.filter.is_null() || passes() {
                return true;
            }
            check_for_interrupts();
        }
        false
    }

    /// A queue for rows that are read before their turn, if nobody can tell.
    pub fn queue(&self) -> Option<RowQueue> {
        // SAFETY: `slot` and the query context belong to `estate`, which lives until `end`.
        self.may_buffer.then(|| unsafe { RowQueue::new(self.slot, (*self.estate).es_query_cxt) })
    }

    /// Has the row that was read last wait in such a queue.
    pub fn enqueue(&self, queue: &mut RowQueue) {
        // SAFETY: the slot holds a row of the table.
        unsafe { queue.push(self.slot) }
    }

    /// Takes its first row as if that was read now.
    pub fn dequeue(&mut self, queue: &mut RowQueue) {
        let Some(row) = queue.pop() else { return };
        // SAFETY: both slots are of the table's row type.
        unsafe {
            pg_sys::MemoryContextReset((*(*self.estate).es_per_tuple_exprcontext).ecxt_per_tuple_memory);
            pg_sys::ExecCopySlot(self.slot, row);
            (*self.slot).tts_tableOid = self.table.oid();
        }
    }

    /// A value of the row that was read last, by the number of its column, from 1; `None` if it is null.
    pub fn value(&self, column: usize) -> Option<pg_sys::Datum> {
        // SAFETY: the slot holds a row, which has all columns of the table.
        unsafe {
            let place = column.checked_sub(1).filter(|place| *place < (*self.slot).tts_nvalid as usize)?;
            (!*(*self.slot).tts_isnull.add(place)).then(|| *(*self.slot).tts_values.add(place))
        }
    }

    /// Raises an error if the row that was read last violates a constraint of the table, as if that had no partitions.
    pub fn check(&self) {
        // SAFETY: `root`, its open relation and `slot` belong to `estate`, which lives until `end`. `read` has filled the slot.
        unsafe {
            if let Some(constraints) = (*(*(*self.root).ri_RelationDesc).rd_att).constr.as_ref() {
                if constraints.has_generated_stored {
                    ExecComputeStoredGenerated(self.root, self.estate, self.slot, CmdType::CMD_INSERT);
                }
                pg_sys::ExecConstraints(self.root, self.slot, self.estate);
            }
        }
    }

    /// Stores the row that was read last, soon.
    pub fn store(&mut self, routing: &Routing, input: &mut CopyInput) {
        // SAFETY: `routing` was created for the statement whose target is `root`, and `read` has filled `slot`.
        self.store_in(unsafe { routing.partition(self.root, self.slot) }, input);
    }

    /// The same for a table that is not partitioned.
    pub fn store_unrouted(&mut self, input: &mut CopyInput) {
        self.store_in(self.root, input);
    }

    fn store_in(&mut self, partition: *mut ResultRelInfo, input: &mut CopyInput) {
        let is_routed = partition != self.root;
        // SAFETY: `partition` is the root or comes from this statement's routing, and the slot holds a row.
        unsafe {
            let (line, bytes) = input.place();
            let triggered = has_before_triggers(partition);
            if triggered {
                // They may look at the rows before.
                self.flush(input);
            }
            let capture = (*self.statement).mt_transition_capture;
            // PRIVATE: [executor] Sets the row that a transition table captures after routing.
            // Check: `tcs_original_insert_tuple` in `CopyFrom`.
            if let Some(capture) = capture.as_mut().filter(|_| is_routed) {
                capture.tcs_original_insert_tuple = if triggered { std::ptr::null_mut() } else { self.slot };
            }
            let number = self.batch(partition, input);
            let row = self.batches[number].next_slot(self.estate);
            let map = if is_routed { compat::root_to_partition(partition, self.estate) } else { std::ptr::null_mut() };
            match map.as_ref() {
                Some(map) => {
                    pg_sys::execute_attr_map_slot(map.attrMap, self.slot, row);
                }
                None => {
                    pg_sys::ExecCopySlot(row, self.slot);
                }
            }
            let relation = (*partition).ri_RelationDesc;
            (*row).tts_tableOid = (*relation).rd_id;
            if triggered && !pg_sys::ExecBRInsertTriggers(self.estate, partition, row) {
                pg_sys::ExecClearTuple(row);
                return;
            }
            let is_foreign = !(*partition).ri_FdwRoutine.is_null();
            if let Some(constraints) = (*(*relation).rd_att).constr.as_ref() {
                if constraints.has_generated_stored {
                    ExecComputeStoredGenerated(partition, self.estate, row, CmdType::CMD_INSERT);
                }
                if !is_foreign {
                    // Checking the input saves deforming its copy.
                    let is_unchanged = map.is_null() && !triggered && !constraints.has_generated_stored;
                    (*self.slot).tts_tableOid = (*relation).rd_id;
                    pg_sys::ExecConstraints(partition, if is_unchanged { self.slot } else { row }, self.estate);
                }
            }
            if (*(*relation).rd_rel).relispartition && (triggered || !is_routed) {
                pg_sys::ExecPartitionCheck(partition, row, self.estate, true);
            }
            pg_sys::ExecMaterializeSlot(row);
            self.batches[number].lines.push(line);
            self.buffered += 1;
            self.bytes += bytes;
            let alone = triggered || (is_foreign && (*partition).ri_BatchSize <= 1);
            if !self.may_buffer || alone || self.buffered >= MAX_ROWS || self.bytes >= MAX_BYTES {
                self.flush(input);
            }
        }
    }

    /// The batch of a partition.
    fn batch(&mut self, partition: *mut ResultRelInfo, input: &mut CopyInput) -> usize {
        if let Some(found) = self.batches.iter().rposition(|batch| batch.partition == partition) {
            return found;
        }
        if self.batches.len() >= MAX_BATCHES {
            self.forget_batches(input);
        }
        // SAFETY: `estate` lives until `end`. Its context owns the new state, unless `forget_batches` frees that earlier.
        let bulk = unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*self.estate).es_query_cxt);
            let bulk = pg_sys::GetBulkInsertState();
            pg_sys::MemoryContextSwitchTo(old);
            bulk
        };
        self.batches.push(Batch { partition, bulk, slots: Vec::new(), lines: Vec::new() });
        self.batches.len() - 1
    }

    /// Inserts the buffered rows.
    pub fn flush(&mut self, input: &mut CopyInput) {
        let (estate, command) = (self.estate, self.command);
        // SAFETY: `statement` is allocated in `estate`, which lives until `end`.
        let capture = unsafe { (*self.statement).mt_transition_capture };
        for batch in self.batches.iter_mut().filter(|batch| !batch.lines.is_empty()) {
            // SAFETY: a batch's partition stays open until `forget_batches`, and the batch has a filled slot for each of its lines.
            input.at_lines(|line| unsafe {
                self.rows += match (*batch.partition).ri_FdwRoutine.as_ref() {
                    Some(wrapper) => batch.send(wrapper, estate, capture, line),
                    None => batch.store(estate, command, capture, line),
                }
            });
        }
        (self.buffered, self.bytes) = (0, 0);
        input.report_rows(self.rows);
    }

    /// Stores the rows that wait, and closes their batches: those of partitions that are no longer looked up, for example.
    pub fn forget_batches(&mut self, input: &mut CopyInput) {
        self.flush(input);
        for batch in self.batches.drain(..) {
            // SAFETY: the drained batch is the only owner of its bulk state and slots, and its partition is still open.
            unsafe {
                pg_sys::FreeBulkInsertState(batch.bulk);
                batch.slots.into_iter().for_each(|slot| pg_sys::ExecDropSingleTupleTableSlot(slot));
                pg_sys::table_finish_bulk_insert((*batch.partition).ri_RelationDesc, 0);
            }
        }
    }

    /// Fires AFTER triggers, and returns the row count. All rows must have been flushed.
    pub fn end(self, routing: impl Into<Option<Routing>>) -> u64 {
        // SAFETY: closes the trigger level and executor state of `begin` in CopyFrom's order. Consuming `self` prevents later use.
        unsafe {
            pg_sys::ExecASInsertTriggers(self.estate, self.root, (*self.statement).mt_transition_capture);
            pg_sys::AfterTriggerEndQuery(self.estate);
            pg_sys::ExecResetTupleTable((*self.estate).es_tupleTable, false);
            routing.into().iter_mut().for_each(Routing::end);
            pg_sys::ExecCloseResultRelations(self.estate);
            pg_sys::ExecCloseRangeTableRelations(self.estate);
            pg_sys::FreeExecutorState(self.estate);
        }
        self.rows
    }
}

impl Batch {
    /// A slot for another row.
    unsafe fn next_slot(&mut self, estate: *mut EState) -> *mut TupleTableSlot {
        if let Some(slot) = self.slots.get(self.lines.len()) {
            return *slot;
        }
        // SAFETY: the caller passes the statement's state; the partition is open.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            let slot = pg_sys::table_slot_create((*self.partition).ri_RelationDesc, std::ptr::null_mut());
            pg_sys::MemoryContextSwitchTo(old);
            self.slots.push(slot);
            slot
        }
    }

    /// Hands the rows to the wrapper of a foreign partition, as many at a time as it takes, and returns how many it says were stored.
    unsafe fn send(
        &mut self,
        wrapper: &pg_sys::FdwRoutine,
        estate: *mut EState,
        capture: *mut pg_sys::TransitionCaptureState,
        line: &mut dyn FnMut(u64),
    ) -> u64 {
        // SAFETY: the caller passes the statement's state; the partition is open for foreign inserts, and the slots hold rows of it.
        unsafe {
            let (partition, plan_slots) = (self.partition, std::ptr::null_mut());
            let most = usize::try_from((*partition).ri_BatchSize).unwrap_or(1).max(1);
            let count = self.lines.len();
            let mut sent = 0;
            for (slots, lines) in self.slots[..count].chunks_mut(most).zip(self.lines.chunks(most)) {
                line(lines[0]);
                let mut stored = slots.len() as std::ffi::c_int;
                let mut alone;
                let found = match (wrapper.ExecForeignBatchInsert, wrapper.ExecForeignInsert) {
                    (Some(insert), _) if most > 1 => {
                        ffi(|| insert(estate, partition, slots.as_mut_ptr(), plan_slots, &mut stored))
                    }
                    (_, Some(insert)) => {
                        alone = ffi(|| insert(estate, partition, slots[0], plan_slots.cast()));
                        stored = (!alone.is_null()).into();
                        &raw mut alone
                    }
                    // PostgreSQL has refused the partition when it was looked up.
                    (_, None) => break,
                };
                for place in 0..usize::try_from(stored).unwrap_or(0) {
                    let slot = *found.add(place);
                    (*slot).tts_tableOid = (*(*partition).ri_RelationDesc).rd_id;
                    pg_sys::ExecARInsertTriggers(estate, partition, slot, std::ptr::null_mut(), capture);
                    sent += 1;
                }
            }
            self.lines.clear();
            self.slots[..count].iter().for_each(|slot| {
                pg_sys::ExecClearTuple(*slot);
            });
            sent
        }
    }

    /// Inserts the rows, and returns their number. `line` receives the current line number for errors.
    unsafe fn store(
        &mut self,
        estate: *mut EState,
        command: pg_sys::CommandId,
        capture: *mut pg_sys::TransitionCaptureState,
        line: &mut dyn FnMut(u64),
    ) -> u64 {
        // SAFETY: the caller passes the statement's state; the partition is open, and the slots hold rows of it.
        unsafe {
            let (partition, count) = (self.partition, self.lines.len());
            let memory = (*(*estate).es_per_tuple_exprcontext).ecxt_per_tuple_memory;
            let old = pg_sys::MemoryContextSwitchTo(memory);
            let relation = (*partition).ri_RelationDesc;
            pg_sys::table_multi_insert(relation, self.slots.as_mut_ptr(), count as i32, command, 0, self.bulk);
            pg_sys::MemoryContextSwitchTo(old);
            let triggered = (*partition).ri_TrigDesc.as_ref();
            let triggered = triggered.is_some_and(|all| all.trig_insert_after_row || all.trig_insert_new_table);
            let indexed = (*partition).ri_NumIndices > 0;
            for (slot, number) in self.slots.iter().zip(self.lines.drain(..)) {
                if indexed || triggered {
                    line(number);
                    let recheck = match indexed {
                        true => compat::insert_index_entries(partition, *slot, estate),
                        false => std::ptr::null_mut(),
                    };
                    pg_sys::ExecARInsertTriggers(estate, partition, *slot, recheck, capture);
                    pg_sys::list_free(recheck);
                }
                pg_sys::ExecClearTuple(*slot);
            }
            count as u64
        }
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        debug_assert!(unwinding() || self.batches.is_empty(), "buffered rows were not flushed");
    }
}

/// Finds the partitions for the rows of a load.
pub trait Router {
    /// Stores the row that was read last.
    fn store(&mut self, load: &mut Load, input: &mut CopyInput);

    /// What [`Load::end`] has to close.
    fn end(self: Box<Self>) -> Routing;
}

/// For tables whose partitions all exist.
impl Router for Routing {
    fn store(&mut self, load: &mut Load, input: &mut CopyInput) {
        load.store(self, input);
    }

    fn end(self: Box<Self>) -> Routing {
        *self
    }
}

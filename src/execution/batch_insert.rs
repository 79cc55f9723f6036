//! Writes the batches of INSERT ... SELECT and CREATE TABLE AS straight into a columnar table's write buffer, or into a heap's pages.
//!
//! The vectorized node below the insertion still returns each row that needs more: the first, those for the row store, and those of a batch
//! that violates NOT NULL. PostgreSQL inserts these as usual, and reports the errors.

use super::batch_node::{Batch, VectorNode};
use super::batch_path::can_project_plan;
use super::expression::Datums;
use super::node_map::NodeMap;
use super::{append_input, batch_bytes, settings};
use crate::columnar::{am, write::insert};
use crate::pg::access::heap_batch::{HeapBatch, Statement};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::interception;
use crate::pg::executor::{ExecNode, Slot, SlotKind};
use crate::pg::memory::reserve;
use crate::pg::node::{Ref, field, items};
use crate::pg::pg_sys::{self, CmdType, CommandDest, ModifyTableState, Oid, PlanState, QueryDesc, TupleTableSlot};
use crate::pg::transaction::ids::Cid;
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use pgrx::pg_guard;

thread_local! {
    static LOADERS: NodeMap<Loader> = const { NodeMap::new() };
}

/// A test that spares short statements the call of [`attach`]. Raises nothing.
#[inline]
pub fn may_concern(query: Ref<QueryDesc>) -> bool {
    let source = match query.operation {
        CmdType::CMD_INSERT => query.root_node().and_then(ExecNode::outer),
        CmdType::CMD_SELECT if fills_new_table(query) => query.root_node(),
        _ => None,
    };
    source.is_some_and(|source| source.as_custom().is_some() || append_input::append(source).is_some())
}

#[inline]
fn fills_new_table(query: Ref<QueryDesc>) -> bool {
    field!(query.dest).is_some_and(|to| matches!(to.mydest, CommandDest::DestIntoRel | CommandDest::DestTransientRel))
}

// PRIVATE: [executor] Takes the place of an insertion's input, and reads the OID of a new table from the slot.
// Check: `ExecModifyTable`, `intorel_receive`.
/// # Safety
/// `query` must have started, and not have run.
#[pg_guard]
pub unsafe extern "C-unwind" fn attach(query: *mut QueryDesc) {
    // SAFETY: the descriptor outlives the ExecutorStart hook.
    let query = unsafe { Ref::of(query) };
    let Some((input, target)) = insertion(query).filter(|_| settings::enable_vectorized_execution()) else { return };
    let plan = input.plan();
    if items!(plan.targetlist, TargetEntry).any(|entry| entry.resjunk) {
        return;
    }
    let statement = match field!(query.dest).map(|to| to.mydest) {
        _ if query.operation == CmdType::CMD_INSERT => Statement::Insert,
        Some(CommandDest::DestTransientRel) => Statement::Refresh,
        _ => Statement::CreateTable,
    };
    let members = append_input::append(input).map_or_else(|| vec![input], |append| append.members().collect());
    let is_alone = members.len() == 1;
    for node in members {
        let Some(source) = VectorNode::producing(node).filter(|_| can_project_plan(node.plan())) else { continue };
        let slot = node.executor().new_slot(node.result_descriptor(), SlotKind::Virtual);
        let batch = Batch { rows: Selection::none(), len: 0, columns: Vec::new() };
        let loader = Loader {
            node,
            source,
            slot,
            target,
            batch,
            values: Vec::new(),
            tries_batch: false,
            statement,
            is_alone,
            heap: None,
        };
        NodeMap::insert(&LOADERS, node, loader);
        // SAFETY: the node is Orochi's own and has not run. Its parent does not project, so it accepts any type of slot.
        unsafe { interception::wrap(node, execute) };
    }
}

#[derive(Clone, Copy)]
enum Target {
    Existing(Oid, Cid),
    /// The receiver creates the table, and leaves its OID in the slot of each row that it inserts.
    New,
}

fn accepts_batches(table: Rel) -> bool {
    (am::is_columnar(table) || table.is_heap()) && insert::accepts_columns(table)
}

/// The node whose rows a statement only stores and counts.
fn insertion(query: Ref<QueryDesc>) -> Option<(ExecNode, Target)> {
    let (top, statement) = (query.root_node()?, field!(query.plannedstmt)?);
    if statement.parallelModeNeeded || statement.hasModifyingCTE || statement.hasReturning {
        return None;
    }
    if query.operation == CmdType::CMD_SELECT {
        return Some((top, Target::New));
    }
    let (plan, target) =
        (top.plan().node().cast::<pg_sys::ModifyTable>()?, top.downcast::<ModifyTableState>()?.root_target());
    let is_plain = plan.canSetTag
        && plan.onConflictAction == pg_sys::OnConflictAction::ONCONFLICT_NONE
        && plan.withCheckOptionLists.is_null()
        && target.ri_TrigDesc.is_null()
        && accepts_batches(target.open_table());
    is_plain.then_some((top.outer()?, Target::Existing(target.open_table().oid(), Cid(top.executor().es_output_cid))))
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut PlanState) -> *mut TupleTableSlot {
    let loader =
        NodeMap::get(&LOADERS, node).ok_or_else(|| OrochiError::Internal("node has no loader".into())).or_raise();
    let row = loader.borrow_mut().next_row().or_raise();
    row.map_or(std::ptr::null_mut(), Slot::raw)
}

struct Loader {
    node: ExecNode,
    source: VectorNode,
    /// Holds the row that was returned last.
    slot: Slot,
    target: Target,
    /// Its rows are those that remain.
    batch: Batch,
    values: Vec<Datums>,
    /// False once the table has declined this batch.
    tries_batch: bool,
    statement: Statement,
    /// No other loader writes to the table.
    is_alone: bool,
    /// Created for the first batch of a heap.
    heap: Option<HeapBatch>,
}

impl Loader {
    fn next_row(&mut self) -> Result<Option<Slot>, OrochiError> {
        loop {
            let Some(row) = self.batch.rows.iter().next() else {
                check_for_interrupts();
                reserve::check()?;
                self.batch.columns.clear();
                let Some(batch) = self.source.produce(&|_| true)? else {
                    self.heap.take().into_iter().for_each(HeapBatch::finish);
                    return Ok(None);
                };
                self.values = batch.columns.iter().map(|column| Datums::new(column, &batch.rows, batch.len)).collect();
                (self.batch, self.tries_batch) = (batch, !self.slot.is_empty());
                continue;
            };
            self.tries_batch = self.tries_batch && self.write() > 0;
            if !self.tries_batch {
                self.batch.rows.remove(row);
                // SAFETY: the slot has the node's columns, and the batch is kept until the next call.
                return Ok(Some(unsafe {
                    self.slot.store((0..self.values.len()).map(|column| self.value(column, row)))
                }));
            }
        }
    }

    #[inline(always)]
    fn value(&self, column: usize, row: usize) -> Option<pg_sys::Datum> {
        (!self.batch.columns[column].is_null(row)).then(|| self.values[column].get(row))
    }

    /// Writes some of the remaining rows, and returns how many.
    fn write(&mut self) -> usize {
        let (oid, cid) = match self.target {
            Target::Existing(oid, cid) => (oid, cid),
            Target::New if self.slot.tts_tableOid == Oid::INVALID => return 0,
            Target::New => (self.slot.tts_tableOid, Cid::for_write()),
        };
        self.target = Target::Existing(oid, cid);
        let (open, Batch { rows, columns, .. }) = (OpenRel::table(oid, LockMode::NoLock), &self.batch);
        let mut attributes = open.rel().descriptor().attributes().iter().zip(columns);
        if !accepts_batches(open.rel())
            || attributes.any(|(attribute, column)| attribute.attnotnull && !column.null_rows().and(rows).is_empty())
        {
            return 0;
        }
        // A heap copies only a few rows at a time.
        let is_measured = |column: &Column| match open.rel().is_heap() {
            true => batch_bytes::may_be_wide(column),
            false => column.bytes().is_some(),
        };
        let measured = Vec::from_iter(columns.iter().filter(|column| is_measured(column)).cloned());
        let rows = Vec::from_iter(batch_bytes::prefix(&measured, rows, batch_bytes::MAX_BYTES).iter());
        let values_of = |number: usize| {
            let (nulls, values) = (columns[number].null_rows(), &self.values[number]);
            rows.iter().map(move |row| (!nulls.contains(*row)).then(|| values.get(*row)))
        };
        let count = if open.rel().is_heap() {
            let (executor, row) = (self.node.executor(), self.node.result_descriptor());
            let heap = self.heap.get_or_insert_with(|| HeapBatch::new(executor, row, self.statement, self.is_alone));
            let mut values = Vec::from_iter((0..columns.len()).map(values_of));
            // SAFETY: PostgreSQL has inserted an earlier row of the node, so the table is locked and has the columns' types.
            unsafe { heap.insert(open.rel(), cid, rows.len(), &mut values) };
            rows.len()
        } else {
            // SAFETY: PostgreSQL has inserted an earlier row of the node, so the columns have the table's types.
            unsafe { insert::insert_columns(open.rel(), cid, rows.len(), values_of) }
        };
        rows[..count].iter().for_each(|row| self.batch.rows.remove(*row));
        self.node.executor().add_processed(count as u64);
        self.node.count_returned(count);
        count
    }
}

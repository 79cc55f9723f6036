//! Writes the batches of INSERT ... SELECT and CREATE TABLE AS straight into a columnar table's write buffer, or into a heap's pages.
//!
//! It declines the rows for the row store, and those of a batch that violates NOT NULL.

use super::{Pending, Sink};
use crate::columnar::{am, write::insert};
use crate::execution::batch_node::Batch;
use crate::execution::{batch_bytes, settings};
use crate::pg::access::heap_batch::{HeapBatch, Statement};
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::node::{Ref, field, items};
use crate::pg::pg_sys::{self, CmdType, CommandDest, ModifyTableState, Oid, QueryDesc};
use crate::pg::transaction::ids::Cid;
use crate::pg::{LockMode, OpenRel, Rel};
use orochi_kernels::batch::Column;
use pgrx::pg_guard;

/// A test that spares short statements the call of [`attach`]. Raises nothing.
#[inline]
pub fn may_concern(query: Ref<QueryDesc>) -> bool {
    let source = match query.operation {
        CmdType::CMD_INSERT => query.root_node().and_then(ExecNode::outer),
        CmdType::CMD_SELECT if fills_new_table(query) => query.root_node(),
        _ => None,
    };
    source.is_some_and(super::may_produce_batches)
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
    let producers = super::producers(input);
    let is_alone = producers.len() == 1;
    for node in producers {
        // SAFETY: the query has not run, and neither an Append nor an insertion without junk columns projects.
        unsafe { super::connect(node, TableSink { target, statement, is_alone, heap: None }) };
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

struct TableSink {
    target: Target,
    statement: Statement,
    /// No other sink writes to the table.
    is_alone: bool,
    /// Created for the first batch of a heap.
    heap: Option<HeapBatch>,
}

impl Sink for TableSink {
    fn write(&mut self, node: ExecNode, pending: &Pending, returned: Slot) -> usize {
        let (oid, cid) = match self.target {
            Target::Existing(oid, cid) => (oid, cid),
            Target::New if returned.tts_tableOid == Oid::INVALID => return 0,
            Target::New => (returned.tts_tableOid, Cid::for_write()),
        };
        self.target = Target::Existing(oid, cid);
        let (open, Batch { rows, columns, .. }) = (OpenRel::table(oid, LockMode::NoLock), &pending.batch);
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
            let (nulls, values) = (columns[number].null_rows(), pending.datums(number));
            rows.iter().map(move |row| (!nulls.contains(*row)).then(|| values.get(*row)))
        };
        if open.rel().is_heap() {
            let (executor, row) = (node.executor(), node.result_descriptor());
            let heap = self.heap.get_or_insert_with(|| HeapBatch::new(executor, row, self.statement, self.is_alone));
            let mut values = Vec::from_iter((0..columns.len()).map(values_of));
            // SAFETY: PostgreSQL has inserted an earlier row of the node, so the table is locked and has the columns' types.
            unsafe { heap.insert(open.rel(), cid, rows.len(), &mut values) };
            rows.len()
        } else {
            // SAFETY: PostgreSQL has inserted an earlier row of the node, so the columns have the table's types.
            unsafe { insert::insert_columns(open.rel(), cid, rows.len(), values_of) }
        }
    }

    fn finish(&mut self) {
        self.heap.take().into_iter().for_each(HeapBatch::finish);
    }
}

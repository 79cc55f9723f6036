//! Finds the tenant of an INSERT in its rows, if the router has not: those from another node are parameters of a generic statement.

use super::key::{Key, KeyValues};
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::cluster::metadata::{map, placement};
use crate::execution::node_map::NodeMap;
use crate::pg::executor::interception::{self, NextRow};
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{CmdType, ModifyTableState, Oid, PlanState, QueryDesc, TupleTableSlot};
use crate::pg::types::encoding;
use pgrx::pg_guard;

/// A bulk load is rarely for one tenant, and would pay for each row.
const MAX_ESTIMATED_ROWS: f64 = 10_000.0;

struct Watch {
    next_row: NextRow,
    table: Oid,
    /// Of the distribution column in the rows, from 0.
    position: usize,
    value_type: Oid,
    values: KeyValues,
}

thread_local! {
    /// By the node that produces the rows.
    static WATCHES: NodeMap<Watch> = const { NodeMap::new() };
}

/// The query's own INSERT, or else the first one in its CTEs.
fn insertion(query: Ref<QueryDesc>) -> Option<Ref<ModifyTableState>> {
    let executor = query.executor()?;
    let mut all = query.root_node().and_then(ExecNode::downcast).into_iter().chain(executor.modifying_ctes());
    all.find(|modify| modify.operation == CmdType::CMD_INSERT)
}

// PRIVATE: [executor] Wraps the input of an insertion, to read each row's distribution key.
// Check: `ExecModifyTable`, `ExecProcNodeFirst`.
/// Before a query that may insert rows first runs.
#[pg_guard]
pub extern "C-unwind" fn watch(query: Ref<QueryDesc>) {
    let Some(modify) = insertion(query) else { return };
    let Some(source) = modify.exec_node().outer() else { return };
    let target = modify.root_target();
    let table = target.open_table();
    if source.plan().plan_rows > MAX_ESTIMATED_ROWS || !table.is_partitioned() || !has_router() {
        return;
    }
    let Some(key) = placement::of(table.oid()).and_then(|_| DistributionKey::of(table.oid())) else { return };
    // A single-shard table has no distribution column.
    let Ok(position) = usize::try_from(key.column - 1) else { return };
    // SAFETY: the node has not run, and the wrapper returns its slots unchanged.
    let Some(next_row) = (unsafe { interception::wrap(source, next_row) }) else { return };
    let value_type = table.column_type(key.column);
    let watch = Watch { next_row, table: table.oid(), position, value_type, values: KeyValues::Empty };
    NodeMap::insert(&WATCHES, source, watch);
}

/// Without the router, no other statement has a tenant, and counts of only insertions would mislead.
fn has_router() -> bool {
    matches!(map::current(), Ok(Some(map)) if map.nodes.len() > 1) && encoding::database_is_utf8()
}

/// Unguarded: it owns nothing while the node runs.
unsafe extern "C-unwind" fn next_row(node: *mut PlanState) -> *mut TupleTableSlot {
    let Some(next_row) = NodeMap::get(&WATCHES, node).map(|watch| watch.borrow().next_row) else {
        unreachable!("a watch lasts as long as its query")
    };
    // SAFETY: this is the node's own method, which returns null or a slot.
    unsafe {
        let row = next_row(node);
        if let Some(slot) = Slot::new(row).and_then(Slot::non_empty) {
            observe(node, &slot);
        }
        row
    }
}

#[pg_guard]
extern "C-unwind" fn observe(node: *mut PlanState, row: &Slot) {
    let Some(watch) = NodeMap::get(&WATCHES, node) else { return };
    let Watch { position, value_type, values, .. } = &mut *watch.borrow_mut();
    // SAFETY: the input of an INSERT has the columns of its target, in their order.
    unsafe { values.add(*value_type, row.value(*position)) };
}

/// The table and the key of all rows that a watched query has inserted.
pub fn get(query: Ref<QueryDesc>) -> Option<(Oid, Key)> {
    let watch = NodeMap::get(&WATCHES, insertion(query)?.exec_node().outer()?.raw())?;
    let watch = watch.borrow();
    Some((watch.table, watch.values.only()?))
}

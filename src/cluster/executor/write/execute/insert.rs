//! Sends rows to the nodes that insert them, in batches.

use super::insert_buffer::{Batch, InsertBuffer};
use crate::cluster::executor::write::dispatch::{Dispatcher, Task};
use crate::cluster::executor::write::errors::concurrent_update;
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::target;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;

pub struct Inserter<'a> {
    sql: String,
    dispatcher: Dispatcher<'a>,
    buffer: InsertBuffer,
    returned: Option<&'a RowStore>,
    count: u64,
    /// Each row is inserted before the next one is computed.
    pub is_unbatched: bool,
    /// Rows are stored in their order: a batch ends where the node changes.
    pub is_ordered: bool,
}

impl<'a> Inserter<'a> {
    /// `sql` is a result of `fragment::insert_sql`.
    pub fn new(sql: String, dispatcher: Dispatcher<'a>, returned: Option<&'a RowStore>) -> Self {
        let table = dispatcher.target.table;
        Self {
            sql,
            dispatcher,
            buffer: InsertBuffer::new(table),
            returned,
            count: 0,
            is_unbatched: false,
            is_ordered: false,
        }
    }

    /// # Safety
    /// `row` must have the table's columns.
    pub unsafe fn push(&mut self, row: Row) -> Result<(), OrochiError> {
        let target = self.dispatcher.target;
        let node =
            target.node_of(target.key.as_ref().and_then(|key| row.value((key.column() as usize).checked_sub(1)?)));
        if self.is_ordered && self.buffer.last_node().is_some_and(|last| last != node) {
            self.flush_early()?;
        }
        // SAFETY: the buffer was created for the same table.
        unsafe { self.buffer.push(node, row) };
        if !self.is_unbatched && !self.buffer.is_full() {
            return Ok(());
        }
        self.flush_early()
    }

    fn flush_early(&mut self) -> Result<(), OrochiError> {
        self.dispatcher.scope.open();
        let _scratch = ScratchContext::enter();
        self.flush()
    }

    /// Returns the number of inserted rows.
    pub fn finish(mut self) -> Result<u64, OrochiError> {
        self.flush().map(|()| self.count)
    }

    fn flush(&mut self) -> Result<(), OrochiError> {
        let Batch { arrays, order } = self.buffer.take();
        let task = |(node, array)| Task {
            node,
            sql: &self.sql,
            parameters: std::slice::from_ref(array),
            rows: self.returned,
            is_prepared: true,
        };
        let tasks: Vec<_> = arrays.iter().map(|(node, array)| task((*node, array))).collect();
        let target = self.dispatcher.target;
        self.count += match (&tasks[..], self.returned) {
            // With triggers, the rows go into the coordinator's copy and are captured there.
            ([task], _) if target.is_reference() && !target::has_own_triggers(target.table) => {
                self.insert_into_copies(*task)?
            }
            ([_, _, ..], Some(returned)) => self.insert_in_order(&tasks, &order, returned)?,
            _ => self.dispatcher.write(&tasks)?,
        };
        Ok(())
    }

    fn insert_into_copies(&self, task: Task) -> Result<u64, OrochiError> {
        let nodes = self.dispatcher.target.nodes();
        let count = self.dispatcher.write(&[Task { node: nodes[0], ..task }])?;
        let discarded = task.rows.map(RowStore::sibling);
        let others: Vec<_> = nodes[1..].iter().map(|&node| Task { node, rows: discarded.as_ref(), ..task }).collect();
        // Another copy can only insert more: a row that conflicted on the first one may have been deleted since.
        if self.dispatcher.write(&others)? != count * others.len() as u64 {
            let detail = "A row conflicted on some copies of the reference table only.";
            return Err(concurrent_update(self.dispatcher.target.table.oid(), detail));
        }
        Ok(count)
    }

    /// Returns rows in the order of the input, unless ON CONFLICT or a trigger has skipped some.
    fn insert_in_order(&self, tasks: &[Task], order: &[u32], returned: &RowStore) -> Result<u64, OrochiError> {
        let stores: std::collections::BTreeMap<_, _> =
            tasks.iter().map(|task| (task.node, returned.sibling())).collect();
        let count = self
            .dispatcher
            .write(&Vec::from_iter(tasks.iter().map(|task| Task { rows: stores.get(&task.node), ..*task })))?;
        order.iter().filter_map(|node| stores.get(node)?.rows().next()).for_each(|row| returned.push(row));
        Ok(count)
    }
}

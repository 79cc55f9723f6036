//! Locks selected rows on their nodes, and checks that they have not changed.

use super::decompose::{NODE, SHARD, TID};
use crate::cluster::map::NodeId;
use crate::cluster::part;
use crate::cluster::write::cursor_location;
use crate::cluster::write::dispatch::{Dispatcher, Task};
use crate::cluster::write::row_store::Row;
use crate::cluster::write::scope::Scope;
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use std::collections::BTreeSet;
use std::ffi::CString;

const BATCH_ROWS: usize = 10_000;

/// Node, shard, block and offset. All statements lock in this order.
type Location = (NodeId, u32, (u32, u16));

/// Takes about 50 bytes per row.
#[derive(Default)]
pub struct RowLocations(BTreeSet<Location>);

impl RowLocations {
    /// Adds the location of a selected row. False if it is known already, or the row has none.
    pub fn add(&mut self, row: Row) -> bool {
        location(row).is_some_and(|location| self.0.insert(location))
    }

    pub fn contains(&self, row: Row) -> bool {
        location(row).is_some_and(|location| self.0.contains(&location))
    }

    /// False if a row has changed. Going on after that saves attempts, but later locks are then out of order and may deadlock.
    pub fn lock(&self, dispatcher: Dispatcher, deletes: bool, stops_at_change: bool) -> Result<bool, OrochiError> {
        let mut are_unchanged = true;
        for batch in batches(&Vec::from_iter(self.0.iter().copied())) {
            count(batch, dispatcher, if deletes { " FOR UPDATE" } else { " FOR NO KEY UPDATE" })?;
            // Some releases of PostgreSQL return the new version of a row that they have waited for.
            are_unchanged = are_unchanged && count(batch, dispatcher, "")? == batch.len() as u64;
            if !are_unchanged && stops_at_change {
                break;
            }
        }
        Ok(are_unchanged)
    }

    /// Counts outside the statement's scope, in order to see the statement's own changes.
    pub fn count_unmodified(&self, dispatcher: Dispatcher) -> Result<u64, OrochiError> {
        let outside = Dispatcher { scope: &Scope::default(), ..dispatcher };
        batches(&Vec::from_iter(self.0.iter().copied())).map(|batch| count(batch, outside, "")).sum()
    }
}

fn location(row: Row) -> Option<Location> {
    let [node, shard, tid] = [NODE, SHARD, TID].map(|position| row.value(position));
    // SAFETY: this column of the selection is the target's ctid.
    let tid = unsafe { Tid::from_datum(tid?) }.parts();
    Some((node?.value() as NodeId, shard?.value() as u32, tid))
}

fn batches(sorted: &[Location]) -> impl Iterator<Item = &[Location]> {
    sorted.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).flat_map(|shard| shard.chunks(BATCH_ROWS))
}

/// The number of visible rows at some locations in one shard.
fn count(batch: &[Location], dispatcher: Dispatcher, locking: &str) -> Result<u64, OrochiError> {
    let (name, alias) = (dispatcher.target.table.sql_name(), part::alias(dispatcher.target.map.version, 0));
    let sql = format!(
        "SELECT FROM {name} AS {alias} WHERE tableoid = $1::text::oid AND ctid = ANY ($2::text::tid[]){locking}"
    );
    let tids: Vec<_> = batch.iter().map(|(.., (block, offset))| format!("\"({block},{offset})\"")).collect();
    let (node, shard, _) = batch[0];
    let parameters = &[shard.to_string(), format!("{{{}}}", tids.join(","))].map(|text| CString::new(text).ok());
    dispatcher.read(&[Task { parameters, ..Task::new(node, &sql, None) }])
}

/// A node, and constants for `tableoid` and `ctid`.
pub type Version = (NodeId, [NodeRef; 2]);

/// Locks the latest version of a selected row that has changed. `None` if it has left its shard. An open scope must hold a snapshot on
/// the node, which keeps the update chain from being pruned.
pub fn lock_latest(row: Row, dispatcher: Dispatcher, deletes: bool) -> Result<Option<Version>, OrochiError> {
    let Some((node, shard, _)) = location(row) else { return Ok(None) };
    let columns = super::target_scan::location(1);
    let mut version = [SHARD, TID].map(|position| row.constant(position, columns[position].as_null()));
    let outside = Dispatcher { scope: &Scope::default(), ..dispatcher };
    loop {
        let latest = cursor_location::latest_version(outside, node, &version.map(cursor_location::text))?;
        let Some(tid) = latest[TID].datum().filter(|_| !latest[TID].equals(version[TID])) else { return Ok(None) };
        // SAFETY: `latest_version` returns a constant of type `tid` at this position.
        let tid = unsafe { Tid::from_datum(tid) }.parts();
        if RowLocations([(node, shard, tid)].into()).lock(dispatcher, deletes, true)? {
            return Ok(Some((node, latest)));
        }
        version = latest;
    }
}

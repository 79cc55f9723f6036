//! Locks selected rows on their nodes, and finds those that have changed.

use super::decompose::{NODE, SHARD, TID};
use crate::cluster::executor::write::cursor_location;
use crate::cluster::executor::write::dispatch::{Dispatcher, Task};
use crate::cluster::executor::write::row_store::{Row, RowStore};
use crate::cluster::executor::write::scope::Scope;
use crate::cluster::metadata::map::NodeId;
use crate::pg::access::tid::Tid;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, build};
use std::collections::BTreeSet;
use std::ffi::CString;

const BATCH_ROWS: usize = 10_000;
/// Each changed row becomes a condition of a query.
const RECHECK_BATCH_ROWS: usize = 500;

/// Node, shard, block and offset. All statements lock in this order.
type Location = (NodeId, u32, (u32, u16));

/// Takes about 50 bytes per row.
#[derive(Default)]
pub struct RowLocations(BTreeSet<Location>);

impl RowLocations {
    /// Adds the location of a selected row. False if it is known already, or the row has none.
    pub fn add(&mut self, row: Row) -> bool {
        location(row, 0).is_some_and(|location| self.0.insert(location))
    }

    pub fn contains(&self, row: Row) -> bool {
        self.contains_at(row, 0)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// Like [`Self::contains`], for a row whose location starts at this column.
    pub fn contains_at(&self, row: Row, first: usize) -> bool {
        location(row, first).is_some_and(|location| self.0.contains(&location))
    }

    /// Locks the latest version of each row, and returns the locations that are outdated.
    pub fn lock(&self, dispatcher: Dispatcher, deletes: bool) -> Result<Self, OrochiError> {
        let mut outdated = Self::default();
        for batch in batches(&self.sorted()) {
            // The node finds the version of the statement's snapshot, and follows its update chain. Whether it then returns
            // the row depends on the release of PostgreSQL.
            visible(batch, dispatcher, if deletes { " FOR UPDATE" } else { " FOR NO KEY UPDATE" })?;
            let current = visible(batch, dispatcher.latest(), "")?;
            outdated.0.extend(batch.iter().filter(|(.., tid)| !current.contains(tid)));
        }
        Ok(outdated)
    }

    /// For each batch of locked rows, its node and the `tableoid` and `ctid` of their latest versions. The statement's snapshot keeps the
    /// update chains from being pruned.
    pub fn latest_versions(&self, dispatcher: Dispatcher) -> Result<Vec<Versions>, OrochiError> {
        let follow = |batch: &[Location]| {
            Ok((batch[0].0, cursor_location::latest_versions(dispatcher, batch[0].0, &parameters(batch))?))
        };
        batches(&self.sorted()).flat_map(|batch| batch.chunks(RECHECK_BATCH_ROWS)).map(follow).collect()
    }

    /// Counts outside the statement's scope, in order to see the statement's own changes.
    pub fn count_unmodified(&self, dispatcher: Dispatcher) -> Result<u64, OrochiError> {
        let outside = Dispatcher { scope: &Scope::default(), ..dispatcher.latest() };
        batches(&self.sorted()).map(|batch| Ok(visible(batch, outside, "")?.len() as u64)).sum()
    }

    fn sorted(&self) -> Vec<Location> {
        self.0.iter().copied().collect()
    }
}

/// A node, and constants for `tableoid` and `ctid` of some rows in one shard.
pub type Versions = (NodeId, Vec<[NodeRef; 2]>);

fn location(row: Row, first: usize) -> Option<Location> {
    let [node, shard] = [NODE, SHARD].map(|position| row.value(first + position));
    Some((node?.value() as NodeId, shard?.value() as u32, tid(row, first + TID)?))
}

fn tid(row: Row, position: usize) -> Option<(u32, u16)> {
    assert!(BuiltinType::Tid.is(row.0.descriptor().attributes()[position].atttypid));
    // SAFETY: the column's type has been checked.
    Some(unsafe { Tid::from_datum(row.value(position)?) }.parts())
}

fn batches(sorted: &[Location]) -> impl Iterator<Item = &[Location]> {
    sorted.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).flat_map(|shard| shard.chunks(BATCH_ROWS))
}

/// The shard of a batch, and the array of its ctids.
fn parameters(batch: &[Location]) -> [Option<CString>; 2] {
    let tids: Vec<_> = batch.iter().map(|(.., (block, offset))| format!("\"({block},{offset})\"")).collect();
    [batch[0].1.to_string(), format!("{{{}}}", tids.join(","))].map(|text| CString::new(text).ok())
}

/// The ctids of the visible rows in a batch.
fn visible(batch: &[Location], dispatcher: Dispatcher, locking: &str) -> Result<BTreeSet<(u32, u16)>, OrochiError> {
    let (name, alias) = (dispatcher.target.table.sql_name(), dispatcher.aliases().of(0));
    let sql = format!(
        "SELECT ctid FROM {name} AS {alias} WHERE tableoid = $1::text::oid AND ctid = ANY ($2::text::tid[]){locking}"
    );
    let found = RowStore::new([build::null(BuiltinType::Tid.oid())]);
    dispatcher.read(&[Task { parameters: &parameters(batch), ..Task::new(batch[0].0, &sql, Some(&found)) }])?;
    Ok(found.rows().filter_map(|row| tid(row, 0)).collect())
}

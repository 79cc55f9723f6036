//! Where chosen rows of a distributed table lie, and whether they still do.

use crate::cluster::map::NodeId;
use crate::cluster::part;
use crate::cluster::write::run::{self, Order};
use crate::cluster::write::target::Target;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use pgrx::pg_sys::{self, CmdType, Datum, ItemPointerData, Query};
use std::collections::HashSet;
use std::ffi::CString;

/// Rows that a node is asked about at a time.
const BATCH: usize = 10_000;

/// A node, the partition there, and a block and an offset in it.
type Place = (NodeId, u32, (u32, u16));

/// Different places, in the order in which they were added: some 50 bytes each.
#[derive(Default)]
pub struct Places {
    all: Vec<Place>,
    known: HashSet<Place>,
}

/// Whether FOR UPDATE takes no right that the user lacks, and no other policies than the statement.
///
/// # Safety
/// `statement` must be an analysed UPDATE or DELETE of the table.
pub unsafe fn may_lock(statement: *mut Query, table: Rel) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let allowed =
            || pg_sys::pg_class_aclcheck(table.oid(), pg_sys::GetUserId(), pg_sys::ACL_UPDATE as pg_sys::AclMode);
        (*statement).commandType == CmdType::CMD_UPDATE
            || (!table.has_policies() && allowed() == pg_sys::AclResult::ACLCHECK_OK)
    }
}

impl Places {
    /// Adds one; false if it is there already.
    ///
    /// # Safety
    /// The values must be two OIDs and a TID.
    pub unsafe fn add(&mut self, node: Datum, partition: Datum, tid: Datum) -> bool {
        // SAFETY: the caller's promise.
        let tid = pgrx::itemptr::item_pointer_get_both(unsafe { *tid.cast_mut_ptr::<ItemPointerData>() });
        let place = (node.value() as NodeId, partition.value() as u32, tid);
        let is_new = self.known.insert(place);
        self.all.extend(is_new.then_some(place));
        is_new
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// The node of the place that was added after so many others.
    pub fn node(&self, number: usize) -> Option<NodeId> {
        self.all.get(number).map(|(node, ..)| *node)
    }

    /// Locks the rows; false if one has been changed or is gone. Those behind such a row are locked only if the caller `goes_on`: with them
    /// it needs fewer attempts, but holds locks out of their order, and may deadlock.
    pub fn lock(&self, table: Rel, target: &Target, deletes: bool, goes_on: bool) -> Result<bool, OrochiError> {
        let strength = if deletes { " FOR UPDATE" } else { " FOR NO KEY UPDATE" };
        let mut are_there = true;
        for places in batches(&self.sorted()) {
            select(places, table, target, strength)?;
            // Some versions of PostgreSQL give the newer version of a row that they have waited for.
            are_there = are_there && select(places, table, target, "")? == places.len() as u64;
            if !are_there && !goes_on {
                break;
            }
        }
        Ok(are_there)
    }

    /// How many of the rows are there now.
    pub fn count(&self, table: Rel, target: &Target) -> Result<u64, OrochiError> {
        batches(&self.sorted()).map(|places| select(places, table, target, "")).sum()
    }

    /// Node by node and shard by shard, the order in which all statements lock.
    fn sorted(&self) -> Vec<Place> {
        let mut sorted = self.all.clone();
        sorted.sort_unstable();
        sorted
    }
}

fn batches(sorted: &[Place]) -> impl Iterator<Item = &[Place]> {
    sorted.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)).flat_map(|same| same.chunks(BATCH))
}

/// The number of rows that a query finds at some places of one shard.
fn select(places: &[Place], table: Rel, target: &Target, end: &str) -> Result<u64, OrochiError> {
    let (name, alias) = (table.sql_name(), part::alias(target.map.version, 0));
    let statement = &format!(
        "SELECT FROM {name} AS {alias} WHERE tableoid OPERATOR(pg_catalog.=) $1::pg_catalog.text::pg_catalog.oid \
         AND ctid OPERATOR(pg_catalog.=) ANY ($2::pg_catalog.text::pg_catalog.tid[]){end}"
    );
    let tids: Vec<_> = places.iter().map(|(.., (block, offset))| format!("\"({block},{offset})\"")).collect();
    let (node, partition, _) = places[0];
    let parameters = &[partition.to_string(), format!("{{{}}}", tids.join(","))].map(|t| CString::new(t).ok());
    let order = Order { node, statement, parameters, rows: std::ptr::null_mut(), is_planned: false };
    // SAFETY: nobody wants the rows.
    Ok(unsafe { run::on_nodes(target, &[order], None)? }.iter().sum())
}

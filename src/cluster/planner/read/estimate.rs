//! Costs of reading other nodes, and the size of a distributed table.

use crate::pg::catalog::types;
use crate::pg::node::{EntryKind, Planner, PlannerRel, Ref, costs, set};
use crate::pg::pg_sys::{self, Cost, Path};
use crate::pg::{LockMode, OpenRel};

/// Rows of a table that has no shard here and was never analysed.
pub const UNKNOWN_ROWS: f64 = 1000.0;
/// PostgreSQL assumes this size for a smaller heap that was never vacuumed or analysed, and autovacuum never visits shards of a few rows.
pub const ASSUMED_PAGES: pg_sys::BlockNumber = 10;

/// A cached query on one node.
pub fn lookup_cost() -> Cost {
    10.0 * costs::seq_page_cost()
}

/// A query on all nodes, with their snapshots.
pub fn fan_out_cost() -> Cost {
    10.0 * lookup_cost()
}

pub fn transfer_cost(rows: f64) -> Cost {
    rows * 10.0 * costs::cpu_tuple_cost()
}

/// The same in encoded batches, which also hold the coordinator's own rows. Wide rows cost more, but less than as text.
pub fn batch_transfer_cost(rows: f64, width: i32) -> Cost {
    encoding_cost(rows, width).min(transfer_cost(rows) / 2.0)
}

fn encoding_cost(rows: f64, width: i32) -> Cost {
    2.0 * tuple_cost(rows) * width_factor(width)
}

/// Delivering so many rows to nodes in batches, and planning a query for them there.
pub fn exchange_cost(rows: f64, width: i32) -> Cost {
    3.0 * fan_out_cost() + encoding_cost(rows, width)
}

/// The same for all nodes at once, of which the busiest gets this share of the rows and reads them. The coordinator relays the batches.
pub fn repartition_cost(rows: f64, share: f64, width: i32) -> Cost {
    exchange_cost(rows * share, width) + tuple_cost(rows * share) + operator_cost(rows) * width_factor(width)
}

/// How much more it costs to send a row of so many bytes than an empty one.
pub fn width_factor(width: i32) -> f64 {
    1.0 + f64::from(width) / 100.0
}

pub fn tuple_cost(rows: f64) -> Cost {
    rows * costs::cpu_tuple_cost()
}

/// Finding the first `limit` of so many rows, as PostgreSQL estimates it.
pub fn sort_cost(rows: f64, limit: f64) -> Cost {
    operator_cost(2.0 * rows * (2.0 * limit).max(2.0).log2())
}

pub fn operator_cost(rows: f64) -> Cost {
    rows * costs::cpu_operator_cost()
}

/// The actual number of pages in the query's tables on this node.
pub fn local_pages(root: Planner) -> f64 {
    let is_assumed =
        |rel: &PlannerRel| rel.entry_kind() == EntryKind::Relation && rel.pages == ASSUMED_PAGES && !rel.is_dummy();
    let missing = root.base_rels().into_iter().filter(is_assumed).map(|rel| {
        let table = OpenRel::table(root.entry(rel).relid, LockMode::NoLock);
        // SAFETY: the table is open.
        let is_heap = unsafe { (*table.rel().raw()).rd_tableam == pg_sys::GetHeapamTableAmRoutine() };
        if is_heap { ASSUMED_PAGES.saturating_sub(table.rel().physical_blocks()) } else { 0 }
    });
    root.total_table_pages - missing.map(f64::from).sum::<f64>()
}

/// Estimates a whole table as `scale` times its local shards, or from the parent's statistics if none of them is read.
pub fn set_table_size(root: Planner, rel: PlannerRel, local: Option<Ref<Path>>, scale: f64) {
    let (tuples, rows, width) = match local {
        Some(local) => (rel.tuples * scale, local.rows * scale, rel.target().width),
        None => {
            let measured = OpenRel::table(root.entry(rel).relid, LockMode::NoLock).rel().measured_rows();
            let tuples = measured.map(|(_, rows)| rows).filter(|rows| *rows > 0.0).unwrap_or(UNKNOWN_ROWS);
            let widths = rel
                .target()
                .expressions()
                .into_iter()
                .map(|column| types::average_width(column.result_type(), column.typmod()));
            (tuples, tuples * root.selectivity(rel.restrictions().into_iter().map(Ref::node)), widths.sum())
        }
    };
    set!(rel, tuples = tuples);
    set!(rel.target(), width = width);
    rel.set_rows(rows);
}

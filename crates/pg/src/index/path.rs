//! What the planner knows about an index path that is ordered by a distance operator.

use crate::OpenRel;
use crate::pg_sys::{self, IndexPath, PlannerInfo};

/// How many rows the query is expected to fetch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Demand {
    All,
    Rows(f64),
    /// The planner's guess for a LIMIT that is not a constant.
    Fraction(f64),
}

pub struct OrderedPath {
    pub index: OpenRel,
    pub index_tuples: f64,
    pub index_pages: f64,
    /// Rows that pass the quals.
    pub rows: f64,
    pub demand: Demand,
    /// Whether sequential scans or sorts are disabled.
    pub is_forced: bool,
    pub table_pages_per_row: f64,
    pub seq_scan_cost: f64,
    pub random_page_cost: f64,
    pub operator_cost: f64,
}

impl OrderedPath {
    /// `None` unless the path is ordered by exactly one distance.
    ///
    /// # Safety
    /// The arguments must be those of `amcostestimate`.
    pub unsafe fn new(root: *mut PlannerInfo, path: *mut IndexPath) -> Option<Self> {
        // SAFETY: an index path points to its index and that to its table, both locked by the planner. Every query
        // level has a parse tree. The settings belong to this process.
        unsafe {
            (*path).indexorderbys.as_ref().filter(|orders| orders.length == 1)?;
            let index = &*(*path).indexinfo;
            let table = &*index.rel;
            let mut levels = std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref());
            let has_limit = levels.any(|level| !(*level.parse).limitCount.is_null());
            let is_whole_table = table.reloptkind == pg_sys::RelOptKind::RELOPT_BASEREL;
            let demand = match (*root).tuple_fraction {
                fraction if !has_limit || fraction <= 0.0 => Demand::All,
                fraction if fraction < 1.0 => Demand::Fraction(fraction),
                limit if is_whole_table && limit >= table.tuples => Demand::All,
                limit => Demand::Rows(limit),
            };
            let mut random_page_cost = 0.0;
            pg_sys::get_tablespace_page_costs(index.reltablespace, &mut random_page_cost, std::ptr::null_mut());
            let pages = f64::from(table.pages);
            Some(Self {
                index: OpenRel::locked(index.indexoid)?,
                index_tuples: index.tuples.max(1.0),
                index_pages: index.pages.into(),
                rows: (*path).path.rows.max(1.0),
                demand,
                is_forced: !pg_sys::enable_seqscan || !pg_sys::enable_sort,
                table_pages_per_row: pages / table.tuples.max(1.0),
                seq_scan_cost: (pages * pg_sys::seq_page_cost + table.tuples * pg_sys::cpu_tuple_cost).max(1.0),
                random_page_cost,
                operator_cost: pg_sys::cpu_operator_cost,
            })
        }
    }
}

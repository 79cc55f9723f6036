//! Planning of scans that cover partitions which the planner has not expanded.

use super::{Nil, NodeList, NodeRef, Planner, PlannerRel, Ref, Relids, construct, field, make, nodes, set};
use crate::catalog::RelKind;
use crate::pg_sys::{self, Oid, RangeTblEntry, RelOptKind};
use crate::{LockMode, OpenRel, Rel};

/// The planner's estimate of a table's pages and rows.
pub fn estimate_size(table: Rel) -> (u32, f64) {
    let (mut pages, mut rows) = (0, 0.0);
    // SAFETY: the table is open, the cache of column widths is optional, and the rest are outputs.
    unsafe { pg_sys::estimate_rel_size(table.raw(), std::ptr::null_mut(), &mut pages, &mut rows, &mut 0.0) };
    (pages, rows)
}

impl Ref<RangeTblEntry> {
    /// Whether it comes from [`Planner::depend_on_partitions`], and so took no time to plan.
    pub fn is_only_locked(self) -> bool {
        self.is_relation() && field!(self.eref).is_some_and(|names| names.colnames.is_null())
    }

    /// The tables that a custom scan of this entry has to read; empty for an ordinary scan.
    pub fn covered_tables(self) -> NodeList {
        nodes!(self.coltypes)
    }

    // PRIVATE: [planner] Stores a scan's tables in the `coltypes` of a table's range table entry.
    // Check: `add_rte_to_flat_rtable` drops the field.
    /// The entry of a table does not use `coltypes`, and the finished plan drops it.
    pub fn set_covered_tables(self, tables: impl IntoIterator<Item = Oid>) {
        set!(self, coltypes = NodeList::of_oids(tables));
    }
}

impl Planner {
    /// The parent of a member, its parent, and so on.
    pub fn append_ancestors(self, member: PlannerRel) -> impl Iterator<Item = PlannerRel> {
        std::iter::successors(Some(member), move |rel| Some(self.append_parent(*rel)?.0)).skip(1)
    }

    /// The partitions of a relation in the order of their bounds, without the default one, which would be last.
    pub fn partitions(&self, rel: PlannerRel) -> &[Oid] {
        if rel.nparts <= 0 {
            return &[];
        }
        let table = OpenRel::table(self.entry(rel).relid, LockMode::NoLock);
        // SAFETY: a relation with partitions is in the planner's directory, which keeps its descriptor until planning ends.
        unsafe {
            let found = &*pg_sys::PartitionDirectoryLookup((*self.glob).partition_directory, table.rel().raw());
            let count = usize::try_from((*found.boundinfo).default_index).unwrap_or(found.nparts as usize);
            std::slice::from_raw_parts(found.oids, count)
        }
    }

    /// The partitions of an unexpanded relation that its constant restrictions leave.
    pub fn prune(self, rel: PlannerRel) -> Vec<Oid> {
        assert!(!rel.part_scheme.is_null());
        // SAFETY: the relation has its partitioning, and the result is null or a new set.
        let live = Relids(unsafe { Ref::new(pg_sys::prune_append_rel_partitions(rel.raw())) });
        let all = self.partitions(rel);
        live.iter().filter_map(|position| all.get(position as usize).copied()).collect()
    }

    /// Estimates the rows and the width of a table's scan from the size of the table.
    pub fn set_table_size(self, rel: PlannerRel, tuples: f64) {
        assert!(self.entry(rel).is_relation());
        set!(rel, tuples = tuples);
        // SAFETY: the relation is a table of this query.
        unsafe { pg_sys::set_baserel_size_estimates(self.raw(), rel.raw()) };
    }

    // PRIVATE: [planner] Points a range table entry at a partition while a selectivity is estimated.
    // Check: `examine_simple_variable`.
    /// How many rows of a locked partition meet conditions on `rel`, by its own statistics. Both must have the same columns.
    pub fn rows_in(self, rel: PlannerRel, partition: Rel, conditions: &[NodeRef]) -> f64 {
        let (entry, (_, rows)) = (self.entry(rel), estimate_size(partition));
        let (table, tuples, statistics) = (entry.relid, rel.tuples, nodes!(rel.statlist));
        set!(entry, relid = partition.oid());
        set!(rel, tuples = rows, statlist = Nil);
        let selectivity = self.selectivity(conditions.iter().copied());
        set!(entry, relid = table);
        set!(rel, tuples = tuples, statlist = statistics);
        rows * selectivity
    }

    // PRIVATE: [planner] Adds range table entries that no node scans, so that a plan locks and depends on their tables.
    // Check: `add_rtes_to_flat_rtable`, `AcquireExecutorLocks`.
    /// Makes the plan lock these partitions before each execution, and depend on them. Only once all paths exist.
    pub fn depend_on_partitions(self, partitions: impl IntoIterator<Item = Oid>) {
        let name = construct::alias(c"chunk", []);
        for partition in partitions {
            let (kind, lock) = (RelKind::TABLE.raw(), LockMode::AccessShare.raw());
            self.query().add_entry(make!(
                RangeTblEntry,
                relid = partition,
                relkind = kind,
                rellockmode = lock,
                eref = name
            ));
        }
    }
}

impl PlannerRel {
    /// The positions of the partitions that pruning has left.
    pub fn live_partitions(self) -> Relids {
        super::relids!(self.live_parts)
    }

    // PRIVATE: [planner] Removes a partition from `live_parts` while the planner iterates over that set.
    // Check: `expand_partitioned_rtentry`, `bms_del_member`.
    /// Keeps the planner from expanding a partition. Only while it expands an earlier one of this relation.
    pub fn skip_partition(self, position: i32) {
        // SAFETY: the earlier partition stays a member, so the set that the planner iterates over is changed in place.
        unsafe { (*self.raw()).live_parts = pg_sys::bms_del_member(self.live_parts, position) };
    }

    // PRIVATE: [planner] Changes a member's `reloptkind`, to exempt its scan from run-time pruning.
    // Check: `make_partition_pruneinfo`; `create_append_plan` plans the children first.
    /// Run-time pruning considers only the scans of members. Call it while this one's plan is created, which precedes its Append.
    pub fn exempt_from_pruning(self) {
        set!(self, reloptkind = RelOptKind::RELOPT_BASEREL);
    }
}

//! Planner hooks for paths and statistics.

use super::PREVIOUS;
use crate::columnar::am;
use crate::columnar::stripe::summaries;
use crate::execution::heap_planning;
use crate::hypertable::scans;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, AttrNumber, GroupPathExtraData, Index, JoinPathExtraData, JoinType, List, Oid, PlannerInfo, RTEKind,
    RangeTblEntry, RelOptInfo, RelOptKind, UpperRelationKind, VariableStatData,
};
use crate::{cluster, execution, functions, planner};
use pgrx::pg_guard;

pub unsafe extern "C-unwind" fn set_rel_pathlist(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    index: Index,
    entry: *mut RangeTblEntry,
) {
    // SAFETY: the planner passes a base relation of `root` with its range table entry, and holds its lock. This frame owns nothing.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.set_rel_pathlist) {
            previous(root, rel, index, entry);
        }
        if RelKind::new((*entry).relkind) == RelKind::PARTITIONED_TABLE && !Ref::of(entry).covered_tables().is_empty() {
            reserve::require();
            scans::ordered::set_paths(root, rel);
        }
        if !cluster::metadata::map::is_absent() && unsharded::may_be(&*entry) {
            reserve::require();
            if cluster::planner::set_unsharded_paths(root, rel) {
                return;
            }
        }
        if (*entry).rtekind == RTEKind::RTE_RELATION
            && RelKind::new((*entry).relkind) != RelKind::PARTITIONED_TABLE
            && uses_columnar((*entry).relid)
        {
            reserve::require();
            plan_columnar_scan(root, rel, index, entry);
        } else {
            if heap_planning::may_concern() && (*entry).rtekind == RTEKind::RTE_RELATION && !(*entry).inh {
                reserve::require();
                heap_planning::set_paths(root, rel);
            }
            if (*entry).inh && !(*rel).partial_pathlist.is_null() && execution::planning::has_scans() {
                reserve::require();
                limit_workers(root, rel);
            }
            planner::decorrelation::correct_groups(root, rel, entry);
            let is_partitioned = RelKind::new((*entry).relkind) == RelKind::PARTITIONED_TABLE
                && (*entry).rtekind == RTEKind::RTE_RELATION;
            if (*rel).part_scheme.as_ref().is_some_and(|scheme| scheme.strategy as u8 == b'h') {
                reserve::require();
                cluster::planner::changing_keys::prevent_pruning(root, rel);
            }
            if (is_partitioned || (*entry).rtekind == RTEKind::RTE_SUBQUERY) && !cluster::metadata::map::is_absent() {
                reserve::require();
                cluster::planner::set_rel_pathlist(root, rel);
            }
            if (*entry).rtekind == RTEKind::RTE_FUNCTION && cluster::executor::exchange::statistics::may_concern() {
                reserve::require();
                cluster::planner::set_exchange_paths(root, rel);
            }
            if is_partitioned
                && (*rel).reloptkind == RelOptKind::RELOPT_OTHER_MEMBER_REL
                && !(*root).query_pathkeys.is_null()
            {
                reserve::require();
                scans::unions::keep_chunk_order(root, rel);
            }
        }
    }
}

/// True if a relation that the planner has open is a columnar table. Not guarded, because every scan of every query asks.
///
/// # Safety
/// `relation` must be the OID of a relation on which a lock is held. No caller may own anything.
unsafe fn uses_columnar(relation: Oid) -> bool {
    if !am::is_in_use() {
        return false;
    }
    // SAFETY: the planner has locked the relation, and the reference is released.
    unsafe {
        let relation = unguarded::RelationIdGetRelation(relation);
        if relation.is_null() {
            return false;
        }
        let columnar = am::is_columnar_raw(relation);
        unguarded::RelationClose(relation);
        columnar
    }
}

/// # Safety
/// The arguments must be those of a running `set_rel_pathlist_hook`.
#[pg_guard]
unsafe extern "C-unwind" fn plan_columnar_scan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    index: Index,
    entry: *mut RangeTblEntry,
) {
    // SAFETY: `rel` is the base relation of `root` with this index and entry, and the hook has checked that it is columnar.
    unsafe { execution::planning::set_rel_pathlist(root, rel, index, entry) }
}

/// # Safety
/// The arguments must be those of a running `set_rel_pathlist_hook`.
#[pg_guard]
unsafe extern "C-unwind" fn limit_workers(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: `rel` is a relation of `root`, whose paths the hook may change.
    unsafe { execution::planning::limit_workers(root, rel) }
}

pub unsafe extern "C-unwind" fn join_search(
    root: *mut PlannerInfo,
    levels: i32,
    relations: *mut List,
) -> *mut RelOptInfo {
    // SAFETY: `relations` lists the relations of `root` to join, and the fallback is that of `make_rel_from_joinlist`.
    unsafe {
        let previous = PREVIOUS.get().and_then(|p| p.join_search);
        if execution::planning::has_scans() {
            planner::join_sizes::correct(root, relations);
            if previous.is_none()
                && let Some(join) = Ref::new(planner::join_search::search(root, relations))
            {
                return join.raw();
            }
        }
        match previous {
            Some(previous) => previous(root, levels, relations),
            None if pg_sys::enable_geqo && levels >= pg_sys::geqo_threshold => unguarded::geqo(root, levels, relations),
            None => unguarded::standard_join_search(root, levels, relations),
        }
    }
}

pub unsafe extern "C-unwind" fn set_join_pathlist(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the three relations belong to `root`, and `extra` lives until the hook returns. This frame owns nothing.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.set_join_pathlist) {
            previous(root, output, outer, inner, kind, extra);
        }
        if execution::planning::has_scans() {
            planner::join_sizes::lower_bound::apply(output, outer, inner, kind);
            execution::vector_join::planning::add_paths(root, output, outer, inner, kind, extra);
            execution::vector_unnest::planning::add_paths(root, output, outer, inner, kind, extra);
        }
        if cluster::planner::is_in_use() {
            reserve::require();
            cluster::planner::add_join_paths(root, output, outer, inner, kind, extra);
        }
    }
}

pub unsafe extern "C-unwind" fn create_upper_paths(
    root: *mut PlannerInfo,
    stage: UpperRelationKind::Type,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut std::ffi::c_void,
) {
    // SAFETY: the relations belong to `root`. `extra` is read only for grouping, where it is a `GroupPathExtraData`.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.create_upper_paths) {
            previous(root, stage, input, output, extra);
        }
        let ours = matches!(
            stage,
            UpperRelationKind::UPPERREL_GROUP_AGG
                | UpperRelationKind::UPPERREL_DISTINCT
                | UpperRelationKind::UPPERREL_ORDERED
                | UpperRelationKind::UPPERREL_WINDOW
                | UpperRelationKind::UPPERREL_FINAL
        );
        if ours && execution::planning::has_scans() {
            plan_upper(root, stage, input, output, extra.cast());
        }
        if !cluster::metadata::map::is_absent() {
            reserve::require();
            cluster::planner::add_upper_paths(root, stage, input, output);
        }
    }
}

/// # Safety
/// The arguments must be those of a running `create_upper_paths_hook`.
#[pg_guard]
unsafe extern "C-unwind" fn plan_upper(
    root: *mut PlannerInfo,
    stage: UpperRelationKind::Type,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut GroupPathExtraData,
) {
    // SAFETY: each of these stages has an input and an output relation in `root`, and only grouping reads `extra`.
    unsafe {
        let (planner, from, to) = (Ref::of(root), Ref::of(input), Ref::of(output));
        if stage == UpperRelationKind::UPPERREL_FINAL {
            return execution::vector_sort::planning::add_limit_paths(planner, from, to);
        }
        if !execution::batch_path::repays_setup(planner, from) {
            return;
        }
        // PostgreSQL has rebuilt the Append paths for the query's target list.
        execution::planning::limit_workers(root, input);
        match stage {
            UpperRelationKind::UPPERREL_ORDERED => {
                execution::vector_top_n::planning::add_paths(root, input, output);
                execution::vector_sort::planning::add_paths(planner, from, to);
            }
            UpperRelationKind::UPPERREL_WINDOW => execution::vector_window::planning::add_paths(planner, from, to),
            UpperRelationKind::UPPERREL_DISTINCT => {
                execution::vector_aggregate::planning::add_distinct_paths(root, input, output);
                execution::vector_top_n::planning::add_distinct_paths(root, input, output);
                execution::vector_sort::planning::add_distinct_paths(planner, from, to);
            }
            _ => execution::vector_aggregate::planning::add_paths(root, input, output, extra),
        }
    }
}

pub unsafe extern "C-unwind" fn get_relation_info(
    root: *mut PlannerInfo,
    relation: Oid,
    is_parent: bool,
    rel: *mut RelOptInfo,
) {
    // SAFETY: `rel` is a base relation of `root`, so `relid` is within `simple_rte_array` and the range table is not empty.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.get_relation_info) {
            previous(root, relation, is_parent, rel);
        }
        let entry = || &**(*root).simple_rte_array.add((*rel).relid as usize);
        if !cluster::metadata::map::is_absent() {
            cluster::metadata::placement::cutover::before_expanding(relation);
            if unsharded::may_be(entry()) {
                cluster::planner::describe_unsharded(relation, rel);
            }
            if RelKind::new(entry().relkind) == RelKind::SEQUENCE {
                cluster::sequences::calls::rewrite::check_scan(relation);
            }
        }
        if RelKind::new(entry().relkind) == RelKind::PARTITIONED_TABLE {
            reserve::require();
            crate::hypertable::stale_plans::record_chunks(root, relation, is_parent);
        }
        let is_columnar = !is_parent && uses_columnar(relation);
        let is_analytical = is_columnar || heap_planning::note_index(Ref::of(rel));
        if is_analytical {
            heap_planning::note_analytical_table();
        }
        if !entry().securityQuals.is_null() && (is_parent || is_analytical) {
            reserve::require();
            if is_analytical || heap_planning::has_batch_members(relation) {
                execution::columnar_scan::alternatives::hash_policies(root, rel);
            }
        }
        if is_parent && (*rel).reloptkind == RelOptKind::RELOPT_BASEREL {
            reserve::require();
            functions::bucket_pruning::add_predicates(root, rel);
        }
        if is_parent {
            reserve::require();
            crate::hypertable::now::add_constants(root, rel);
            scans::ordered::consider(root, rel);
        }
        if is_columnar && (*rel).reloptkind == RelOptKind::RELOPT_OTHER_MEMBER_REL {
            reserve::require();
            scans::groups::consider(root, rel);
        }
        if !(*rel).indexlist.is_null() && (*(*(*root).parse).rtable).length > 1 {
            planner::join_sizes::composite_keys::describe(root, rel);
        }
        if !(*rel).indexlist.is_null() && am::is_in_use() {
            execution::packed_scan::planning::restrict_paths(relation, rel);
        }
        if crate::ann::recall::is_measuring() {
            crate::ann::recall::hide_other_indexes(rel);
        }
    }
}

pub unsafe extern "C-unwind" fn get_relation_stats(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: AttrNumber,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: `entry` is in the range table of `root`, which holds its lock, and `variable` is the planner's output structure.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.get_relation_stats)
            && previous(root, entry, attribute, variable)
        {
            return true;
        }
        if RelKind::new((*entry).relkind) == RelKind::PARTITIONED_TABLE && cluster::planner::is_in_use() {
            return cluster::planner::describe_key(root, entry, attribute, variable);
        }
        if (*entry).rtekind == RTEKind::RTE_FUNCTION && cluster::executor::exchange::statistics::may_concern() {
            return cluster::executor::exchange::statistics::describe_column(entry, attribute, variable);
        }
        let relation = (*entry).relid;
        let described = match (*entry).rtekind {
            RTEKind::RTE_CTE | RTEKind::RTE_SUBQUERY => execution::planning::has_scans(),
            _ => summaries::is_noted(relation) && uses_columnar(relation),
        };
        described && describe_variable(root, entry, attribute, variable)
    }
}

/// # Safety
/// The arguments must be those of a running `get_relation_stats_hook`.
#[pg_guard]
unsafe extern "C-unwind" fn describe_variable(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: AttrNumber,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: `entry` belongs to `root`, and the hook may fill `variable`.
    unsafe { planner::statistics::describe_variable(root, entry, attribute, variable) }
}

pub unsafe extern "C-unwind" fn get_attavgwidth(relation: Oid, attribute: AttrNumber) -> i32 {
    // SAFETY: the previous hook takes plain values, and the planner asks only about relations that it has locked.
    unsafe {
        let known = PREVIOUS.get().and_then(|p| p.get_attavgwidth).map_or(0, |previous| previous(relation, attribute));
        let ours = known <= 0 && summaries::is_noted(relation) && uses_columnar(relation);
        if ours { average_width(relation, attribute) } else { known }
    }
}

#[pg_guard]
extern "C-unwind" fn average_width(relation: Oid, attribute: AttrNumber) -> i32 {
    planner::statistics::average_width(relation, attribute)
}

//! Handles for the planner's state. They are valid while their query is being planned.

use super::{NodeList, NodeRef, Ref, Relids, children, field, items, list_of, relids};
use crate::catalog::statistic::DEFAULT_DISTINCT_VALUES;
use crate::compat;
use crate::ffi::externs;
use crate::pg_sys::{
    self, Oid, Path, PathTarget, PlanRowMark, PlannerInfo, Query, RangeTblEntry, RelOptInfo, RestrictInfo,
};
use std::ptr::null_mut;

/// The planner's state for one query level.
pub type Planner = Ref<PlannerInfo>;
pub type PlannerRel = Ref<RelOptInfo>;

impl Planner {
    /// State that is only good for [`Self::fold`], with the values of a statement's parameters.
    pub fn for_folding(parameters: Option<Ref<pg_sys::ParamListInfoData>>) -> Self {
        let bound = parameters.map_or(null_mut(), Ref::raw);
        // SAFETY: both structures have their tags, and all other pointers are null.
        unsafe {
            let global = pg_sys::PlannerGlobal {
                type_: pg_sys::NodeTag::T_PlannerGlobal,
                boundParams: bound,
                ..Default::default()
            };
            Ref::alloc(PlannerInfo {
                type_: pg_sys::NodeTag::T_PlannerInfo,
                glob: Ref::alloc(global).raw(),
                ..Default::default()
            })
        }
    }

    pub fn query(self) -> Ref<Query> {
        field!(self.parse).unwrap_or_else(|| unreachable!("planner state without a query"))
    }

    /// The range table entry of a base relation.
    pub fn entry(self, rel: PlannerRel) -> Ref<RangeTblEntry> {
        self.query().entry(rel.index()).unwrap_or_else(|| unreachable!("not a base relation"))
    }

    /// The table, subquery or partition with a range table index.
    #[inline]
    pub fn rel_at(self, index: i32) -> Option<PlannerRel> {
        let exists = (0..self.simple_rel_array_size).contains(&index) && !self.simple_rel_array.is_null();
        // SAFETY: the index is within the array, whose elements are null or relations.
        exists.then(|| unsafe { Ref::new(*self.simple_rel_array.add(index as usize)) })?
    }

    /// `None` also before the planner has set up its base relations.
    #[inline]
    pub fn entry_at(self, index: i32) -> Option<Ref<RangeTblEntry>> {
        let exists = (0..self.simple_rel_array_size).contains(&index) && !self.simple_rte_array.is_null();
        // SAFETY: the index is within the array, whose elements are null or range table entries.
        exists.then(|| unsafe { Ref::new(*self.simple_rte_array.add(index as usize)) })?
    }

    /// The target of an upper relation, once the planner has chosen it.
    pub fn upper_target(self, stage: pg_sys::UpperRelationKind::Type) -> Option<Ref<PathTarget>> {
        // SAFETY: a pointer field of a handle's structure.
        unsafe { Ref::new(self.upper_targets[stage as usize]) }
    }

    /// The upper relations that exist for a stage.
    pub fn upper_rels_of(self, stage: pg_sys::UpperRelationKind::Type) -> NodeList {
        // SAFETY: a list field of a handle's structure.
        unsafe { NodeList::new(self.upper_rels[stage as usize]) }
    }

    /// The relation for the query's result.
    pub fn final_rel(self) -> PlannerRel {
        // SAFETY: returns the existing relation, or creates it.
        unsafe { Ref::of(pg_sys::fetch_upper_rel(self.raw(), pg_sys::UpperRelationKind::UPPERREL_FINAL, null_mut())) }
    }

    /// What ties a partition or a branch of UNION ALL to its parent.
    pub fn append_link(self, member: PlannerRel) -> Option<Ref<pg_sys::AppendRelInfo>> {
        let exists = member.index() < self.simple_rel_array_size && !self.append_rel_array.is_null();
        // SAFETY: the array is as long as `simple_rel_array`, and its elements may be null.
        exists.then(|| unsafe { Ref::new(*self.append_rel_array.add(member.relid as usize)) })?
    }

    /// The parent of a partition or of a branch of UNION ALL, and the link to it.
    pub fn append_parent(self, member: PlannerRel) -> Option<(PlannerRel, Ref<pg_sys::AppendRelInfo>)> {
        let link = self.append_link(member)?;
        Some((self.rel_at(link.parent_relid.cast_signed())?, link))
    }

    /// Whether the conditions of a base relation contradict each other or its constraints.
    pub fn has_contradictory_quals(self, rel: PlannerRel) -> bool {
        let entry = self.entry(rel).raw();
        // A member of a UNION ALL does not keep the conditions that excluded it.
        if let Some(link) = self.append_link(rel)
            && let Some(parent) = self.rel_at(link.parent_relid.cast_signed())
            // SAFETY: the parent, the entry and the link are those of the relation.
            && !unsafe { externs::apply_child_basequals(self.raw(), parent.raw(), rel.raw(), entry, link.raw()) }
        {
            return true;
        }
        // SAFETY: the entry is that of the relation.
        unsafe { pg_sys::relation_excluded_by_constraints(self.raw(), rel.raw(), entry) }
    }

    /// The relations that an expression refers to.
    pub fn relids_of(self, expression: NodeRef) -> Relids {
        // SAFETY: reads a handle's tree, and returns null or a new set.
        Relids(unsafe { Ref::new(pg_sys::pull_varnos(self.raw(), expression.raw())) })
    }

    /// Whether a parallel worker may evaluate an expression or a list of them.
    pub fn is_parallel_safe(self, expression: impl Into<Option<NodeRef>>) -> bool {
        // SAFETY: reads a handle's tree and the catalog.
        expression.into().is_none_or(|node| unsafe { pg_sys::is_parallel_safe(self.raw(), node.raw()) })
    }

    /// Like [`Self::fold`], but also evaluates stable functions and all bound parameters.
    pub fn estimate(self, expression: NodeRef) -> NodeRef {
        // SAFETY: returns a new well-formed expression.
        unsafe { NodeRef::new(pg_sys::estimate_expression_value(self.raw(), expression.raw())) }.unwrap_or(expression)
    }

    /// The items of GROUP BY that are not redundant.
    pub fn group_clauses(self) -> NodeList {
        // SAFETY: one of two list fields of this state.
        unsafe { NodeList::new(compat::group_clauses(self.raw())) }
    }

    /// All tables and subqueries, including partitions.
    pub fn base_rels(self) -> Vec<PlannerRel> {
        // SAFETY: the array has this many entries, each null or a relation.
        (0..self.simple_rel_array_size as usize)
            .filter_map(|index| unsafe { Ref::new(*self.simple_rel_array.add(index)) })
            .collect()
    }

    /// Whether a relation joins all tables of the query.
    pub fn is_covered_by(self, rel: PlannerRel) -> bool {
        relids!(self.all_baserels).is_subset(relids!(rel.relids))
    }

    /// Whether the query neither locks nor modifies the rows that it reads.
    pub fn only_reads(self) -> bool {
        matches!(self.query().commandType, pg_sys::CmdType::CMD_SELECT | pg_sys::CmdType::CMD_INSERT)
            && self.rowMarks.is_null()
    }

    pub fn row_mark(self, rel: PlannerRel) -> Option<Ref<PlanRowMark>> {
        items!(self.rowMarks, PlanRowMark).find(|mark| mark.rti == rel.relid)
    }

    /// The owner of the view through which a table is read; invalid for the current user.
    pub fn reader(self, rel: PlannerRel) -> Oid {
        // SAFETY: the entry is that of the relation.
        unsafe { compat::reader(rel.raw(), self.entry(rel).raw()) }
    }

    /// Whether a PARAM_EXEC is the result of an uncorrelated subquery of this level.
    pub fn is_subquery_result(self, parameter: i32) -> bool {
        // SAFETY: `setParam` is a list of integers.
        items!(self.init_plans, SubPlan).any(|plan| unsafe { compat::int_list(plan.setParam) }.contains(&parameter))
    }

    /// Constant folding.
    pub fn fold(self, expression: NodeRef) -> NodeRef {
        // SAFETY: returns a new well-formed expression.
        unsafe { NodeRef::new(pg_sys::eval_const_expressions(self.raw(), expression.raw())) }.unwrap_or(expression)
    }

    /// The estimated fraction of rows that meet conditions of this query.
    pub fn selectivity(self, conditions: impl IntoIterator<Item = NodeRef>) -> f64 {
        // SAFETY: reads statistics, and raises an error for a column that the query does not have.
        unsafe {
            pg_sys::clauselist_selectivity(self.raw(), list_of(conditions), 0, pg_sys::JoinType::JOIN_INNER, null_mut())
        }
    }

    /// The estimated number of distinct keys among so many rows.
    pub fn group_count(self, keys: &[NodeRef], rows: f64) -> f64 {
        if keys.iter().any(|key| key.has_set_operation_columns()) {
            return rows.clamp(1.0, DEFAULT_DISTINCT_VALUES);
        }
        // SAFETY: reads statistics; the last two arguments are optional.
        unsafe {
            pg_sys::estimate_num_groups(
                self.raw(),
                list_of(keys.iter().copied()),
                rows.max(1.0),
                null_mut(),
                null_mut(),
            )
        }
    }

    /// A path target of expressions, each with its sort or group reference or 0.
    pub fn target(self, columns: impl IntoIterator<Item = (NodeRef, u32)>) -> Ref<PathTarget> {
        // SAFETY: fills a new target with expressions from handles.
        unsafe {
            let target = pg_sys::create_empty_pathtarget();
            columns
                .into_iter()
                .for_each(|(value, reference)| pg_sys::add_column_to_pathtarget(target, value.raw(), reference));
            Ref::of(pg_sys::set_pathtarget_cost_width(self.raw(), target))
        }
    }

    /// The items of GROUP BY that are not redundant, each with its expression.
    pub fn group_keys(self) -> Vec<(Ref<pg_sys::SortGroupClause>, NodeRef)> {
        let with_value = |clause: Ref<pg_sys::SortGroupClause>| {
            let target = items!(self.processed_tlist, TargetEntry)
                .find(|target| target.ressortgroupref == clause.tleSortGroupRef)?;
            Some((clause, target.value()))
        };
        self.group_clauses().items().filter_map(with_value).collect()
    }
}

impl PlannerRel {
    /// The range table index of a base relation.
    pub fn index(self) -> i32 {
        self.relid.cast_signed()
    }

    pub fn restrictions(self) -> Vec<Ref<RestrictInfo>> {
        items!(self.baserestrictinfo, RestrictInfo).collect()
    }

    pub fn target(self) -> Ref<PathTarget> {
        field!(self.reltarget).unwrap_or_else(|| unreachable!("relation without a target"))
    }

    /// Whether the planner has proven it empty.
    pub fn is_dummy(self) -> bool {
        // SAFETY: only reads the relation's first path.
        unsafe { pg_sys::is_dummy_rel(self.raw()) }
    }

    /// A handle is invalid once `add_path` has rejected its path.
    pub fn paths(self) -> Vec<Ref<Path>> {
        // SAFETY: every member of the list starts with a Path.
        children!(self.pathlist).into_iter().map(|path| unsafe { Ref::of(path.raw()) }).collect()
    }

    pub fn partial_paths(self) -> Vec<Ref<Path>> {
        // SAFETY: every member of the list starts with a Path.
        children!(self.partial_pathlist).into_iter().map(|path| unsafe { Ref::of(path.raw()) }).collect()
    }

    /// Replaces all paths without freeing any.
    pub fn set_paths(self, paths: impl IntoIterator<Item = Ref<Path>>, partial: impl IntoIterator<Item = Ref<Path>>) {
        let lists = (list_of(paths.into_iter().map(Ref::node)), list_of(partial.into_iter().map(Ref::node)));
        // SAFETY: both fields get lists of well-formed paths.
        unsafe { ((*self.raw()).pathlist, (*self.raw()).partial_pathlist) = lists };
    }

    pub fn set_rows(self, rows: f64) {
        // SAFETY: an estimate, which may have any value.
        unsafe { (*self.raw()).rows = pg_sys::clamp_row_est(rows) };
    }

    pub fn forbid_parallelism(self) {
        // SAFETY: only makes the planner consider fewer paths.
        unsafe { ((*self.raw()).consider_parallel, (*self.raw()).partial_pathlist) = (false, null_mut()) };
    }

    /// Makes a copied relation the parent of its paths, and selects the cheapest.
    pub fn adopt_paths(self) {
        // SAFETY: the parent is a handle's relation, and `set_cheapest` gets one that has paths.
        unsafe {
            self.paths().into_iter().chain(self.partial_paths()).for_each(|path| (*path.raw()).parent = self.raw());
            if !self.pathlist.is_null() {
                pg_sys::set_cheapest(self.raw());
            }
        }
    }
}

impl Ref<PathTarget> {
    pub fn expressions(self) -> Vec<NodeRef> {
        children!(self.exprs)
    }
}

impl Ref<Path> {
    /// The tables that a parameterised path needs values from.
    pub fn required_outer(self) -> Relids {
        field!(self.param_info).map(|needs| relids!(needs.ppi_req_outer)).unwrap_or_default()
    }
}

impl Ref<RestrictInfo> {
    pub fn condition(self) -> NodeRef {
        super::child!(self.clause).unwrap_or_else(|| unreachable!("restriction without a clause"))
    }
}

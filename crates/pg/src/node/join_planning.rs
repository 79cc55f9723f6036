//! What the planner uses to estimate and build joins: equivalence classes, keys, statistics and join operators.

use super::{
    JoinKind, NodeList, NodeRef, Planner, PlannerRel, Ref, Relids, child, field, items, make, nodes, relids, set,
};
use crate::catalog::{
    operators,
    statistic::{self, Summary},
};
use crate::pg_sys::{self, AttrNumber, EquivalenceClass, ForeignKeyOptInfo, Oid};

impl Planner {
    /// The equivalence classes that yield join clauses: those without constants and volatile members.
    pub fn join_classes(self) -> impl Iterator<Item = Ref<EquivalenceClass>> {
        items!(self.eq_classes, EquivalenceClass).filter(|class| !class.ec_has_const && !class.ec_has_volatile)
    }

    // PRIVATE: [planner] Repeats the join search, and prunes `join_rel_level` between its levels.
    // Check: `standard_join_search`.
    /// As `standard_join_search`, but `prune` may remove joins and paths of each size before larger joins build on them.
    pub fn search_joins(self, relations: NodeList, mut prune: impl FnMut(&mut Vec<PlannerRel>)) -> Option<PlannerRel> {
        let (root, mut joins) = (self.raw(), relations);
        // SAFETY: `join_search_hook` owns `join_rel_level`, which gets a list for each size. `set_cheapest` raises an error for a join without paths.
        unsafe {
            let levels: *mut *mut pg_sys::List = pg_sys::palloc0((relations.len() + 1) * size_of::<usize>()).cast();
            ((*root).join_rel_level, *levels.add(1)) = (levels, relations.raw());
            for size in 2..=relations.len() {
                pg_sys::join_search_one_level(root, size as i32);
                let mut kept = Vec::from_iter(NodeList::new(*levels.add(size)).items());
                prune(&mut kept);
                for join in &kept {
                    pg_sys::generate_partitionwise_join_paths(root, join.raw());
                    if !self.is_covered_by(*join) {
                        pg_sys::generate_useful_gather_paths(root, join.raw(), false);
                    }
                    pg_sys::set_cheapest(join.raw());
                }
                joins = NodeList::of(kept);
                *levels.add(size) = joins.raw();
            }
            (*root).join_rel_level = std::ptr::null_mut();
        }
        joins.only()?.cast()
    }

    /// Whether the query that is being planned may run again for each row of an outer one.
    pub fn is_correlated(self) -> bool {
        let mut above = std::iter::successors(field!(self.parent_root), |&level| field!(level.parent_root));
        above.any(|level| !level.plan_params.is_null())
    }

    /// How closely the physical order follows an expression, from 0 to 1.
    pub fn clustering(self, expression: NodeRef) -> f64 {
        // PostgreSQL hides all statistics behind a barrier view, but this one reveals no value.
        if let Some((var, rel)) = expression.as_var().and_then(|var| Some((var, self.rel_at(var.varno)?)))
            && let Some(view) = field!(rel.subroot).filter(|_| self.entry(rel).security_barrier && var.varattno > 0)
            && view.query().setOperations.is_null()
            && let Some(column) =
                nodes!(view.processed_tlist).values().nth(var.varattno as usize - 1).and_then(NodeRef::as_var)
        {
            return view.clustering(column.node());
        }
        // SAFETY: reads statistics, and raises an error for a table that the query does not have.
        unsafe { statistic::correlation(self.raw(), expression.raw()) }.abs()
    }

    pub fn semi_and_anti_joins(self) -> impl Iterator<Item = Ref<pg_sys::SpecialJoinInfo>> {
        items!(self.join_info_list, SpecialJoinInfo)
            .filter(|join| matches!(join.kind(), JoinKind::Semi | JoinKind::Anti))
    }

    /// Whether an equivalence class connects two relations.
    pub fn has_equijoin(self, one: PlannerRel, other: PlannerRel) -> bool {
        // SAFETY: only reads the structures of three handles.
        unsafe { pg_sys::have_relevant_eclass_joinclause(self.raw(), one.raw(), other.raw()) }
    }

    /// Between two range table entries.
    pub fn has_foreign_key(self, referencing: u32, referenced: u32) -> bool {
        items!(self.fkey_list, ForeignKeyOptInfo).any(|key| key.con_relid == referencing && key.ref_relid == referenced)
    }

    /// Adds a foreign key for estimates only, before keys are matched with join clauses. `columns` has the referenced column, the
    /// referencing one and their equality operator.
    pub fn assume_foreign_key(self, referencing: u32, referenced: u32, columns: &[(AttrNumber, AttrNumber, Oid)]) {
        self.add_key(referencing, referenced, columns.len(), |key| {
            for (index, column) in columns.iter().enumerate() {
                (key.confkey[index], key.conkey[index], key.conpfeqop[index]) = *column;
            }
        });
    }

    /// The same after they have been matched, with one equivalence class per column.
    pub fn assume_matched_foreign_key(self, referencing: u32, referenced: u32, classes: &[Ref<EquivalenceClass>]) {
        self.add_key(referencing, referenced, classes.len(), |key| {
            key.nmatched_ec = key.nkeys;
            classes.iter().enumerate().for_each(|(index, class)| key.eclass[index] = class.raw());
        });
    }

    // PRIVATE: [planner] Adds foreign keys that do not exist to `fkey_list`.
    // Check: Only estimates use them: `match_foreign_keys_to_quals`, `get_foreign_key_join_selectivity`.
    fn add_key(self, referencing: u32, referenced: u32, columns: usize, fill: impl FnOnce(&mut ForeignKeyOptInfo)) {
        let key = make!(ForeignKeyOptInfo, con_relid = referencing, ref_relid = referenced, nkeys = columns as i32);
        // SAFETY: the node is new, so nothing else refers to it.
        fill(unsafe { &mut *key.raw() });
        set!(self, fkey_list = nodes!(self.fkey_list).append(key));
    }

    /// The number of distinct values of an expression, and whether it is more than a default.
    pub fn distinct_estimate(self, expression: NodeRef) -> (f64, bool) {
        // SAFETY: reads statistics, and raises an error for a table that the query does not have.
        unsafe { statistic::distinct_values(self.raw(), expression.raw()) }
    }

    /// Whether the user's privileges allow passing a column's statistics to functions that are not leakproof.
    pub fn may_see_values(self, entry: Ref<pg_sys::RangeTblEntry>, column: AttrNumber) -> bool {
        // SAFETY: both come from handles, and the function searches the range table for the entry.
        unsafe { statistic::may_see_values(self.raw(), entry.raw(), column) }
    }

    /// Adds all paths that join two relations, with the clauses of the join that `extra` belongs to.
    pub fn add_join_paths(
        self,
        output: PlannerRel,
        [outer, inner]: [PlannerRel; 2],
        kind: JoinKind,
        extra: Ref<pg_sys::JoinPathExtraData>,
    ) {
        assert!(!outer.cheapest_total_path.is_null() && !inner.cheapest_total_path.is_null());
        let [output, outer, inner] = [output, outer, inner].map(Ref::raw);
        // SAFETY: all pointers come from handles, and both inputs have paths.
        unsafe {
            pg_sys::add_paths_to_joinrel(self.raw(), output, outer, inner, kind.raw(), extra.sjinfo, extra.restrictlist)
        };
    }
}

impl Ref<EquivalenceClass> {
    pub fn mentions(self, rel: PlannerRel) -> bool {
        relids!(self.ec_relids).overlaps(relids!(rel.relids))
    }

    /// The first expression over exactly this relation.
    pub fn member_of(self, rel: PlannerRel) -> Option<NodeRef> {
        self.member_where(|tables| tables.equals(relids!(rel.relids)))
    }

    /// The first expression whose tables pass a test.
    pub fn member_where(self, test: impl Fn(Relids) -> bool) -> Option<NodeRef> {
        let member = items!(self.ec_members, EquivalenceMember).find(|&member| test(relids!(member.em_relids)))?;
        child!(member.em_expr)
    }
}

impl Ref<pg_sys::IndexOptInfo> {
    /// Attribute numbers, with 0 for an expression.
    pub fn key_columns(&self) -> &[i32] {
        // SAFETY: the array has an element for each column, and the keys come first.
        unsafe { std::slice::from_raw_parts(self.indexkeys, self.nkeycolumns as usize) }
    }
}

impl Ref<pg_sys::VariableStatData> {
    /// Answers `get_relation_stats_hook`.
    pub fn set_statistics(self, summary: &Summary, may_see_values: bool) {
        // SAFETY: the row is a new copy, which the planner frees through `freefunc`.
        unsafe {
            (*self.raw()).statsTuple = summary.copy();
            (*self.raw()).freefunc = Some(statistic::free);
        }
        set!(self, acl_ok = may_see_values);
    }
}

impl Ref<pg_sys::OpExpr> {
    pub fn is_mergejoinable(self) -> bool {
        // SAFETY: a catalog lookup by OIDs.
        self.operands().is_some_and(|[left, _]| unsafe { pg_sys::op_mergejoinable(self.opno, left.result_type()) })
    }

    /// Those of the left and the right operand, if the operator is hashable.
    pub fn hash_functions(self) -> Option<(Oid, Oid)> {
        let (mut left, mut right) = (Oid::INVALID, Oid::INVALID);
        let is_hashable = operators::is_hashable(self.opno, self.operands()?[0].result_type());
        // SAFETY: a catalog lookup that writes to the two locals.
        (is_hashable && unsafe { pg_sys::get_op_hash_functions(self.opno, &mut left, &mut right) })
            .then_some((left, right))
    }
}

impl NodeRef {
    /// The relations whose null-extended rows cannot satisfy this condition.
    pub fn nonnullable_rels(self) -> Relids {
        // SAFETY: reads a handle's tree, and returns null or a new set.
        Relids(unsafe { Ref::new(pg_sys::find_nonnullable_rels(self.raw())) })
    }
}

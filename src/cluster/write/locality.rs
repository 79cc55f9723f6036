//! Which of a statement's relations a node can read locally for the rows that it modifies.
//!
//! Those are reference tables, and co-located tables that are joined with the target on their distribution columns.

use super::tree;
use crate::cluster::definition::Distribution;
use crate::cluster::shard_pruning::DistributionKey;
use crate::pg::compat;
use crate::pg::node::{NodeRef, Ref, children, field};
use crate::pg::pg_sys::{self, NodeTag, Oid, OpExpr, Query, RTEKind, RangeTblEntry, Var};

/// A relation that only the coordinator can read.
#[derive(Clone, Copy)]
pub struct NonLocal {
    pub query: Ref<Query>,
    pub index: i32,
    pub entry: Ref<RangeTblEntry>,
}

/// The relations of all query levels that are not local.
pub fn non_local(statement: Ref<Query>) -> Vec<NonLocal> {
    let group = match Distribution::of(tree::target(statement).relid) {
        Some(Distribution::Hash { group, .. }) => group,
        _ => String::new(),
    };
    let is_single_shard = DistributionKey::of(tree::target(statement).relid).is_some_and(|key| key.is_single_shard());
    let mut search = Search { group, is_single_shard, levels: Vec::new(), found: Vec::new() };
    search.visit_query(statement);
    search.found
}

struct Search {
    group: String,
    /// All rows of the group are on one node, so no join condition is needed.
    is_single_shard: bool,
    /// The co-located entries of each enclosing query, innermost last.
    levels: Vec<Vec<(i32, Oid)>>,
    found: Vec<NonLocal>,
}

impl Search {
    fn visit(&mut self, node: NodeRef) {
        match node.cast::<Query>() {
            Some(query) => self.visit_query(query),
            None => node.for_each_child(|child| self.visit(child)),
        }
    }

    fn visit_query(&mut self, query: Ref<Query>) {
        let colocated = self.enter(query);
        // Nodes apply policies themselves, and do not see what is inside a relation that the coordinator reads.
        let rest = tree::shallow_copy(query);
        let remaining = tree::entries(query).map(|(index, entry)| {
            let is_colocated = colocated.contains(&index) || self.is_single_shard && self.is_in_group(entry.relid);
            let is_local = index == query.resultRelation || is_local(query, entry, is_colocated);
            self.found.extend((!is_local).then_some(NonLocal { query, index, entry }));
            if is_local && entry.rtekind != RTEKind::RTE_RELATION { entry } else { tree::blank_entry() }
        });
        tree::set!(rest, rtable = Vec::from_iter(remaining));
        rest.node().for_each_child(|child| self.visit(child));
        self.levels.pop();
    }

    /// Adds a query's level, and returns the indexes of its co-located entries.
    fn enter(&mut self, query: Ref<Query>) -> Vec<i32> {
        let mut conditions = tree::inner_joins(query).1;
        conditions.extend(compat::merge_join_condition(query).into_iter().flat_map(NodeRef::conjuncts));
        let pairs = conditions.into_iter().filter_map(column_comparison);
        let pairs: Vec<_> =
            pairs.flat_map(|(operator, left, right)| [(operator, left, right), (operator, right, left)]).collect();
        let own = self.levels.len();
        self.levels
            .push(Vec::from_iter(query.entry(query.resultRelation).map(|entry| (query.resultRelation, entry.relid))));
        loop {
            let next = pairs.iter().find_map(|(operator, known, new)| {
                let is_key = |table, column: &Var| self.is_key(table, column.varattno, *operator);
                let table = query
                    .entry(new.varno)
                    .filter(|entry| {
                        entry.rtekind == RTEKind::RTE_RELATION && new.varlevelsup == 0 && self.table_of(new).is_none()
                    })?
                    .relid;
                (is_key(self.table_of(known)?, known) && is_key(table, new)).then_some((new.varno, table))
            });
            let Some(next) = next else { return self.levels[own].iter().map(|(index, _)| *index).collect() };
            self.levels[own].push(next);
        }
    }

    fn is_in_group(&self, table: Oid) -> bool {
        matches!(Distribution::of(table), Some(Distribution::Hash { group, .. }) if group == self.group)
    }

    /// Whether a column is the distribution column of a table in the target's group, and the operator is its equality.
    fn is_key(&self, table: Oid, column: i16, operator: Oid) -> bool {
        self.is_in_group(table)
            && DistributionKey::of(table)
                .is_some_and(|key| key.column == column && key.is_equality(operator, pg_sys::InvalidOid))
    }

    /// The table of a column, if it is known to be co-located.
    fn table_of(&self, column: &Var) -> Option<Oid> {
        let level = self.levels.iter().nth_back(column.varlevelsup as usize)?;
        level.iter().find(|(index, _)| *index == column.varno).map(|(_, table)| *table)
    }
}

fn column_comparison(condition: NodeRef) -> Option<(Oid, Ref<Var>, Ref<Var>)> {
    let call = condition.cast::<OpExpr>().filter(|_| condition.tag() == NodeTag::T_OpExpr)?;
    let [left, right] = children!(call.args)[..] else { return None };
    let is_exact = crate::pg::catalog::is_deterministic(call.inputcollid) || left.collation() == right.collation();
    is_exact.then_some((call.opno, left.without_relabeling().cast()?, right.without_relabeling().cast()?))
}

fn is_local(query: Ref<Query>, entry: Ref<RangeTblEntry>, is_colocated: bool) -> bool {
    match entry.rtekind {
        // An expanded view, which stays for its privilege check, and `excluded`.
        RTEKind::RTE_RELATION
            if [pg_sys::RELKIND_VIEW, pg_sys::RELKIND_COMPOSITE_TYPE].contains(&(entry.relkind as u8)) =>
        {
            true
        }
        RTEKind::RTE_RELATION => {
            // Which rows a LIMIT or a sample picks may differ between the copies of a reference table.
            let is_repeatable = entry.tablesample.is_null() && (!query.has_limit() || query.is_correlated());
            (is_colocated || is_repeatable && Distribution::of(entry.relid) == Some(Distribution::Reference))
                && super::views::other_owner(query, entry).is_none()
        }
        RTEKind::RTE_SUBQUERY => {
            let is_self_contained = field!(entry.subquery).is_some_and(|subquery| !subquery.is_correlated());
            !(is_self_contained && query.setOperations.is_null())
        }
        RTEKind::RTE_NAMEDTUPLESTORE => false,
        _ => true,
    }
}

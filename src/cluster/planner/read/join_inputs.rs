//! The base relations that nodes can join with their shards: reference tables, subqueries grouped by the distribution column, and UNION ALL of
//! co-located tables.

use super::path::ScanPath;
use super::predicate_pushdown::Deparser;
use super::relation::{self, Annotation, Branch, Filter, KeyColumn, KeyGrouping, Sharding, ShippedRel, Source};
use super::{exchange_aggregate, select};
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::RelKind;
use crate::pg::node::{NodeRef, Planner, PlannerRel, children, field, items, relids};
use crate::pg::pg_sys;
use crate::pg::pg_sys::UpperRelationKind::{UPPERREL_DISTINCT, UPPERREL_GROUP_AGG};
use std::rc::Rc;

/// One side of a join, if nodes can compute it.
pub fn shipped(root: Planner, rel: PlannerRel) -> Option<Rc<ShippedRel>> {
    if rel.fdw_private.is_null() && rel.fdwroutine.is_null() && rel.is_base() {
        let found = relation::in_context_of(rel, || {
            // The names of exchanges are unique only within a query level.
            let subquery = || grouped_subquery(root, rel).filter(|subquery| subquery.inputs.is_empty());
            reference_table(root, rel).or_else(subquery).or_else(|| union_all(root, rel))
        });
        found.map_or(Annotation::Unshippable, |found| Annotation::Shipped(Rc::new(found))).attach(rel);
    }
    ShippedRel::of(rel)
}

/// The input of an aggregation, if nodes can compute it.
pub fn aggregated(root: Planner, rel: PlannerRel) -> Option<Rc<ShippedRel>> {
    ShippedRel::of(rel).or_else(|| {
        // Aggregates such as `array_agg` rely on the order of a sorted subquery.
        field!(rel.subroot).filter(|level| rel.is_base() && level.query().sortClause.is_null())?;
        grouped_subquery(root, rel).map(Rc::new)
    })
}

/// Whether nodes can check all conditions of a base relation or a branch of UNION ALL.
pub fn is_shippable(root: Planner, rel: PlannerRel) -> bool {
    let deparser = Deparser::new(root, relids!(rel.relids));
    root.only_reads()
        && root.query().resultRelation != rel.index()
        && root.entry(rel).tablesample.is_null()
        && rel.lateral_relids.is_null()
        && rel
            .restrictions()
            .iter()
            .all(|restriction| !restriction.pseudoconstant && deparser.is_shippable(restriction.condition()))
}

fn reference_table(root: Planner, rel: PlannerRel) -> Option<ShippedRel> {
    let entry = root.entry(rel);
    let is_table = entry.is_relation() && entry.relation_kind() == RelKind::TABLE && !entry.inh;
    let is_reference = is_table && Distribution::of(entry.relid) == Some(Distribution::Reference);
    (is_reference && is_shippable(root, rel)).then(|| ShippedRel::of_base_rel(root, rel))
}

fn grouped_subquery(root: Planner, rel: PlannerRel) -> Option<ShippedRel> {
    let grouping = sole_grouping(rel).filter(|_| !root.entry(rel).security_barrier && is_shippable(root, rel))?;
    let (input, outputs) = (grouping.input.clone(), grouping.outputs());
    select::of_groups(&grouping, &outputs, Vec::new())?;
    let as_key = |(column, output)| {
        Some(KeyColumn { relation: rel.index(), column, ..grouping.distribution_column.filter(|key| key.is(output))? })
    };
    let keys = (1..).zip(outputs).filter_map(as_key).collect();
    let inputs = input.inputs.iter().map(|input| exchange_aggregate::lift(rel, input).map(Rc::new));
    Some(ShippedRel {
        local: estimated(rel, rel.rows * input.local_fraction(), grouping.cost),
        sharding: Some(Sharding { keys, ..input.sharding.clone()? }),
        reader: input.reader,
        has_policies: input.has_policies,
        source: Source::Subquery(grouping),
        inputs: inputs.collect::<Option<_>>()?,
        filters: rel.restrictions().into_iter().map(|restriction| Filter::Condition(restriction.condition())).collect(),
        ..ShippedRel::of_base_rel(root, rel)
    })
}

/// PostgreSQL has already copied the union's conditions to its branches.
fn union_all(root: Planner, rel: PlannerRel) -> Option<ShippedRel> {
    let entry = root.entry(rel);
    if !entry.is_subquery() || !entry.inh || !is_shippable(root, rel) {
        return None;
    }
    let mut branches = Vec::new();
    for member in items!(root.append_rel_list, AppendRelInfo).filter(|member| member.parent_relid == rel.relid) {
        let table = ShippedRel::of(root.base_rels().into_iter().find(|table| table.relid == member.child_relid)?)?;
        let outputs = children!(member.translated_vars);
        let translate = |used: NodeRef| {
            let used = used.as_var()?;
            let column = outputs.get(usize::try_from(used.varattno - 1).ok()?)?.as_var()?;
            let is_plain = column.varno == table.rel.index() && column.varattno > 0 && column.varlevelsup == 0;
            (is_plain && column.varcollid == used.varcollid).then_some((used.varattno, column.varattno))
        };
        let columns = rel.target().expressions().into_iter().map(translate).collect::<Option<_>>()?;
        branches.push(Branch { table, columns });
    }
    let tables: Vec<_> = branches.iter().map(|branch| branch.table.clone()).collect();
    let (reader, sharding) = (tables.first()?.reader, tables.first()?.sharding.clone()?);
    let fits = |table: &Rc<ShippedRel>| {
        table.reader == reader && table.sharding.as_ref().is_some_and(|it| it.group == sharding.group)
    };
    let cost = tables.iter().filter_map(|table| Some(table.local.paths().first()?.total_cost)).sum();
    tables.iter().all(fits).then(|| ShippedRel {
        local: estimated(rel, tables.iter().map(|table| table.local.rows).sum(), cost),
        sharding: Some(Sharding { keys: Vec::new(), key_filter: None, ..sharding }),
        reader,
        has_policies: tables.iter().any(|table| table.has_policies),
        source: Source::UnionAll(branches),
        ..ShippedRel::of_base_rel(root, rel)
    })
}

/// The coordinator's part of a subquery or an exchange, with a path that only carries estimates.
pub fn estimated(rel: PlannerRel, rows: f64, cost: pg_sys::Cost) -> PlannerRel {
    let local = relation::local_copy(rel);
    local.set_rows(rows);
    let estimate = ScanPath::new(local, None).with_blocking_cost(cost);
    local.set_paths([estimate.build(|_| unreachable!("an estimate has become a child plan"))], []);
    local.adopt_paths();
    local
}

/// The aggregation or DISTINCT of a planned subquery that does nothing else.
fn sole_grouping(rel: PlannerRel) -> Option<Rc<KeyGrouping>> {
    let root = field!(rel.subroot)?;
    let query = root.query();
    let does_more = query.hasWindowFuncs
        || query.has_limit()
        || [root.init_plans, rel.subplan_params].iter().any(|list| !list.is_null());
    let stage = if query.distinctClause.is_null() { UPPERREL_GROUP_AGG } else { UPPERREL_DISTINCT };
    let groups = root.upper_rels_of(stage).only()?;
    match Annotation::of(groups.cast()?)? {
        Annotation::Grouped(grouping) if !does_more => Some(grouping),
        _ => None,
    }
}

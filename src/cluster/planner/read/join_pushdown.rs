//! Join pushdown: each node joins its own shards, of co-located tables by their distribution columns, and with reference tables by any column.
//!
//! PostgreSQL also plans the join of the coordinator's shards. That path gives the cost, and is the child plan where the local rows may be enough.

use super::batch_transfer::Transfer;
use super::path::{self, Chosen, Scan, ScanPath};
use super::predicate_pushdown::Deparser;
use super::relation::{self, Annotation, Filter, KeyColumn, Sharding, ShippedRel, Source};
use super::select::Select;
use super::sorted_scan::{self, Order};
use super::{deduplication, estimate, exchange_join, join_inputs, limit_pushdown, partial_aggregates};
use crate::cluster::executor::remote_query::{ColumnFormat, RemoteQuery};
use crate::cluster::planner::shippable;
use crate::pg::catalog::{self, operators};
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::node::{
    JoinKind, Nil, NodeRef, PathView, Planner, PlannerRel, Ref, child, field, items, nodes, relids, set,
};
use crate::pg::pg_sys::{self, Path, RestrictInfo};
use std::rc::Rc;

/// One way to form a join relation from two others.
#[derive(Clone, Copy)]
pub struct Join {
    pub root: Planner,
    pub output: PlannerRel,
    pub kind: JoinKind,
    pub extra: Ref<pg_sys::JoinPathExtraData>,
}

impl Join {
    pub fn add_path(self, sides: [PlannerRel; 2]) {
        let Self { root, output, .. } = self;
        let is_plain = output.is_join()
            && output.fdwroutine.is_null()
            && output.lateral_relids.is_null()
            && !root.hasPseudoConstantQuals;
        if !is_plain || matches!(Annotation::of(output), Some(Annotation::Unshippable)) {
            return;
        }
        let shipped = sides.map(|side| join_inputs::shipped(root, side));
        let local_paths = self.annotate(&shipped).unwrap_or_default();
        if self.colocated().is_none() {
            return exchange_join::add_path(self, sides, &shipped);
        }
        let Some(join) = ShippedRel::of(output).filter(|join| !join.is_replicated() && !join.has_spurious_nulls) else {
            return;
        };
        let mut path = ScanPath::new(output, join.local.paths().first().copied());
        if join.has_single_key() {
            path.total_cost -= estimate::fan_out_cost() - estimate::lookup_cost() / 2.0;
        }
        // A subquery's floating-point aggregates may differ from one batch to the next.
        let sorted = (!join.lacks_local_plan(root)).then(|| sorted_scan::Input {
            root,
            unsorted: path,
            tables: join.visible,
            local: local_paths,
            nodes: join.node_count(),
            has_local_filter: false,
            has_policies: join.has_policies,
        });
        let sorted = sorted.map_or_else(Vec::new, |input| input.paths());
        let includes_coordinator =
            !(join.has_single_key() || limit_pushdown::may_stop_early(root)) || join.lacks_local_plan(root);
        if includes_coordinator {
            (path.local, path.startup_cost) = (None, path.total_cost);
        }
        // A round trip for each row saves little if there are as few rows as estimated, and takes minutes if not.
        // Nor do sorted scans gain from being joined here: the nodes can stop their own join early.
        let is_kept = |path: &Ref<Path>| !is_lookup_loop(*path) && !sorted_scan::is_joined_in(*path);
        output.set_paths(output.paths().into_iter().filter(is_kept), output.partial_paths());
        self.offer(path, join.clone(), includes_coordinator, None);
        offer_batches(root, output, &join);
        sorted.into_iter().for_each(|(path, order)| self.offer(path, join.clone(), true, Some(order)));
    }

    /// What is known of the join, if nodes can compute it without an exchange.
    fn colocated(self) -> Option<Rc<ShippedRel>> {
        ShippedRel::of(self.output).filter(|join| join.inputs.is_empty())
    }

    pub(super) fn offer(self, path: ScanPath, join: Rc<ShippedRel>, includes_coordinator: bool, order: Option<Order>) {
        let path = path.build_with_inputs(join.input_paths(), move |chosen| {
            let query = remote_query(&chosen, &join, order.as_ref())
                .unwrap_or_else(|| OrochiError::Internal("could not deparse a pushed down join".into()).raise());
            join.keep_privilege_checks();
            Scan {
                query: RemoteQuery { includes_coordinator, ..query },
                columns: Some(chosen.outputs),
                filter: Vec::new(),
            }
        });
        self.output.add_path(path);
    }

    /// Records that nodes can compute the join, if these two sides show it. Returns the paths that join their local rows.
    fn annotate(self, sides: &[Option<Rc<ShippedRel>>; 2]) -> Option<Vec<Ref<Path>>> {
        let [outer, inner] = sides.clone().map(|side| side.filter(|side| side.inputs.is_empty()));
        let (outer, inner) = outer.zip(inner)?;
        let mut join = self.combine_sides(&outer, &inner)?;
        if self.colocated().is_none() {
            if !join.is_replicated() {
                join.local = relation::local_copy(self.output);
                join.local.set_paths([], []);
            }
            Annotation::Shipped(Rc::new(join)).attach(self.output);
        }
        let join = ShippedRel::of(self.output).filter(|join| !join.is_replicated())?;
        self.plan_local_shards(join.local, [&outer, &inner]).map(PlannerRel::paths)
    }

    /// The join as a shipped relation, if nodes can compute it from these sides.
    pub(super) fn combine_sides(self, outer: &Rc<ShippedRel>, inner: &Rc<ShippedRel>) -> Option<ShippedRel> {
        match self.kind {
            JoinKind::Right => Self { kind: JoinKind::Left, ..self }.combine(inner, outer),
            _ => self.combine(outer, inner),
        }
    }

    fn combine(self, left: &Rc<ShippedRel>, right: &Rc<ShippedRel>) -> Option<ShippedRel> {
        let Self { root, output, kind, extra } = self;
        if ![JoinKind::Inner, JoinKind::Left, JoinKind::Semi, JoinKind::Anti].contains(&kind)
            || left.reader != right.reader
        {
            return None;
        }
        let (visible, tables) = (left.visible.union(right.visible), left.tables.union(right.tables));
        let deparser = Deparser::new(root, visible);
        let is_where = |clause: &Ref<RestrictInfo>| {
            matches!(kind, JoinKind::Left | JoinKind::Anti)
                && (clause.is_pushed_down || !relids!(clause.required_relids).is_subset(relids!(output.relids)))
        };
        let (after, on): (Vec<_>, Vec<_>) = items!(extra.restrictlist, RestrictInfo).partition(is_where);
        let has_spurious_nulls = kind != JoinKind::Inner && left.is_replicated() && !right.is_replicated();
        let sharding = match (&left.sharding, &right.sharding) {
            (Some(one), Some(other)) if !self.is_colocated(one, other, &on) => return None,
            (Some(one), Some(other)) if kind == JoinKind::Inner => {
                let filtered = if left.has_single_key() || other.key_filter.is_none() { one } else { other };
                Some(Sharding { keys: [&one.keys[..], &other.keys].concat(), ..filtered.clone() })
            }
            (None, Some(other)) if has_spurious_nulls => {
                let is_harmless = kind == JoinKind::Left
                    && after.is_empty()
                    && root.is_covered_by(output)
                    && partial_aggregates::ignore_null_rows(root, right.tables);
                Some(is_harmless.then(|| Sharding { keys: Vec::new(), key_filter: None, ..other.clone() })?)
            }
            (one, other) => one.clone().or_else(|| other.clone()),
        };
        let is_shippable =
            |clause: &Ref<RestrictInfo>| !clause.pseudoconstant && deparser.is_shippable(clause.condition());
        if !on.iter().chain(&after).all(is_shippable) || kind == JoinKind::Anti && !after.is_empty() {
            return None;
        }
        let [after, on] = [after, on]
            .map(|clauses| clauses.into_iter().map(|clause| Filter::Condition(clause.condition())).collect::<Vec<_>>());
        let sides = [left.clone(), right.clone()];
        let (source, visible, filters) = match kind {
            JoinKind::Inner => (Source::Join { sides, on, is_outer: false }, visible, right.filters.clone()),
            JoinKind::Left => {
                (Source::Join { sides, on: [on, right.filters.clone()].concat(), is_outer: true }, visible, after)
            }
            _ => (
                left.source.clone(),
                left.visible,
                vec![Filter::Exists { rows: right.clone(), on, is_negated: kind == JoinKind::Anti }],
            ),
        };
        let is_column = |value: NodeRef| {
            value.as_var().is_some_and(|column| {
                column.varattno > 0 && visible.contains(column.varno) && shippable::is_transferable(column.vartype)
            })
        };
        output.target().expressions().into_iter().all(is_column).then(|| ShippedRel {
            rel: output,
            local: output,
            sharding,
            reader: left.reader,
            has_policies: left.has_policies || right.has_policies,
            tables,
            visible,
            source,
            filters: [left.filters.clone(), filters].concat(),
            has_spurious_nulls,
            inputs: [&left.inputs[..], &right.inputs].concat(),
        })
    }

    /// Whether rows that match are on the same node.
    fn is_colocated(self, left: &Sharding, right: &Sharding, on: &[Ref<RestrictInfo>]) -> bool {
        let are_equal = |one: &KeyColumn, other: &KeyColumn| {
            let mut equated = on.iter().filter_map(|clause| one.key.equated(clause.condition()));
            one.key.family == other.key.family
                && (one.key.is_single_shard()
                    || equated.any(|[a, b]| one.is(a) && other.is(b) || one.is(b) && other.is(a))
                    || self.kind == JoinKind::Inner && are_equivalent(self.root, one, other))
        };
        left.group == right.group && left.keys.iter().any(|one| right.keys.iter().any(|other| are_equal(one, other)))
    }

    /// Has PostgreSQL join the coordinator's rows of both sides, and keeps the result in `best` if it is cheaper than what that has.
    /// Returns a relation with all paths that it has found.
    pub(super) fn plan_local_shards(self, best: PlannerRel, sides: [&ShippedRel; 2]) -> Option<PlannerRel> {
        let Self { root, output, kind, extra } = self;
        let preserved = match kind {
            JoinKind::Left | JoinKind::Anti => &sides[..1],
            JoinKind::Right => &sides[1..],
            _ => &sides,
        };
        if preserved.iter().any(|side| side.is_empty_locally()) {
            return None;
        }
        // `add_path` frees paths that it rejects, and those of `best` are in use.
        let candidate = relation::local_copy(output);
        candidate.set_paths([], []);
        candidate.set_rows(
            output.rows
                * sides
                    .iter()
                    .filter(|side| !side.is_replicated())
                    .map(|side| side.local_fraction())
                    .fold(1.0, f64::min),
        );
        let [outer, inner] = sides.map(|side| side.local);
        [outer, inner].into_iter().filter(|side| side.pathlist.is_null()).for_each(PlannerRel::mark_dummy);
        let target = output.target();
        let is_parallel = outer.consider_parallel
            && inner.consider_parallel
            && root.is_parallel_safe(child!(extra.restrictlist))
            && root.is_parallel_safe(child!(target.exprs));
        set!(candidate, ppilist = Nil, consider_parallel = is_parallel);
        root.add_join_paths(candidate, [outer, inner], kind, extra);
        root.add_gather_paths(candidate);
        let cheapest = candidate.paths().into_iter().find(|path| path.param_info.is_null())?;
        if best.paths().first().is_none_or(|known| cheapest.total_cost < known.total_cost) {
            best.set_rows(candidate.rows);
            set!(best, consider_parallel = candidate.consider_parallel);
            best.set_paths([cheapest], candidate.partial_paths().into_iter().take(1));
            best.adopt_paths();
        }
        Some(candidate)
    }
}

/// Adds the path that fetches all rows of a table or join in batches.
pub(super) fn offer_batches(root: Planner, rel: PlannerRel, shipped: &Rc<ShippedRel>) {
    if let Some(path) = batch_path(root, rel, shipped) {
        rel.add_path(path);
    }
}

fn batch_path(root: Planner, rel: PlannerRel, shipped: &Rc<ShippedRel>) -> Option<Ref<Path>> {
    let columns = rel.target().expressions();
    let is_column = |value: &NodeRef| value.as_var().is_some_and(|column| column.varattno > 0);
    let is_limited = || limit_pushdown::of_rows(root, rel, &mut Deparser::of(root, shipped)).is_some();
    if limit_pushdown::may_stop_early(root) || !columns.iter().all(is_column) || is_limited() {
        return None;
    }
    let distinct = deduplication::distinct_rows(root, rel, &columns);
    let sent = distinct.map_or(rel.rows, |rows| rel.rows.min(rows * shipped.node_count()));
    let cost = shipped.local_batch_cost() + shipped.exchange_cost();
    let transfer = Transfer { root, rel, input: shipped, target: rel.target(), rows: rel.rows, sent, cost };
    let shipped = shipped.clone();
    transfer.path(move |chosen| {
        let query = remote_query(&chosen, &shipped, None).unwrap_or_else(|| {
            OrochiError::Internal("could not deparse a relation that is sent in batches".into()).raise()
        });
        shipped.keep_privilege_checks();
        Scan { query, columns: Some(chosen.outputs), filter: Vec::new() }
    })
}

/// Whether the query makes two keys equal through a third column or a constant, by operators that agree with their hash.
fn are_equivalent(root: Planner, one: &KeyColumn, other: &KeyColumn) -> bool {
    items!(root.eq_classes, EquivalenceClass).any(|class| {
        let has = |key: &KeyColumn| {
            let members = items!(class.ec_members, EquivalenceMember).filter(|member| !member.em_is_child);
            members
                .filter_map(|member| child!(member.em_expr))
                .any(|member| key.is(member) && !compat::is_nullable_by_join(member.without_relabeling()))
        };
        let agrees_with_hash = || {
            let strategy = pg_sys::HTEqualStrategyNumber as i16;
            // SAFETY: a system cache lookup, which accepts any OIDs.
            let equality = unsafe {
                pg_sys::get_opfamily_member(one.key.family, one.key.hashed_type, other.key.hashed_type, strategy)
            };
            nodes!(class.ec_opfamilies).oids().into_iter().any(|family| operators::is_in_family(equality, family))
        };
        !class.ec_has_volatile
            && has(one)
            && has(other)
            && catalog::is_deterministic(class.ec_collation)
            && agrees_with_hash()
    })
}

fn is_lookup_loop(path: Ref<Path>) -> bool {
    let PathView::NestPath(join) = path.view() else { return false };
    field!(join.jpath.innerjoinpath).is_some_and(|inner| path::is_distributed(inner) && !inner.param_info.is_null())
}

fn remote_query(
    &Chosen { root, rel, ref outputs, .. }: &Chosen,
    join: &ShippedRel,
    order: Option<&Order>,
) -> Option<RemoteQuery> {
    let mut select = Select::new(root, join);
    let mut items = select.deparser.deparse_all(outputs)?;
    let as_values = |items: Vec<String>| items.into_iter().map(|item| (item, ColumnFormat::Value)).collect();
    if let Some(order) = order {
        let (clause, order) = order.deparse(&mut items, &mut select.deparser)?;
        let mut query = select.finish(as_values(items), &clause)?;
        query.columns.truncate(outputs.len());
        return Some(RemoteQuery { order: Some(order), ..query });
    }
    let limit = limit_pushdown::of_rows(root, rel, &mut select.deparser).map(|(clauses, _)| clauses);
    select.finish(as_values(items), &limit.or_else(|| deduplication::clause(root, rel, outputs)).unwrap_or_default())
}

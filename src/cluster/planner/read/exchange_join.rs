//! Broadcast and repartition joins, for relations that are not co-located.
//!
//! Any relation that the coordinator can compute may become an input of a pushed down join. Once broadcast, it behaves like a reference
//! table. Once repartitioned, it behaves like a co-located one. So the rules of join pushdown decide what is correct, and further joins
//! and aggregates are pushed down as usual.

use super::join_pushdown::{self, Join};
use super::path::{self, ScanPath};
use super::predicate_pushdown::Deparser;
use super::relation::{self, Annotation, Input, KeyColumn, Sharding, ShippedRel, Source};
use super::{estimate, join_inputs, limit_pushdown};
use crate::cluster::executor::exchange;
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::pg::catalog;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, children, field, items, relids};
use crate::pg::pg_sys::{self, Cost, Path, Var};
use std::rc::Rc;

type Sides = [Rc<ShippedRel>; 2];

/// Adds the path that moves the fewest rows, given what nodes can compute of each side.
pub fn add_path(join: Join, rels: [PlannerRel; 2], shipped: &[Option<Rc<ShippedRel>>; 2]) {
    let Join { root, output, .. } = join;
    let is_sharded = |side: &Rc<ShippedRel>| !side.is_replicated();
    if !shipped.iter().flatten().any(is_sharded) || !is_allowed(root) {
        return;
    }
    // Saves planning time: such a join is better computed on the coordinator, and then sent as a whole if need be.
    if output.paths().iter().any(|path| path.param_info.is_null() && path.total_cost < estimate::exchange_cost(0.0, 0))
    {
        return;
    }
    let mut candidates = candidates(join, rels, shipped);
    candidates.sort_by(|one, other| cost_of_sides(one).total_cmp(&cost_of_sides(other)));
    let combine = |sides: Sides| {
        let found = join.combine_sides(&sides[0], &sides[1])?;
        (!found.has_spurious_nulls && !found.is_replicated()).then_some((found, sides))
    };
    let Some((mut found, sides)) = candidates.into_iter().find_map(combine) else { return };
    found.local = relation::local_copy(output);
    found.local.set_paths([], []);
    if join.plan_local_shards(found.local, [&sides[0], &sides[1]]).is_none() {
        // The coordinator has no shard to plan for.
        let (rows, nodes) = (rels[0].rows + rels[1].rows + output.rows, found.node_count());
        let cost = sides.iter().map(|side| side.local_cost()).sum::<Cost>() + estimate::tuple_cost(rows / nodes);
        found.local = join_inputs::estimated(output, output.rows / nodes, cost);
    }
    if ShippedRel::of(output).is_some_and(|known| cost(&known) <= cost(&found)) {
        return;
    }
    let found = Rc::new(found);
    Annotation::Shipped(found.clone()).attach(output);
    let total = cost(&found) + estimate::fan_out_cost() + result_cost(root, &found);
    join.offer(ScanPath::new(output, None).with_blocking_cost(total), found.clone(), true, None);
    join_pushdown::offer_batches(root, output, &found);
}

/// Whether a query level may use exchanges.
pub fn is_allowed(root: Planner) -> bool {
    root.only_reads() && !is_repeated(root) && exchange::is_enabled()
}

/// Whether a query level runs for each row of an outer query, or for each step of a recursion.
fn is_repeated(root: Planner) -> bool {
    std::iter::successors(field!(root.parent_root), |level| field!(level.parent_root))
        .any(|level| !level.plan_params.is_null() || level.hasRecursion)
}

/// Of computing a relation on the nodes.
fn cost(rel: &ShippedRel) -> Cost {
    rel.local_cost() + rel.exchange_cost()
}

fn cost_of_sides(sides: &Sides) -> Cost {
    sides.iter().map(|side| cost(side)).sum()
}

/// Of fetching a join's rows. The columns of its inputs come back once for each match.
fn result_cost(root: Planner, join: &ShippedRel) -> Cost {
    let is_limited =
        root.limit_tuples > 0.0 && limit_pushdown::of_rows(root, join.rel, &mut Deparser::of(root, join)).is_some();
    let rows = join.rel.rows * (1.0 - join.local_fraction()).max(0.5);
    let rows = if is_limited { rows.min(root.limit_tuples * join.node_count()) } else { rows };
    let width = join.inputs.iter().map(|input| input.path.target().width).sum::<i32>().min(join.rel.target().width);
    estimate::transfer_cost(rows) * estimate::width_factor(width)
}

/// The ways to bring two relations together. Not all are valid for the kind of join.
fn candidates(join: Join, rels: [PlannerRel; 2], shipped: &[Option<Rc<ShippedRel>>; 2]) -> Vec<Sides> {
    let (movable, extra) = (rels.map(Movable::of), join.extra);
    let conditions = Vec::from_iter(items!(extra.restrictlist, RestrictInfo).map(Ref::condition));
    let mut found = Vec::from_iter(shipped[0].clone().zip(shipped[1].clone()).map(Sides::from));
    for (side, anchor) in shipped.iter().enumerate().filter_map(|(side, rel)| Some((side, rel.as_ref()?))) {
        let (Some(sharding), Some(other)) = (&anchor.sharding, &movable[1 - side]) else { continue };
        let mut add = |own, other| found.push(if side == 0 { [own, other] } else { [other, own] });
        add(anchor.clone(), other.send_to(anchor, None));
        let Some(any_key) = DistributionKey::of(sharding.table).filter(|_| anchor.node_count() > 1.0) else { continue };
        for [one, two] in conditions.iter().filter_map(|condition| equated_columns(*condition, any_key)) {
            let (own, moved) = if other.position(&two).is_some() { (one, two) } else { (two, one) };
            let is_own = |key: &KeyColumn| {
                (key.relation, key.column, key.key.family) == (own.relation, own.column, own.key.family)
            };
            if other.position(&moved).is_none() {
                continue;
            } else if sharding.keys.iter().any(is_own) {
                add(anchor.clone(), other.send_to(anchor, Some(moved)));
            } else if let Some(this) = movable[side].as_ref().filter(|this| this.position(&own).is_some()) {
                add(this.send_to(anchor, Some(own)), other.send_to(anchor, Some(moved)));
            }
        }
    }
    found
}

/// The operands of `column = column` as partition keys, if equal values have equal hashes.
fn equated_columns(condition: NodeRef, any_key: DistributionKey) -> Option<[KeyColumn; 2]> {
    let as_key = |operand: NodeRef| {
        let column = operand.without_relabeling().as_var().filter(|it| catalog::is_deterministic(it.varcollid))?;
        let mut key = any_key;
        (key.column, (key.family, key.hashed_type)) = (column.varattno, exchange::hash_family(column.vartype)?);
        key.equated(condition).map(|_| KeyColumn { relation: column.varno, column: column.varattno, key })
    };
    let call = condition.cast::<pg_sys::OpExpr>()?;
    let [left, right] = children!(call.args)[..] else { return None };
    Some([as_key(left)?, as_key(right)?]).filter(|[left, right]| left.key.family == right.key.family)
}

/// A relation whose rows can be sent to other nodes.
struct Movable {
    rel: PlannerRel,
    path: Ref<Path>,
    columns: Vec<Ref<Var>>,
    /// Of computing the rows, without fetching them if nodes will send them directly.
    cost: Cost,
}

impl Movable {
    fn of(rel: PlannerRel) -> Option<Self> {
        let cost = |path: &Ref<Path>| match ShippedRel::of(rel).filter(|_| path::is_distributed(*path)) {
            Some(shipped) if path.pathkeys.is_null() => {
                path.total_cost.min(shipped.local_batch_cost() + shipped.exchange_cost() + estimate::fan_out_cost())
            }
            _ => path.total_cost,
        };
        let path = field!(rel.cheapest_total_path).filter(|path| path.param_info.is_null() && !rel.is_dummy())?;
        let as_column =
            |value: NodeRef| value.as_var().filter(|column| column.varattno > 0 && exchange::is_supported(value));
        let columns: Vec<_> =
            field!(path.pathtarget)?.expressions().into_iter().map(as_column).collect::<Option<_>>()?;
        let fits = (1..=pg_sys::MaxHeapAttributeNumber as usize).contains(&columns.len());
        (fits && rel.lateral_relids.is_null()).then(|| Self { rel, path, columns, cost: cost(&path) })
    }

    fn position(&self, key: &KeyColumn) -> Option<usize> {
        self.columns.iter().position(|column| key.is(column.node()))
    }

    /// The relation on the nodes of another one: repartitioned by one of its columns, or else broadcast.
    fn send_to(&self, anchor: &ShippedRel, key: Option<KeyColumn>) -> Rc<ShippedRel> {
        let (rel, path, nodes) = (self.rel, self.path, anchor.node_count());
        let rows_per_node = if key.is_some() { rel.rows / nodes } else { rel.rows };
        let input = Rc::new(Input {
            tables: relids!(rel.relids),
            index: relids!(rel.relids).iter().next().unwrap_or(0),
            path,
            columns: self.columns.iter().map(|column| column.node()).collect(),
            stages: None,
            key: key.and_then(|key| self.position(&key)),
            cost: self.cost + estimate::exchange_cost(rows_per_node * nodes, rel.target().width),
        });
        let local = join_inputs::estimated(rel, rows_per_node, estimate::tuple_cost(rows_per_node));
        local.forbid_parallelism();
        let sharding = key.zip(anchor.sharding.clone());
        Rc::new(ShippedRel {
            rel,
            local,
            sharding: sharding.map(|(key, sharding)| Sharding { keys: vec![key], key_filter: None, ..sharding }),
            reader: anchor.reader,
            has_policies: false,
            tables: relids!(rel.relids),
            visible: relids!(rel.relids),
            source: Source::Exchange(input.clone()),
            filters: Vec::new(),
            has_spurious_nulls: false,
            inputs: vec![input],
        })
    }
}

//! Planner paths that can produce batches for a vectorized parent.

use super::custom_path::BatchPath;
use super::expression::json_access::has_parameterized_path;
use super::expression::{kind_of, needs_row_order};
use super::subquery_scan;
use crate::pg::OidExt;
use crate::pg::catalog::BuiltinType;
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, PathView, Planner, PlannerRel, Ref, View, child, costs, field, nodes};
use crate::pg::pg_sys::{self, Path, PathTarget, Plan};

/// Decoding a string and applying a function to it, in units of `cpu_operator_cost`.
const STRING_COST: f64 = 3.0;
/// Assembling a `jsonb` value from subcolumns, in the same unit. It makes custom plans, whose paths are constants, win over a generic one.
const DOCUMENT_COST: f64 = 10.0;
/// Copying one value of a row into a batch, in units of `cpu_operator_cost`.
const COLLECTING_COST: f64 = 0.1;
const SMALL_SUBPLAN_COST: f64 = 200.0;

/// The expressions of a path's target.
pub fn output_of(path: Ref<Path>) -> NodeList {
    let target = path.target();
    nodes!(target.exprs)
}

/// The vectorized path, looking through a projection that it will do itself.
fn batch_path(path: Ref<Path>) -> Option<Ref<BatchPath>> {
    BatchPath::of(if let PathView::ProjectionPath(projection) = path.view() {
        field!(projection.subpath)?
    } else {
        path
    })
}

/// The inputs whose batches an unordered Append, a SubqueryScan or a Result passes on.
fn appended(path: Ref<Path>) -> Vec<Ref<Path>> {
    match path.view() {
        PathView::AppendPath(append) if path.pathkeys.is_null() => nodes!(append.subpaths).items().collect(),
        _ => subquery_scan::subpath(path).map(|(input, _)| input).into_iter().collect(),
    }
}

pub fn unparameterized(paths: NodeList) -> impl Iterator<Item = Ref<Path>> {
    paths.items::<Path>().filter(|path| path.param_info.is_null())
}

/// The cheapest path that produces batches.
pub fn batch_source(paths: NodeList) -> Option<Ref<Path>> {
    unparameterized(paths)
        .filter(|path| produces_batches(*path))
        .min_by(|a, b| batch_cost(*a).total_cmp(&batch_cost(*b)))
}

/// The cheapest path and its cost, including that of collecting rows into batches.
pub fn any_source(paths: NodeList) -> Option<(Ref<Path>, f64)> {
    let priced = unparameterized(paths).filter_map(|path| {
        if produces_batches(path) {
            return Some((path, batch_cost(path)));
        }
        let collecting = path.rows * output_of(path).len() as f64 * COLLECTING_COST * costs::cpu_operator_cost();
        have_kinds(output_of(path)).then_some((path, path.total_cost + collecting))
    });
    priced.min_by(|a, b| a.1.total_cmp(&b.1))
}

/// Whether a path can be read in batches.
pub fn produces_batches(path: Ref<Path>) -> bool {
    stack::check_depth();
    let Some(own) = batch_path(path) else {
        let inputs = appended(path);
        // Every vectorized input will be read in batches, and there must be at least one.
        return inputs.iter().any(|input| produces_batches(*input))
            && inputs.iter().all(|input| produces_batches(*input) || batch_path(*input).is_none())
            && have_kinds(output_of(path));
    };
    own.batches && (own.target == path.pathtarget || can_project(output_of(path)))
}

/// The total cost of a path that is read in batches where possible.
pub fn batch_cost(path: Ref<Path>) -> f64 {
    stack::check_depth();
    match (batch_path(path), path.view()) {
        _ if !produces_batches(path) => path.total_cost,
        (Some(own), _) => own.batch_cost,
        (None, PathView::AppendPath(append)) => append_cost(path, append.first_partial_path as usize),
        _ => subquery_scan::subpath(path).map_or(path.total_cost, |(input, own)| batch_cost(input) + own),
    }
}

/// A Parallel Append runs each of its non-partial inputs in one process.
fn append_cost(path: Ref<Path>, first_partial: usize) -> f64 {
    let inputs: Vec<_> = appended(path).into_iter().map(batch_cost).collect();
    let (whole, partial) = inputs.split_at(if path.parallel_aware { first_partial } else { 0 });
    let even = whole.iter().sum::<f64>() / f64::from(path.parallel_workers + 1);
    whole.iter().copied().fold(even, f64::max) + partial.iter().sum::<f64>()
}

/// False if a correlated subquery has too few rows for a vectorized node, which is set up again for each outer row.
pub fn repays_setup(root: Planner, input: PlannerRel) -> bool {
    const MIN_ROWS: f64 = 200.0;
    !root.is_correlated()
        || nodes!(input.pathlist).items::<Path>().any(|path| path.rows > MIN_ROWS || produces_batches(path))
}

/// The relation whose scan drives a tree of vectorized nodes.
pub fn driving_rel(path: Ref<Path>) -> PlannerRel {
    let input = |path: &Ref<Path>| match path.view() {
        PathView::CustomPath(custom) => custom.child(0),
        PathView::ProjectionPath(projection) => field!(projection.subpath),
        _ => None,
    };
    std::iter::successors(Some(path), input).last().unwrap_or(path).rel()
}

/// The target, if it can be evaluated on batches.
pub fn vectorizable(target: Ref<PathTarget>) -> Option<Ref<PathTarget>> {
    can_project(nodes!(target.exprs)).then_some(target)
}

/// Whether expressions can be evaluated on batches.
pub fn can_project(expressions: NodeList) -> bool {
    let is_column = |expression: NodeRef| expression.as_var().is_some_and(|var| var.varattno > 0);
    let Some(all) = expressions.node().filter(|_| !expressions.iter().all(is_column)) else {
        return have_kinds(expressions);
    };
    let flags = pg_sys::PVC_RECURSE_AGGREGATES | pg_sys::PVC_RECURSE_PLACEHOLDERS | pg_sys::PVC_RECURSE_WINDOWFUNCS;
    !needs_row_order(all)
        && !depends_on_subplans(all)
        && !all.returns_set()
        && all.pull_columns(flags).iter().filter_map(NodeRef::as_var).all(|var| var.varattno > 0)
        && have_kinds(expressions)
}

/// Whether a plan's filter and target list can be evaluated on batches.
pub fn can_project_plan(plan: Ref<Plan>) -> bool {
    can_project(nodes!(plan.qual)) && can_project(NodeList::of(nodes!(plan.targetlist).values()))
}

/// Whether an expression has subqueries other than uncorrelated hashed ones.
fn depends_on_subplans(node: NodeRef) -> bool {
    match node.view() {
        View::SubPlan(plan) => {
            !plan.useHashTable || !plan.parParam.is_null() || child!(plan.testexpr).is_some_and(depends_on_subplans)
        }
        View::AlternativeSubPlan(choice) => nodes!(choice.subplans).iter().any(depends_on_subplans),
        View::SubLink(_) => true,
        View::Var(_) | View::Const(_) => false,
        _ => node.any_operand(&mut depends_on_subplans),
    }
}

/// Whether batch columns can hold the values of expressions.
///
/// A Var of type `record` is excluded: to print a field's name, EXPLAIN traces it to its origin, but only through PostgreSQL's own nodes.
pub fn have_kinds(expressions: NodeList) -> bool {
    expressions.iter().all(|expression| {
        let type_oid = expression.result_type();
        kind_of(type_oid).is_some() && !(BuiltinType::Record.is(type_oid) && expression.as_var().is_some())
    })
}

/// The cost per row of string functions, patterns and hashed subplans. Arithmetic and comparisons are negligible compared with them.
pub fn string_cost(expressions: NodeList) -> f64 {
    let Some(all) = expressions.node() else { return 0.0 };
    let mut operators = 0.0;
    all.walk(|node| {
        let is_costly = match node.view() {
            View::OpExpr(call) | View::DistinctExpr(call) | View::NullIfExpr(call) => {
                let equalities = [pg_sys::F_TEXTEQ, pg_sys::F_TEXTNE, pg_sys::F_BPCHAREQ, pg_sys::F_BPCHARNE];
                call.inputcollid.is_valid() && !equalities.contains(&call.opfuncid.to_u32()) && node.has_columns()
            }
            View::FuncExpr(call) => call.inputcollid.is_valid() && node.has_columns(),
            // Most lookups of a policy or a short list hit the result cache.
            View::SubPlan(plan) => !plan.useHashTable || plan.startup_cost > SMALL_SUBPLAN_COST,
            _ => false,
        };
        operators += if is_costly { STRING_COST } else { 0.0 };
        operators += if has_parameterized_path(node) { DOCUMENT_COST } else { 0.0 };
    });
    operators * costs::cpu_operator_cost()
}

//! Planner paths for VectorUnnest, which replace a nested loop over a lateral Function Scan.

use super::function::{Field, ORDINALITY, SCALAR, is_native};
use super::node;
use crate::execution::batch_path::{
    any_source, batch_cost, batch_source, can_project, have_kinds, string_cost, vectorizable,
};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, child_columns, set_scan_columns};
use crate::execution::expression::kind_of;
use crate::execution::settings;
use crate::execution::toast_cost::toast_cost;
use crate::execution::vector_join::Columns;
use crate::pg::catalog::{BuiltinType, types};
use crate::pg::node::{
    EntryKind, JoinKind, NodeList, NodeRef, Planner, PlannerRel, Ref, child, children, costs, items, nodes, relids, set,
};
use crate::pg::pg_sys::{
    self, CustomScan, FuncExpr, JoinPathExtraData, Path, PlannerInfo, RangeTblFunction, RelOptInfo,
};
use pgrx::pg_guard;

pub(super) static PATH_TYPE: PathType<Join> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// One result of a native function, and of any other, in units of `cpu_operator_cost`.
const NATIVE_COST: f64 = 0.4;
const EXECUTOR_COST: f64 = 1.5;

#[derive(Clone, Copy)]
pub(super) struct Join {
    call: Ref<FuncExpr>,
    columns: NodeList,
    join_quals: NodeList,
    filters: NodeList,
    private: NodeList,
}

/// The columns of the function that expressions use. A scalar function's result always comes first.
fn fields(rel: PlannerRel, call: Ref<FuncExpr>, count: i32, expressions: &[NodeRef]) -> Option<Vec<(Field, NodeRef)>> {
    let is_record = BuiltinType::Record.is(call.funcresulttype);
    let mut numbers = if is_record { Vec::new() } else { vec![(1, call.node())] };
    for expression in expressions {
        expression.walk(|node| {
            numbers.extend(node.as_var().filter(|var| var.varno == rel.index()).map(|var| (var.varattno, node)))
        });
    }
    numbers.sort_by_key(|(number, node)| (*number, node.as_var().is_none()));
    numbers.dedup_by_key(|(number, _)| *number);
    let field = |(number, node): (i16, NodeRef)| {
        let field = if i32::from(number) > count {
            ORDINALITY
        } else if is_record {
            number.into()
        } else {
            SCALAR
        };
        (number > 0 && kind_of(node.result_type()).is_some()).then(|| (field, node.as_column(rel.index(), number)))
    };
    numbers.into_iter().map(field).collect()
}

fn examine(
    root: Planner,
    output: PlannerRel,
    inner: PlannerRel,
    is_left: bool,
    extra: Ref<JoinPathExtraData>,
) -> Option<Join> {
    let entry = root.entry(inner);
    let [function] = children!(entry.functions).try_into().ok()?;
    let function = function.cast::<RangeTblFunction>().filter(|function| function.funccolnames.is_null())?;
    let call = child!(function.funcexpr)?.as_func().filter(|call| call.funcretset && !call.node().is_volatile())?;
    let (mut filters, mut join_quals): (Vec<_>, Vec<_>) = items!(extra.restrictlist, RestrictInfo).partition(|info| {
        is_left && (info.is_pushed_down || !relids!(info.required_relids).is_subset(relids!(output.relids)))
    });
    let mut own = inner.restrictions();
    for quals in [&mut own, &mut join_quals, &mut filters] {
        if quals.iter().any(|info| info.pseudoconstant) {
            return None;
        }
        // The order in which PostgreSQL evaluates them.
        quals.sort_by(|a, b| {
            a.security_level.cmp(&b.security_level).then(a.eval_cost.per_tuple.total_cmp(&b.eval_cost.per_tuple))
        });
    }
    let join_quals: Vec<_> = own.into_iter().chain(join_quals).map(Ref::condition).collect();
    let outputs = inner.target().expressions();
    let fields = fields(inner, call, function.funccolcount, &[outputs.as_slice(), &join_quals].concat())?;
    let join = Join {
        call,
        columns: NodeList::of(fields.iter().map(|field| field.1)),
        join_quals: NodeList::of(join_quals),
        filters: NodeList::of(filters.into_iter().map(Ref::condition)),
        private: NodeList::of_ints([is_left.into()].into_iter().chain(fields.iter().map(|field| field.0))),
    };
    let is_supported = (BuiltinType::Record.is(call.funcresulttype) || !types::is_row(call.funcresulttype))
        && have_kinds(join.columns)
        && [nodes!(call.args), join.join_quals, join.filters].into_iter().all(can_project)
        && !call.node().has_subplans();
    (is_supported && outputs.iter().all(|output| output.as_var().is_some_and(|var| var.varno == inner.index())))
        .then_some(join)
}

/// Adds paths if the inner side is a set-returning function of the outer side's columns.
///
/// # Safety
/// The arguments must be those of `set_join_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_paths(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: pg_sys::JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: `extra` outlives this call, and the other arguments live until planning ends.
    let (root, extra, [output, outer, inner]) =
        unsafe { (Ref::of(root), Ref::of(extra), [output, outer, inner].map(|rel| Ref::of(rel))) };
    let kind = JoinKind::of(kind);
    let is_lateral =
        inner.entry_kind() == EntryKind::Function && !inner.lateral_relids.is_null() && output.lateral_relids.is_null();
    if !is_lateral
        || !matches!(kind, JoinKind::Inner | JoinKind::Left)
        || inner.is_dummy()
        || !root.only_reads()
        || !settings::enable_vectorized_execution()
    {
        return;
    }
    let Some(join) = examine(root, output, inner, kind == JoinKind::Left, extra) else { return };
    let path = |child: Ref<Path>| path(root, output, child, join, inner.tuples, child.rows / outer.rows.max(1.0));
    if let Some((child, _)) = any_source(nodes!(outer.pathlist)) {
        output.add_path(path(child));
    }
    if let Some(child) = batch_source(nodes!(outer.partial_pathlist)).filter(|_| output.consider_parallel) {
        output.add_partial_path(path(child));
    }
}

/// Each call returns `results` rows. `share` is the fraction of the input that one process reads.
fn path(root: Planner, output: PlannerRel, child: Ref<Path>, join: Join, results: f64, share: f64) -> Ref<Path> {
    let (rows, call) = (costs::clamp_rows(output.rows * share), root.cost(join.call.node()));
    let per_result = if is_native(join.call) { NATIVE_COST } else { EXECUTOR_COST } * costs::cpu_operator_cost()
        + string_cost(join.join_quals) / 4.0;
    let batch_cost = batch_cost(child) + toast_cost(root, child) + child.rows * (call.per_tuple + results * per_result);
    let path = PATH_TYPE.create(output, &[child], join);
    set!(path, batch_cost = batch_cost, batches = true, target = vectorizable(output.target()));
    set!(
        path.header(),
        parallel_workers = child.parallel_workers,
        rows = rows,
        startup_cost = (child.startup_cost + 1.0).min(batch_cost),
        total_cost = batch_cost + rows * (costs::cpu_tuple_cost() + output.target().cost.per_tuple)
    );
    path.header()
}

impl Payload for Join {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { rel, .. }: PlanSource) {
        let mut columns = Columns([child_columns(scan, 0), self.columns.to_vec()].concat());
        columns.name_as_in(rel.target().expressions());
        columns.name_as_in(nodes!(scan.scan.plan.targetlist).values().chain(self.filters.iter()));
        set_scan_columns(scan, columns.0.iter().copied());
        let expressions =
            [self.call.node()].into_iter().chain(self.join_quals.iter()).map(|expression| columns.renamed(expression));
        set!(
            scan,
            scan.plan.qual = self.filters,
            custom_exprs = NodeList::of(expressions),
            custom_private = self.private
        );
    }
}

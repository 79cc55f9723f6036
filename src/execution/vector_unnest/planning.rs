//! Planner paths for VectorUnnest, which replace a nested loop over a lateral Function Scan.

use super::function::{Field, ORDINALITY, SCALAR, is_native};
use super::node;
use crate::execution::batch_path::{
    BatchPath, any_source, batch_cost, batch_source, can_project, fitting_target, have_kinds, string_cost,
};
use crate::execution::custom_node::Methods;
use crate::execution::expression::kind_of;
use crate::execution::settings;
use crate::execution::toast_cost::toast_cost;
use crate::execution::vector_join::Columns;
use crate::pg::compat::{list, list_of_ints, pointers};
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, child, children, items, list_of, relids};
use crate::pg::pg_sys::*;
use pgrx::pg_guard;

pub(super) static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan_path),
    ReparameterizeCustomPathByChild: None,
});

/// One result of a native function, and of any other, in units of `cpu_operator_cost`.
const NATIVE_COST: f64 = 0.4;
const EXECUTOR_COST: f64 = 1.5;

#[repr(C)]
struct UnnestPath {
    base: BatchPath,
    join: Join,
}

#[derive(Clone, Copy)]
struct Join {
    call: Ref<FuncExpr>,
    columns: *mut List,
    join_quals: *mut List,
    filters: *mut List,
    private: *mut List,
}

/// The columns of the function that expressions use. A scalar function's result always comes first.
fn fields(rel: PlannerRel, call: Ref<FuncExpr>, count: i32, expressions: &[NodeRef]) -> Option<Vec<(Field, NodeRef)>> {
    let is_record = call.funcresulttype == RECORDOID;
    let mut numbers = if is_record { Vec::new() } else { vec![(1, call.node())] };
    for expression in expressions {
        expression.walk(|node| {
            numbers.extend(node.cast::<Var>().filter(|var| var.varno == rel.index()).map(|var| (var.varattno, node)))
        });
    }
    numbers.sort_by_key(|(number, node)| (*number, node.tag() != NodeTag::T_Var));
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
    let call =
        child!(function.funcexpr)?.cast::<FuncExpr>().filter(|call| call.funcretset && !call.node().is_volatile())?;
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
        columns: list_of(fields.iter().map(|field| field.1)),
        join_quals: list_of(join_quals),
        filters: list_of(filters.into_iter().map(Ref::condition)),
        private: list_of_ints([is_left.into()].into_iter().chain(fields.iter().map(|field| field.0))),
    };
    // SAFETY: the lists hold expressions of the query that is being planned.
    let is_supported = unsafe {
        (call.funcresulttype == RECORDOID || !type_is_rowtype(call.funcresulttype))
            && have_kinds(join.columns)
            && [call.args, join.join_quals, join.filters].into_iter().all(|list| can_project(list))
            && !contain_subplans(call.args.cast())
    };
    (is_supported && outputs.iter().all(|output| output.cast::<Var>().is_some_and(|var| var.varno == inner.index())))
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
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the planner's structures are valid during the hook, and the paths of the inputs are final.
    unsafe {
        let (root, [output, outer, inner]) = (Ref::of(root), [output, outer, inner].map(|rel| Ref::of(rel)));
        let is_lateral = inner.rtekind == RTEKind::RTE_FUNCTION
            && !inner.lateral_relids.is_null()
            && output.lateral_relids.is_null();
        if !is_lateral
            || !matches!(kind, JoinType::JOIN_INNER | JoinType::JOIN_LEFT)
            || inner.is_dummy()
            || !root.only_reads()
            || !settings::enable_vectorized_execution()
        {
            return;
        }
        let Some(join) = examine(root, output, inner, kind == JoinType::JOIN_LEFT, Ref::of(extra)) else { return };
        let path = |child: *mut Path| {
            path(root, output, Ref::of(child), join, inner.tuples, (*child).rows / outer.rows.max(1.0))
        };
        if let Some((child, _)) = any_source(outer.pathlist) {
            add_path(output.raw(), path(child));
        }
        if let Some(child) = batch_source(outer.partial_pathlist).filter(|_| output.consider_parallel) {
            add_partial_path(output.raw(), path(child));
        }
    }
}

/// Each call returns `results` rows. `share` is the fraction of the input that one process reads.
fn path(root: Planner, output: PlannerRel, child: Ref<Path>, join: Join, results: f64, share: f64) -> *mut Path {
    // SAFETY: the handles and lists are the planner's. The path is initialized in memory of its size.
    unsafe {
        let (rows, mut call) = (clamp_row_est(output.rows * share), QualCost::default());
        cost_qual_eval_node(&mut call, join.call.raw().cast(), root.raw());
        let per_result = if is_native(join.call) { NATIVE_COST } else { EXECUTOR_COST } * cpu_operator_cost
            + string_cost(join.join_quals) / 4.0;
        let batch_cost =
            batch_cost(child.raw()) + toast_cost(root, child) + child.rows * (call.per_tuple + results * per_result);
        let path = Path {
            type_: NodeTag::T_CustomPath,
            pathtype: NodeTag::T_CustomScan,
            parent: output.raw(),
            pathtarget: output.reltarget,
            parallel_safe: output.consider_parallel && child.parallel_safe,
            parallel_workers: child.parallel_workers,
            rows,
            startup_cost: (child.startup_cost + 1.0).min(batch_cost),
            total_cost: batch_cost + rows * (cpu_tuple_cost + output.target().cost.per_tuple),
            ..Default::default()
        };
        let found = palloc0(size_of::<UnnestPath>()).cast::<UnnestPath>();
        (&raw mut (*found).join).write(join);
        let base = &mut (*found).base;
        base.base = CustomPath {
            path,
            flags: CUSTOMPATH_SUPPORT_PROJECTION,
            custom_paths: list([child.raw()]),
            methods: &raw const PATH_METHODS.0,
            ..Default::default()
        };
        (base.batch_cost, base.batches, base.target) = (batch_cost, true, fitting_target(output.raw()));
        found.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan_path(
    _root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: the planner passes a path with these methods, and the plan of its one child.
    unsafe {
        let join = (*path.cast::<UnnestPath>()).join;
        let values = |entries| pointers::<TargetEntry>(entries).into_iter().map(|entry| (*entry).expr.cast::<Node>());
        let mut columns =
            Columns(values((*pointers::<Plan>(plans)[0]).targetlist).chain(pointers(join.columns)).collect());
        columns.name_as_in(
            pointers((*(*rel).reltarget).exprs).into_iter().chain(values(targets)).chain(pointers(join.filters)),
        );
        let entries = columns.0.iter().zip(1..).map(|(column, number)| {
            makeTargetEntry(copyObjectImpl(column.cast()).cast(), number, std::ptr::null_mut(), false)
        });
        let mut scan = CustomScan {
            flags: (*path).flags,
            methods: &raw const node::SCAN_METHODS.0,
            custom_plans: plans,
            custom_private: join.private,
            custom_scan_tlist: list(entries),
            ..Default::default()
        };
        scan.custom_exprs = list(
            [join.call.raw().cast()]
                .into_iter()
                .chain(pointers(join.join_quals))
                .map(|expression| columns.renamed(expression)),
        );
        scan.scan.plan =
            Plan { type_: NodeTag::T_CustomScan, targetlist: targets, qual: join.filters, ..Default::default() };
        Ref::alloc(scan).raw().cast()
    }
}

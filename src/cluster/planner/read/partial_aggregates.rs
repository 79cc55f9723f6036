//! How a node is asked for the transition states of aggregates, and how it plans that.
//!
//! Plain SQL is enough if every aggregate of a query has no final function, so that its result is its state, or is a `sum` or `avg` whose
//! state follows from a count and a sum, or builds a sketch. Such queries stay vectorised. SQL has no syntax for other states, so the coordinator sends
//!
//! ```sql
//! SELECT k, CASE WHEN stddev(v) IS NULL THEN NULL::bytea END FROM ... GROUP BY 1 HAVING current_setting('partial aggregation') IS NULL
//! ```
//!
//! The CASE gives the column the type of the state. The node's planner recognises the HAVING clause, which would raise an error if it
//! were executed, and returns the states in these columns.

use super::predicate_pushdown::Deparser;
use crate::approx::call::SketchCall;
use crate::cluster::executor::remote_query::ColumnFormat;
use crate::cluster::planner::shippable;
use crate::pg::OidExt;
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::{self, BuiltinType, Function, TypeKind};
use crate::pg::error::OrochiError;
use crate::pg::node::{
    Nil, NodeList, NodeRef, Planner, PlannerRel, Ref, Relids, View, c_string, child, children, construct, field, items,
    set,
};
use crate::pg::pg_sys::{self, AggSplit, Aggref, Oid, Query, TargetEntry};

const MARKER: &str = "partial aggregation";

/// A call that returns its serialised state.
pub fn state_of(call: Ref<Aggref>) -> NodeRef {
    let partial = call.copy();
    partial.mark_partial();
    partial.node()
}

/// The select list for the states of combinable aggregates, and what has to follow GROUP BY.
pub(super) fn deparse(calls: &[Ref<Aggref>], deparser: &mut Deparser) -> Option<(Vec<(String, ColumnFormat)>, String)> {
    if !calls.iter().all(|call| has_portable_state(*call)) {
        return None;
    }
    if calls.iter().all(|call| has_sql_state(*call)) {
        return Some((calls.iter().map(|call| in_plain_sql(*call, deparser)).collect::<Option<_>>()?, String::new()));
    }
    let states = calls.iter().map(|call| {
        let (text, state) =
            (deparser.deparse(call.node())?, catalog::type_name(catalog::base_type(state_of(*call).result_type())));
        Some((format!("CASE WHEN {text} IS NULL THEN NULL::{state} END"), ColumnFormat::Value))
    });
    Some((states.collect::<Option<_>>()?, format!(" HAVING current_setting('{MARKER}') IS NULL")))
}

/// The internal state of a polymorphic aggregate may contain the OIDs of its argument types, their collation or enum values.
fn has_portable_state(call: Ref<Aggref>) -> bool {
    if !BuiltinType::Internal.is(call.aggtranstype) {
        return shippable::is_transferable(call.aggtranstype);
    }
    let is_polymorphic = |kind: &Oid| TypeKind::of(*kind) == TypeKind::Pseudo;
    let definition = Function::get(call.aggfnoid);
    // Sketches hash the labels of enums.
    let is_sketch = AggregateSupport::get(call.aggfnoid)
        .serialize
        .is_some_and(|function| Function::get(function).name == "hyperloglog_serialize");
    let is_scalar = |kind| TypeKind::of(kind) != TypeKind::Composite && catalog::element_type(kind).is_invalid();
    let is_stable = |kind| {
        !is_polymorphic(&kind) && (catalog::is_builtin(kind) || is_sketch && is_scalar(catalog::base_type(kind)))
    };
    !definition.arguments.iter().any(is_polymorphic)
        || (is_sketch || catalog::is_builtin(call.inputcollid))
            && items!(call.args, TargetEntry).all(|argument| is_stable(argument.value().result_type()))
}

fn has_sql_state(call: Ref<Aggref>) -> bool {
    is_own_state(call) || is_count_and_sum(call) || SketchCall::of(call).is_some()
}

/// Whether a call can be split in a query that PostgreSQL would not split. With DISTINCT, each value must be on only one node.
pub(super) fn is_combinable(call: Ref<Aggref>) -> bool {
    call.aggorder.is_null() && has_sql_state(call) && AggregateSupport::get(call.aggfnoid).combine.is_some()
}

fn is_own_state(call: Ref<Aggref>) -> bool {
    AggregateSupport::get(call.aggfnoid).finalize.is_none()
}

fn is_count_and_sum(call: Ref<Aggref>) -> bool {
    [
        pg_sys::F_AVG_INT2,
        pg_sys::F_AVG_INT4,
        pg_sys::F_AVG_INT8,
        pg_sys::F_AVG_FLOAT4,
        pg_sys::F_AVG_FLOAT8,
        pg_sys::F_AVG_NUMERIC,
        pg_sys::F_SUM_INT8,
        pg_sys::F_SUM_NUMERIC,
    ]
    .contains(&call.aggfnoid.to_u32())
}

fn in_plain_sql(call: Ref<Aggref>, deparser: &mut Deparser) -> Option<(String, ColumnFormat)> {
    let whole = deparser.deparse(call.node())?;
    if is_own_state(call) {
        return Some((whole, ColumnFormat::Value));
    }
    let argument = deparser.deparse(items!(call.args, TargetEntry).next()?.value())?;
    let filter = match child!(call.aggfilter) {
        Some(condition) => format!(" FILTER (WHERE {})", deparser.deparse(condition)?),
        None => String::new(),
    };
    if let Some(sketch) = SketchCall::of(call) {
        return Some((sketch.state_sql(&argument, &filter), ColumnFormat::Value));
    }
    let distinct = if call.aggdistinct.is_null() { "" } else { "DISTINCT " };
    let (count, sum) = (format!("count({distinct}{argument}){filter}"), format!("sum({distinct}{argument}){filter}"));
    Some(match call.aggfnoid.to_u32() {
        pg_sys::F_AVG_INT2 | pg_sys::F_AVG_INT4 => (format!("ARRAY[{count}, COALESCE({sum}, 0)]"), ColumnFormat::Value),
        // The third element is a sum of squares, which avg does not use.
        pg_sys::F_AVG_FLOAT4 | pg_sys::F_AVG_FLOAT8 => (
            format!("ARRAY[{count}, COALESCE(sum({distinct}({argument})::float8){filter}, 0), 0]"),
            ColumnFormat::Value,
        ),
        pg_sys::F_AVG_INT8 | pg_sys::F_SUM_INT8 => (format!("{count}, {sum}"), ColumnFormat::IntegerSum),
        _ => (format!("{count}, {sum}"), ColumnFormat::NumericSum),
    })
}

/// Whether a row in which all columns of the `nullable` tables are null adds nothing to a query's aggregation but its group.
pub(super) fn ignore_null_rows(root: Planner, nullable: Relids) -> bool {
    fn is_affected(node: NodeRef, nullable: Relids) -> bool {
        let Some(call) = node.as_aggref() else {
            return node.as_var().is_some_and(|column| nullable.contains(column.varno))
                || matches!(node.view(), View::PlaceHolderVar(_) | View::GroupingFunc(_))
                || node.any_child(&mut |child| is_affected(child, nullable));
        };
        let skips_nulls = catalog::is_strict(AggregateSupport::get(call.aggfnoid).transition)
            || is_count_and_sum(call)
            || [pg_sys::F_SUM_INT2, pg_sys::F_SUM_INT4].contains(&call.aggfnoid.to_u32());
        // Below IS NOT NULL, PostgreSQL tells false from null.
        let mut tests = items!(call.args, TargetEntry).map(|argument| construct::is_not_null(argument.value()));
        !(skips_nulls && tests.any(|test| test.nonnullable_rels().overlaps(nullable)))
    }
    let query = root.query();
    query.hasAggs
        && !child!(root.processed_tlist)
            .into_iter()
            .chain(child!(query.havingQual))
            .any(|clause| is_affected(clause, nullable))
}

fn has_marker(query: Ref<Query>) -> Option<bool> {
    let test = child!(query.havingQual)?.cast::<pg_sys::NullTest>()?;
    let call = child!(test.arg)?.as_func()?;
    let name = children!(call.args).first()?.as_const().filter(|name| BuiltinType::Text.is(name.consttype))?;
    Some(name.node().constant_bytes()? == MARKER.as_bytes())
}

/// On the node, before planning: replaces each CASE by its aggregate, relabelled as the state's type. Its column gets the empty name, which
/// no SQL text can give it.
pub fn recognize(query: Ref<Query>) {
    if has_marker(query) != Some(true) {
        return;
    }
    let lists = [query.sortClause, query.distinctClause, query.groupingSets];
    if lists.iter().any(|list| !list.is_null()) || query.hasWindowFuncs || query.hasTargetSRFs {
        malformed();
    }
    for target in items!(query.targetList, TargetEntry).filter(|target| target.ressortgroupref == 0) {
        let call = || {
            let case = target.value().cast::<pg_sys::CaseExpr>()?;
            let when = items!(case.args, CaseWhen).next()?;
            let test = child!(when.expr)?.cast::<pg_sys::NullTest>()?;
            child!(test.arg)?.as_aggref()
        };
        // A key that is selected twice is grouped by once.
        if !target.value().contains(&mut |node| matches!(node.view(), View::Aggref(_) | View::SubLink(_))) {
            continue;
        }
        let (call, state) = (call().unwrap_or_else(|| malformed()), target.value());
        // `emit_states` either gives the call this type or raises an error, before anything is executed.
        set!(target, expr = construct::relabel(call.node(), state.result_type(), -1, state.collation()), resname = c"");
    }
    set!(query, havingQual = Nil);
}

/// On the node: turns the aggregation of a recognised query into a partial one.
pub fn emit_states(root: Planner, input: PlannerRel, output: PlannerRel) {
    let is_state = |&target: &Ref<TargetEntry>| c_string!(target.resname) == Some(c"");
    let states: Vec<_> = items!(root.processed_tlist, TargetEntry).filter(is_state).map(Ref::value).collect();
    if states.is_empty() {
        return;
    }
    if root.hasNonPartialAggs || root.hasNonSerialAggs || !root.group_keys().iter().all(|(clause, _)| clause.hashable) {
        malformed();
    }
    for state in states {
        let call = state.without_relabeling().as_aggref().unwrap_or_else(|| malformed());
        let declared = catalog::base_type(state.result_type());
        // The target list and the relation's target share this node, and all paths that finalize it are replaced below.
        call.mark_partial();
        if catalog::base_type(call.aggtype) != declared {
            malformed();
        }
    }
    let cheapest = output.paths().first().and_then(|path| path.node().cast::<pg_sys::AggPath>());
    let rows = field!(input.cheapest_total_path).unwrap_or_else(|| malformed());
    let finalizing = cheapest.filter(|path| path.aggsplit == AggSplit::AGGSPLIT_FINAL_DESERIAL);
    let path = match finalizing.and_then(|path| field!(path.subpath)) {
        // The coordinator combines the states of parallel workers too.
        Some(states) => root.projection(output, states, output.target()),
        None => {
            let groups = output.paths().first().map_or(1.0, |path| path.rows);
            root.hash_aggregation(output, rows, AggSplit::AGGSPLIT_INITIAL_SERIAL, NodeList::EMPTY, groups)
        }
    };
    output.set_paths([path], []);
}

fn malformed() -> ! {
    OrochiError::Unsupported { what: "cannot return the partial aggregates of this query".into(), hint: None }.raise()
}

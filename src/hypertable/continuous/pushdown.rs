//! Passes a query's simple conditions to `continuous_rows`, so that it computes only the buckets and groups that are needed.
//!
//! The function's planner support appends three arguments for each: column number, operator and value. The conditions are still
//! checked afterwards. SQL cannot pass these arguments, and queries without the function pay nothing.

use super::aggregate::Aggregate;
use super::chunk_locks;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::catalog::{self, operators, types};
use crate::pg::fmgr::frame::{Frame, TypedArgument};
use crate::pg::node::build::Strategy;
use crate::pg::node::{self, NodeRef, Planner, Ref, View, child, children, field, items, nodes, set};
use crate::pg::pg_sys::{self, AttrNumber, FuncExpr, Oid};
use pgrx::pg_extern;

const DECLARED_ARGUMENTS: usize = 6;
/// Keeps a call below PostgreSQL's limit of 100 arguments.
const MAX_FILTERS: usize = 16;
/// In the order of the B-tree strategies.
const OPERATORS: [&str; 6] = ["<", "<=", "=", ">=", ">", "= ANY"];

pub struct Filter {
    pub column: AttrNumber,
    pub operator: &'static str,
    pub value: TypedArgument,
}

impl Filter {
    pub fn all(call: Frame) -> Vec<Self> {
        let read = |first| {
            let (column, operator) =
                (call.value(first)?.value() as AttrNumber, *OPERATORS.get(call.value(first + 1)?.value())?);
            Some(Self { column, operator, value: call.given(first + 2) })
        };
        (DECLARED_ARGUMENTS..).step_by(3).map_while(read).collect()
    }

    /// The filter of three arguments, with the value that the planner expects.
    fn estimate(root: Planner, arguments: &[NodeRef; 3]) -> Option<Self> {
        let constant = |index: usize| root.estimate(arguments[index]).as_const();
        let (column, operator, value) =
            (constant(0)?.constvalue.value(), constant(1)?.constvalue.value(), constant(2)?);
        let value = TypedArgument { value: (!value.constisnull).then_some(value.constvalue), r#type: value.consttype };
        Some(Self { column: column as AttrNumber, operator: OPERATORS.get(operator)?, value })
    }

    /// Includes every bucket that passes all filters.
    pub fn buckets(aggregate: &Aggregate, filters: &[Self]) -> Span {
        let shape = aggregate.shape();
        let on_bucket = filters.iter().filter(|filter| filter.column == shape.bucket_column);
        let starts = on_bucket.fold(Span::ALL, |span, filter| span.and(filter.span(shape.bucket_type)));
        // The boundaries next to a type's first value may be out of its range.
        let safe = shape.buckets.kind.limits().first / 2;
        let first = if starts.first < safe { i64::MIN } else { starts.first };
        shape.buckets.starting_in(Span { first, last: starts.last.max(safe) })
    }

    /// Includes every tick that passes this filter on a column of a time type.
    fn span(&self, column_type: Oid) -> Span {
        const DAY: i64 = 86_400_000_000;
        let Some(value) = self.value.value else { return Span::NONE };
        let Some((column, given)) = Kind::of(column_type).zip(Kind::of(self.value.r#type)) else { return Span::ALL };
        // SAFETY: the kind is that of the value's type.
        let tick = unsafe { given.tick(value) };
        // A comparison of different types depends on the time zone, whose offset is less than a week.
        let (tick, margin) = match (column, given) {
            _ if !given.limits().has(tick) => return Span::ALL,
            _ if column == given || column.unit().days().is_none() => (tick, 0),
            (Kind::Date, _) => (tick / DAY, 8),
            (_, Kind::Date) => (tick.saturating_mul(DAY), 7 * DAY),
            _ => (tick, 7 * DAY),
        };
        let (first, last) = (tick.saturating_sub(margin), tick.saturating_add(margin));
        match self.operator {
            "<" => super::ranges::below(last),
            "<=" => Span { last, ..Span::ALL },
            "=" => Span { first, last },
            ">=" => Span { first, ..Span::ALL },
            _ => Span { first: first.saturating_add(1), ..Span::ALL },
        }
    }
}

/// The arguments for a built-in comparison of a column with a value that is fixed during the scan.
fn filter_arguments(clause: NodeRef) -> Option<[NodeRef; 3]> {
    let (operator, [left, right], is_any) = match clause.view() {
        View::ScalarArrayOpExpr(any) if any.useOr => (any.opno, nodes!(any.args).pair()?, true),
        View::OpExpr(plain) => (plain.opno, plain.operands()?, false),
        _ => return None,
    };
    let is_commuted = !is_any && right.has_columns();
    let (operand, value) = if is_commuted { (right, left) } else { (left, right) };
    let column = operand.without_relabeling().as_var().filter(|column| column.varattno > 0)?;
    let index = match operators::btree_strategy(operator, types::btree_family(column.vartype))? {
        Strategy::Equal if is_any => 5,
        _ if is_any => return None,
        strategy if is_commuted => 5 - strategy as i32,
        strategy => strategy as i32 - 1,
    };
    let is_fixed = !value.has_columns() && !value.is_volatile() && !value.has_subplans();
    let resolves_alike = catalog::is_builtin(operator)
        && catalog::is_builtin(column.vartype)
        && catalog::is_builtin(value.result_type())
        && clause.input_collation() == column.varcollid
        && [Oid::INVALID, pg_sys::DEFAULT_COLLATION_OID].contains(&catalog::type_collation(value.result_type()));
    (is_fixed && resolves_alike)
        .then(|| [node::bigint(column.varattno.into()), node::bigint(index.into()), value.copy()])
}

fn arguments(root: Planner, call: Ref<FuncExpr>) -> Option<Vec<NodeRef>> {
    let rel = root.base_rels().into_iter().find(|rel| {
        let entry = root.entry(*rel);
        matches!(children!(entry.functions)[..], [only] if !entry.funcordinality && only.any_child(&mut |node| node.cast() == Some(call)))
    })?;
    let filters =
        items!(rel.baserestrictinfo, RestrictInfo).filter_map(|condition| filter_arguments(child!(condition.clause)?));
    Some(children!(call.args).into_iter().take(DECLARED_ARGUMENTS).chain(filters.take(MAX_FILTERS).flatten()).collect())
}

fn record_buckets(root: Planner, arguments: &[NodeRef]) -> Option<()> {
    let aggregate = Aggregate::of_part(catalog::type_relation(arguments.first()?.result_type()))?;
    let added = arguments.get(DECLARED_ARGUMENTS..).filter(|_| !aggregate.materialized_only)?;
    let filters: Vec<_> = added.as_chunks().0.iter().filter_map(|filter| Filter::estimate(root, filter)).collect();
    chunk_locks::record(root, &aggregate, Filter::buckets(&aggregate, &filters));
    Some(())
}

/// The planner asks for a row estimate once it has given the function scan its conditions. The answer is always the default.
#[pg_extern(sql = false)]
fn continuous_rows_support(frame: Frame) {
    // SAFETY: the argument of a support function is a request node.
    let request = frame.value(0).and_then(|request| unsafe { NodeRef::new(request.cast_mut_ptr::<pg_sys::Node>()) });
    request.and_then(super::invoker::check_query);
    if let Some(request) = request.and_then(NodeRef::cast::<pg_sys::SupportRequestRows>)
        && let Some((root, call)) = field!(request.root).zip(child!(request.node).and_then(NodeRef::as_func))
        && let Some(arguments) = arguments(root, call)
    {
        record_buckets(root, &arguments);
        // The call belongs to the planner's own copy of the query.
        set!(call, args = arguments);
    }
}

//! Runs the defining query for a span of buckets. The span becomes constant conditions on the source's time column, which prune chunks.

use super::aggregate::Aggregate;
use super::chunk_locks;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::staged_statement::StagedStatement;
use crate::pg::fmgr::frame::TypedArgument;
use crate::pg::memory::ScratchContext;
use crate::pg::node::build::Strategy;
use crate::pg::node::{Ref, child, construct, field, set};
use crate::pg::pg_sys::{self, AttrNumber, Oid, Query};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::snapshot_guards::ActiveSnapshot;
use crate::pg::{LockMode, OpenRel};
use Strategy::{Greater, GreaterEqual, Less, LessEqual};
use std::ffi::CString;

const ALIAS: &str = "definition";

/// The defining query as an item of FROM.
pub fn from_item(aggregate: &Aggregate) -> String {
    format!("{} AS {ALIAS}", sql_name(aggregate.definition))
}

/// The operators and ticks that select a span. Ends beyond the type's limits select its infinities.
fn bounds(kind: Kind, span: Span) -> impl Iterator<Item = (Strategy, i64)> {
    let limits = kind.limits();
    if kind == Kind::Uuid {
        // A tick has many UUIDs, so both bounds are the first UUID of a tick.
        let after = |time| (kind.from(Kind::TimestampTz, time) + 1).max(limits.first);
        let (first, end) = (after(span.first.saturating_sub(1)), after(span.last));
        let lower = if limits.has(first) { (GreaterEqual, first) } else { (Less, limits.first) };
        return [Some(lower), limits.has(end).then_some((Less, end))].into_iter().flatten();
    }
    let lower =
        if span.first > limits.last { (Greater, limits.last) } else { (GreaterEqual, span.first.max(limits.first)) };
    let upper = if span.last < limits.first { (Less, limits.first) } else { (LessEqual, span.last.min(limits.last)) };
    [(span.first > i64::MIN).then_some(lower), (span.last < i64::MAX).then_some(upper)].into_iter().flatten()
}

/// An SQL condition that selects a span by a column of a table.
pub fn condition(aggregate: &Aggregate, table: Oid, column: AttrNumber, span: Span) -> String {
    let (column, shape) = (OpenRel::table(table, LockMode::AccessShare).rel().sql_column(column), aggregate.shape());
    let kind = if table == shape.hypertable { shape.hypertable_kind } else { shape.buckets.kind };
    bounds(kind, span).fold("true".into(), |all, (operator, tick)| {
        format!("{all} AND {column} {} {}", operator.symbol(), kind.literal(tick))
    })
}

fn restrict(aggregate: &Aggregate, statement: Ref<Query>, span: Span) -> Option<()> {
    let entry = statement.levels().into_iter().find_map(|level| level.entries().find(|entry| entry.name() == ALIAS))?;
    let definition = field!(entry.subquery)?;
    let (from, time) = (field!(definition.jointree)?, aggregate.shape().time);
    let time_kind = Kind::of(time.vartype)?;
    for (operator, tick) in bounds(time_kind, span) {
        let column = construct::var(time.varno, time.varattno, time.vartype, time.vartypmod, Oid::INVALID);
        // SAFETY: `time_kind` is the kind of this type, and allocates a UUID in the same context as the node.
        let value = unsafe { construct::datum_constant(time.vartype, -1, Oid::INVALID, Some(time_kind.datum(tick)?)) };
        let comparison = operator.apply(column.node(), value).as_op()?;
        set!(comparison, opfuncid = comparison.function());
        set!(from, quals = construct::and(child!(from.quals).into_iter().chain([comparison.node()])));
    }
    Some(())
}

/// Executes one statement that reads [`from_item`], and returns its row count.
///
/// With a receiver it reads by the active snapshot. Without one it writes, by a snapshot taken after its chunks are locked.
pub fn execute(
    aggregate: &Aggregate,
    statement: &str,
    parameters: &[TypedArgument],
    span: Span,
    receiver: Option<Ref<pg_sys::DestReceiver>>,
) -> u64 {
    let _scratch = ScratchContext::enter();
    let text = CString::new(statement).unwrap_or_default();
    // SAFETY: the parameters are arguments of the running function call, with the types that it reports.
    let statement = unsafe { StagedStatement::new(&text, parameters) };
    let query = statement.rewrite().filter(|query| restrict(aggregate, *query, span).is_some());
    let altered = || OrochiError::WrongObject {
        what: format!("an internal relation of continuous aggregate {} has an unexpected rule", aggregate.name()),
    };
    let plan = statement.plan(query.ok_or_else(altered).or_raise());
    let snapshot = receiver.and_then(|_| Snap::active()).map_or_else(ActiveSnapshot::transaction, ActiveSnapshot::push);
    chunk_locks::check(aggregate, plan, snapshot.snap()).or_raise();
    statement.run(plan, &snapshot, receiver)
}

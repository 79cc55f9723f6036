//! Runs the defining query for a span of buckets. The span becomes constant conditions on the source's time column, which prune chunks.

use super::aggregate::Aggregate;
use super::chunk_locks;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Given;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{self, NodeRef, Ref, field, items};
use crate::pg::pg_sys::{self, Query};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, compat};
use std::ffi::CString;
use std::ptr::null_mut;

const ALIAS: &str = "definition";

/// The defining query as an item of FROM.
pub fn from_item(aggregate: &Aggregate) -> String {
    format!("{} AS {ALIAS}", sql_name(aggregate.definition))
}

/// The operators and ticks that select a span. Ends beyond the type's limits select its infinities.
fn bounds(kind: Kind, span: Span) -> impl Iterator<Item = (&'static str, i64)> {
    let limits = kind.limits();
    if kind == Kind::Uuid {
        // A tick has many UUIDs, so both bounds are the first UUID of a tick.
        let after = |time| (kind.from(Kind::TimestampTz, time) + 1).max(limits.first);
        let (first, end) = (after(span.first.saturating_sub(1)), after(span.last));
        let lower = if limits.has(first) { (">=", first) } else { ("<", limits.first) };
        return [Some(lower), limits.has(end).then_some(("<", end))].into_iter().flatten();
    }
    let lower = if span.first > limits.last { (">", limits.last) } else { (">=", span.first.max(limits.first)) };
    let upper = if span.last < limits.first { ("<", limits.first) } else { ("<=", span.last.min(limits.last)) };
    [(span.first > i64::MIN).then_some(lower), (span.last < i64::MAX).then_some(upper)].into_iter().flatten()
}

/// An SQL condition that selects a span by a column of a table.
pub fn condition(aggregate: &Aggregate, table: pg_sys::Oid, column: pg_sys::AttrNumber, span: Span) -> String {
    let (column, shape) = (OpenRel::table(table, LockMode::AccessShare).rel().sql_column(column), aggregate.shape());
    let kind = if table == shape.hypertable { shape.hypertable_kind } else { shape.buckets.kind };
    bounds(kind, span)
        .fold("true".into(), |all, (operator, tick)| format!("{all} AND {column} {operator} {}", kind.literal(tick)))
}

fn restrict(aggregate: &Aggregate, statement: Ref<Query>, span: Span) -> Option<()> {
    let entry = statement
        .levels()
        .into_iter()
        .find_map(|level| items!(level.rtable, RangeTblEntry).find(|entry| entry.name() == ALIAS))?;
    let definition = field!(entry.subquery)?;
    let (from, time) = (field!(definition.jointree)?, aggregate.shape().time);
    let time_kind = Kind::of(time.vartype)?;
    for (operator, tick) in bounds(time_kind, span) {
        let (name, kind) = (CString::new(operator).ok()?, time.vartype);
        // SAFETY: the query is this statement's copy of the one that `time` comes from, and the datum has its type.
        unsafe {
            let operator =
                pg_sys::OpernameGetOprid(compat::list([pg_sys::makeString(name.as_ptr().cast_mut())]), kind, kind);
            let column =
                NodeRef::new(pg_sys::makeVar(time.varno, time.varattno, kind, time.vartypmod, pg_sys::InvalidOid, 0))?;
            let value = NodeRef::new(pg_sys::makeConst(
                kind,
                -1,
                pg_sys::InvalidOid,
                pg_sys::get_typlen(kind).into(),
                time_kind.datum(tick)?,
                false,
                pg_sys::get_typbyval(kind),
            ))?;
            let comparison = node::comparison(operator, pg_sys::InvalidOid, [column, value]);
            pg_sys::set_opfuncid(comparison.raw());
            (*from.raw()).quals = pg_sys::make_and_qual(from.quals, comparison.raw());
        }
    }
    Some(())
}

/// Executes one statement that reads [`from_item`], and returns its row count.
///
/// With a receiver it reads by the active snapshot. Without one it writes, by a snapshot taken after its chunks are locked.
pub fn execute(
    aggregate: &Aggregate,
    statement: &str,
    parameters: &[Given],
    span: Span,
    receiver: Option<Ref<pg_sys::DestReceiver>>,
) -> u64 {
    let _scratch = ScratchContext::enter();
    let text = CString::new(statement).unwrap_or_default();
    let types: Vec<_> = parameters.iter().map(|parameter| parameter.r#type).collect();
    // SAFETY: the text is one statement and outlives its execution, and the list has room for all parameters. An abort ends the executor.
    unsafe {
        let values = pg_sys::makeParamList(types.len() as i32);
        for (index, Given { value, r#type }) in parameters.iter().copied().enumerate() {
            let (isnull, value, pflags) = (value.is_none(), value.unwrap_or(0.into()), pg_sys::PARAM_FLAG_CONST as u16);
            (*values).params.as_mut_ptr().add(index).write(pg_sys::ParamExternData {
                value,
                isnull,
                pflags,
                ptype: r#type,
            });
        }
        let raw = pg_sys::list_nth(pg_sys::pg_parse_query(text.as_ptr()), 0).cast();
        let queries = pg_sys::pg_analyze_and_rewrite_fixedparams(
            raw,
            text.as_ptr(),
            types.as_ptr(),
            types.len() as i32,
            null_mut(),
        );
        let query = match NodeRef::members(queries)[..] {
            [query] => query.cast::<Query>().filter(|query| restrict(aggregate, *query, span).is_some()),
            _ => None,
        };
        let altered = || OrochiError::WrongObject {
            what: format!("an internal relation of continuous aggregate {} has an unexpected rule", aggregate.name()),
        };
        let plan = pg_sys::pg_plan_query(
            query.ok_or_else(altered).or_raise().raw(),
            text.as_ptr(),
            pg_sys::CURSOR_OPT_PARALLEL_OK as i32,
            values,
        );
        pg_sys::PushActiveSnapshot(if receiver.is_some() {
            pg_sys::GetActiveSnapshot()
        } else {
            pg_sys::GetTransactionSnapshot()
        });
        chunk_locks::check(aggregate, Ref::of(plan), Snap::new(pg_sys::GetActiveSnapshot())).or_raise();
        let destination = receiver.map_or(pg_sys::None_Receiver, Ref::raw);
        let query = pg_sys::CreateQueryDesc(
            plan,
            text.as_ptr(),
            pg_sys::GetActiveSnapshot(),
            null_mut(),
            destination,
            values,
            null_mut(),
            0,
        );
        pg_sys::ExecutorStart(query, 0);
        compat::run_executor(query);
        let rows = (*(*query).estate).es_processed;
        pg_sys::ExecutorFinish(query);
        pg_sys::ExecutorEnd(query);
        pg_sys::FreeQueryDesc(query);
        pg_sys::PopActiveSnapshot();
        rows
    }
}

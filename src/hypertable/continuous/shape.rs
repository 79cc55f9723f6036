//! What a defining query buckets, and which tables it reads.

use super::aggregate::Aggregate;
use super::buckets::Buckets;
use super::unsupported;
use crate::hypertable::definition::Definition;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::catalog::{Function, timescale_alias};
use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::{NodeRef, Ref, View, child, children, copy_with, items, set};
use crate::pg::pg_sys::{self, AttrNumber, Oid, Query, Var};
use crate::pg::{LockMode, OpenRel};
use std::rc::Rc;

pub struct Shape {
    /// The hypertable or continuous aggregate in FROM.
    pub source: Oid,
    pub parent: Option<Rc<Aggregate>>,
    /// The source's time column in the defining query.
    pub time: Var,
    /// The hypertable at the bottom of the stack.
    pub hypertable: Oid,
    pub hypertable_time: AttrNumber,
    /// Its ticks differ from those of the buckets for UUIDs: see [`Kind::bucket_tick`].
    pub hypertable_kind: Kind,
    /// The other tables, including those of ancestors.
    pub joined: Vec<Oid>,
    /// As in `last(readings, at)`, whose value changes with the table's columns.
    pub reads_whole_rows: bool,
    pub bucket_column: AttrNumber,
    pub bucket_type: Oid,
    pub buckets: Buckets,
}

pub fn invalid(detail: impl Into<String>, hint: &'static str) -> OrochiError {
    unsupported("invalid continuous aggregate query", detail, hint)
}

/// Looks through the aliases of joins and of GROUP BY.
pub fn resolve(query: Ref<Query>, node: NodeRef) -> NodeRef {
    let aliased = node.as_var().and_then(|column| query.entry(column.varno)?.aliased_expression(column.varattno));
    aliased.map_or(node, |aliased| resolve(query, aliased))
}

/// The range table indexes in a part of FROM.
pub fn members(from: Option<NodeRef>) -> Vec<i32> {
    let mut found = Vec::new();
    from.inspect(|from| from.walk(|node| found.extend(node.as_table_ref().map(|member| member.rtindex))));
    found
}

/// The column in a time expression: the column itself, or its `uuid_timestamp`.
pub fn time_column(node: NodeRef) -> Option<Ref<Var>> {
    let Some(call) = node.as_func() else { return node.cast() };
    timescale_alias::function_name(call.funcid, &["uuid_timestamp"])?;
    children!(call.args).first()?.cast()
}

/// The column in a call of `time_bucket` whose other arguments have none.
fn bucketed_column(node: NodeRef) -> Option<Ref<Var>> {
    let call = node.as_func()?;
    if orochi_function_name(call.funcid)? != "time_bucket" {
        return None;
    }
    let mut variable = children!(call.args).into_iter().zip(0..).filter(|(argument, _)| argument.has_columns());
    let (mut argument, mut position) = variable.next()?;
    if let View::NamedArgExpr(named) = argument.view() {
        (argument, position) = (child!(named.arg)?, named.argnumber);
    }
    time_column(argument).filter(|_| position == 1 && variable.next().is_none())
}

/// A copy of a query that groups by its bucket without selecting it, with the bucket as its last column. `None` for other queries.
pub fn with_selected_bucket(query: Ref<Query>) -> Option<Ref<Query>> {
    let query = query.distinctClause.is_null().then(|| query.copy())?;
    let keys = items!(query.groupClause, SortGroupClause).filter_map(|clause| query.target_of(clause));
    let buckets = keys.filter(|key| Shape::with_bucket(query, *key).is_some());
    let bucket = buckets.min_by_key(|key| key.resjunk).filter(|key| key.resjunk)?;
    set!(bucket, resjunk = false, resname = c"_bucket");
    let mut targets: Vec<_> = items!(query.targetList, TargetEntry).collect();
    targets.sort_by_key(|target| target.resjunk);
    targets.iter().zip(1i16..).for_each(|(&target, number)| set!(target, resno = number));
    set!(query, targetList = targets);
    Some(query)
}

/// Versions 2.x.99 of the alias count months from the origin's day and time, as Orochi does, and later ones from its month.
/// A dump does not record which version has computed the stored buckets, so only calls on which they agree are safe.
fn check_origin(call: NodeRef, buckets: &Buckets) -> Result<(), OrochiError> {
    let Some(call) = call.as_func() else { return Ok(()) };
    let native = Function::find(c"orochi", c"time_bucket", &Function::get(call.funcid).arguments);
    let native_start = || Buckets::new(copy_with!(call, funcid = native).node(), buckets.kind).evaluate(0);
    if native == call.funcid || children!(call.args).len() == 2 || native_start() == buckets.evaluate(0) {
        return Ok(());
    }
    Err(invalid(
        "The buckets are months, but their origin is not the start of a month.",
        "Use midnight on the first of a month, in UTC unless you pass a time zone. To restore such an aggregate from a dump, first run CREATE EXTENSION timescaledb VERSION '2.22.99'.",
    ))
}

impl Shape {
    pub fn of(query: Ref<Query>) -> Result<Self, OrochiError> {
        stack::check_depth();
        let keys = items!(query.groupClause, SortGroupClause).filter_map(|clause| query.target_of(clause));
        let mut found = keys.filter(|key| !key.resjunk).filter_map(|key| Some((key, Self::with_bucket(query, key)?)));
        let (key, shape) = found.next().ok_or_else(|| {
            invalid(
                "The query must select and group by time_bucket() of a hypertable's time column, or of a continuous aggregate's bucket.",
                "Pass the column without a cast, and constants for the other arguments.",
            )
        })?;
        check_origin(resolve(query, key.value()), &shape.buckets).map(|()| shape)
    }

    fn with_bucket(query: Ref<Query>, key: Ref<pg_sys::TargetEntry>) -> Option<Self> {
        let call = resolve(query, key.value());
        let time = resolve(query, bucketed_column(call)?.node()).get::<Var>()?;
        let relation = |index| query.entry(index)?.relation();
        let source = relation(time.varno)?;
        let parent = Aggregate::of_view(source);
        let (hypertable, hypertable_time, source_time, mut joined) = match parent.as_deref().map(Aggregate::shape) {
            Some(below) => (below.hypertable, below.hypertable_time, below.bucket_column, below.joined.clone()),
            None => {
                let open = OpenRel::table(source, LockMode::AccessShare);
                let column = Definition::of(open.rel())?.column.number;
                open.unlock(LockMode::AccessShare);
                (source, column, column, Vec::new())
            }
        };
        joined.extend(
            members(child!(query.jointree)).into_iter().filter(|index| *index != time.varno).filter_map(relation),
        );
        joined.sort_by_key(|table| table.to_u32());
        joined.dedup();
        let kind = Kind::of(time.vartype).filter(|_| time.varattno == source_time)?;
        let hypertable_kind = parent.as_ref().map_or(kind, |parent| parent.shape().hypertable_kind);
        let buckets = Buckets::new(call, Kind::of(call.result_type()).filter(|result| *result == kind.bucket_kind())?);
        buckets.evaluate(0)?;
        Some(Self {
            source,
            parent,
            time,
            hypertable,
            hypertable_time,
            hypertable_kind,
            joined,
            reads_whole_rows: query.node().contains(&mut |node| node.as_var().is_some_and(|it| it.varattno == 0)),
            bucket_column: key.resno,
            bucket_type: call.result_type(),
            buckets,
        })
    }

    /// The tables whose changes invalidate buckets.
    pub fn tables(&self) -> impl Iterator<Item = Oid> + '_ {
        std::iter::once(self.hypertable).chain(self.joined.iter().copied())
    }

    /// The number of aggregates below this one.
    pub fn depth(&self) -> usize {
        self.parent.as_ref().map_or(0, |parent| parent.shape().depth() + 1)
    }

    /// The buckets that depend on a span of the hypertable.
    pub fn affected_by(&self, span: Span) -> Span {
        self.buckets.covering(self.parent.as_ref().map_or(span, |parent| parent.shape().affected_by(span)))
    }

    /// The time from which rows of the hypertable affect no bucket before `boundary`.
    pub fn threshold_for(&self, boundary: i64) -> i64 {
        self.parent
            .as_deref()
            .map(Aggregate::shape)
            .map_or(boundary, |below| below.threshold_for(below.buckets.ceil(boundary)))
    }
}

//! Refuses queries whose buckets cannot be computed independently, or could change without an invalidation.

use super::aggregate::Aggregate;
use super::buckets::Buckets;
use super::shape::{Shape, invalid, members};
use super::stability;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::{RelKind, label, relations};
use crate::pg::error::OrochiError;
use crate::pg::node::{JoinKind, NodeRef, Ref, child, items};
use crate::pg::pg_sys::{self, Oid, Query};
use crate::pg::{partition, server};

const MAX_STACK_HEIGHT: usize = 16;
const APPLY_LATER: &str = "Use it in queries on the continuous aggregate instead.";

pub fn check(query: Ref<Query>) -> Result<Shape, OrochiError> {
    check_clauses(query)?;
    let shape = Shape::of(query)?;
    let is_bucket = |clause| query.target_of(clause).is_some_and(|target| target.resno == shape.bucket_column);
    if !items!(query.windowClause, WindowClause)
        .all(|window| items!(window.partitionClause, SortGroupClause).any(is_bucket))
    {
        return Err(invalid("A window is not partitioned by the bucket.", APPLY_LATER));
    }
    if query.node().contains(&mut |node| makes_nullable(node, shape.time.varno)) {
        return Err(invalid(
            "The hypertable is on the nullable side of an outer join.",
            "Put it on the left of a LEFT JOIN.",
        ));
    }
    if shape.depth() >= MAX_STACK_HEIGHT {
        return Err(OrochiError::LimitExceeded {
            what: format!("cannot stack more than {MAX_STACK_HEIGHT} continuous aggregates"),
        });
    }
    if let Some(parent) = shape.parent.as_ref().filter(|parent| !nests(&parent.shape().buckets, &shape.buckets)) {
        pgrx::warning!(
            "buckets of {} straddle the new buckets, and count toward the one in which they start",
            parent.name()
        );
    }
    shape.joined.iter().try_for_each(|table| check_joined(*table, shape.hypertable))?;
    shape.tables().try_for_each(check_table)?;
    Ok(shape)
}

fn check_clauses(query: Ref<Query>) -> Result<(), OrochiError> {
    let entries = || members(child!(query.jointree)).into_iter().filter_map(|index| query.entry(index));
    let is_special = |node: NodeRef| node.as_var().is_some_and(|column| column.varattno < 0);
    let clauses = [
        (!query.cteList.is_null(), "WITH"),
        (!query.setOperations.is_null(), "UNION, INTERSECT or EXCEPT"),
        (query.hasSubLinks || entries().any(|entry| entry.is_subquery()), "A subquery"),
        (query.has_limit(), "LIMIT or OFFSET"),
        (query.hasDistinctOn, "DISTINCT ON"),
        (!query.groupingSets.is_null(), "GROUPING SETS, ROLLUP or CUBE"),
        (entries().any(|entry| !entry.tablesample.is_null()), "TABLESAMPLE"),
        (entries().any(|entry| entry.relation_kind() == RelKind::PARTITIONED_TABLE && !entry.inh), "ONLY"),
        (query.node().contains(&mut |node| is_special(node)), "A system column"),
        (stability::is_mutable(query), "A function or cast that is not IMMUTABLE"),
    ];
    clauses
        .iter()
        .find(|(is_used, _)| *is_used)
        .map_or(Ok(()), |(_, name)| Err(invalid(format!("{name} is not supported."), APPLY_LATER)))
}

fn makes_nullable(node: NodeRef, source: i32) -> bool {
    let nullable = node.as_join().and_then(|join| match join.kind() {
        JoinKind::Inner => None,
        JoinKind::Left => child!(join.rarg),
        JoinKind::Right => child!(join.larg),
        _ => Some(node),
    });
    members(nullable).contains(&source)
}

/// Samples recent boundaries. Invalidation does not rely on the answer: it only points out a likely mistake in the query.
fn nests(inner: &Buckets, outer: &Buckets) -> bool {
    const SAMPLES: usize = 24;
    let first = outer.open().unwrap_or_else(|| outer.floor(0));
    let boundaries = std::iter::successors(Some(first), |boundary| outer.last(*boundary).checked_add(1));
    boundaries.take(SAMPLES).all(|boundary| inner.floor(boundary) == boundary)
}

fn check_table(table: Oid) -> Result<(), OrochiError> {
    server::require_owner_of(table);
    let class = relations::class(table).ok_or(OrochiError::NoSuchRelation { oid: table })?;
    let has_foreign_chunk =
        || partition::below(table).into_iter().filter_map(relations::class).any(|chunk| !is_trackable(&chunk));
    let (problem, hint) = if class.relrowsecurity {
        (
            "has row-level security",
            "Enable it afterwards, and grant access to the aggregate only through a view that filters it.",
        )
    } else if !is_trackable(&class) || has_foreign_chunk() {
        ("or one of its chunks is temporary, unlogged or foreign", "Use logged tables.")
    } else if class.relispartition || Aggregate::of_part(table).is_some() {
        ("is a partition, or a part of a continuous aggregate", "Use the table or aggregate that it belongs to.")
    } else {
        return Ok(());
    };
    Err(invalid(format!("Table {} {problem}.", relations::sql_name(table)), hint))
}

/// Whether rows change only through this server's statements.
pub fn is_trackable(class: &pg_sys::FormData_pg_class) -> bool {
    class.relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT
        && RelKind::new(class.relkind) != RelKind::FOREIGN_TABLE
}

fn check_joined(table: Oid, hypertable: Oid) -> Result<(), OrochiError> {
    let is_plain =
        |class: pg_sys::FormData_pg_class| RelKind::new(class.relkind) == RelKind::TABLE && !class.relhassubclass;
    let expected = label::get(hypertable, 0, label::DISTRIBUTED).map(|_| Distribution::Reference);
    if relations::class(table).is_some_and(is_plain) && Distribution::of(table) == expected {
        return Ok(());
    }
    Err(invalid(
        format!("{} cannot be joined.", relations::sql_name(table)),
        "Join a local hypertable with ordinary local tables, and a distributed one with reference tables.",
    ))
}

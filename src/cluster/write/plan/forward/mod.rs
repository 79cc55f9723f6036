//! Forwards a whole write to the node that has its shard or its unsharded tables, with its joins, subqueries and CTEs.
//!
//! `DELETE FROM jobs WHERE ctid IN (SELECT ctid FROM jobs LIMIT 1 FOR UPDATE SKIP LOCKED)` then takes one round trip, and the rows of
//! INSERT ... SELECT never leave their node.

use super::{normalize, validate};
use crate::cluster::connection::relay;
use crate::cluster::definition::Distribution;
use crate::cluster::deparse::template;
use crate::cluster::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::shippable::{self, Shippability};
use crate::cluster::write::write_plan::{Strategy, WritePlan};
use crate::cluster::write::{fragment, pushdown, tree, views, volatile};
use crate::cluster::{placement, router};
use crate::pg::Rel;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, EntryKind, Nil, NodeRef, Ref, View, children, construct, items, set};
use crate::pg::pg_sys::{self, Query};

/// Completes the plan of a statement without writable CTEs, and returns true, if the statement qualifies. `key` is the router's.
pub fn plan(plan: &mut WritePlan, query: Ref<Query>, table: Rel, key: Option<NodeRef>) -> Result<bool, OrochiError> {
    let Some(key) = key.or_else(|| unsharded::is(table.oid()).then(|| construct::boolean(true))) else {
        return Ok(false);
    };
    let is_insert = query.command() == Command::Insert;
    if views::is_through_view(query) || is_insert && !reads_tables(query) {
        return Ok(false);
    }
    // A shard with chunks or partitions has several rows with one ctid.
    let mut tables = tree::all_entries(query).filter(|entry| fragment::is_distributed(*entry));
    if !tables.all(|entry| unsharded::is(entry.relid) || router::has_plain_shards(entry.relid))
        && validate::statement(plan.statement).is_err()
    {
        return Ok(false);
    }
    let (statement, mut parameters) = (plan.statement.copy(), Vec::new());
    normalize::for_fragments(statement, table);
    if !is_insert {
        let original = query.copy();
        set!(statement, cteList = children!(original.cteList), hasRecursive = query.hasRecursive);
    } else if tree::all_entries(statement).any(|entry| entry.is_cte()) {
        return Ok(false);
    }
    let mut ship = |query| shipped(query, &plan.distribution, &mut parameters);
    let Some(shipped) = ship(statement) else { return Ok(false) };
    let template = if is_insert {
        let Some((columns, rows)) = inserted_rows(query, &plan.omitted) else { return Ok(false) };
        let Some(rows) = ship(rows).map(template::of_query) else { return Ok(false) };
        let supplied = fragment::supplied(statement);
        fragment::template(|aliases| fragment::insert_from(table, shipped, (&columns, &rows), &supplied, aliases))?
    } else {
        fragment::template(|aliases| Ok(fragment::sql(shipped, aliases)))?
    };
    (plan.strategy, plan.statement, plan.template) = (Strategy::Router, statement, Some(template));
    plan.expressions = std::iter::once(key).chain(parameters).map(|value| value.copy().planned()).collect();
    Ok(true)
}

fn reads_tables(query: Ref<Query>) -> bool {
    tree::all_entries(query).any(|entry| entry != tree::target(query) && fragment::is_distributed(entry))
}

/// A copy with parameters for what the coordinator evaluates; `None` unless the node can evaluate the rest in any session.
fn shipped(query: Ref<Query>, distribution: &Distribution, parameters: &mut Vec<NodeRef>) -> Option<Ref<Query>> {
    let (query, hoisting) = (pushdown::shipped_part(query, &[]), Hoisting(&in_whole_query));
    // From cluster version 2 on, fragments run with the client's output styles.
    let is_accepted = |node| relay::is_available() || shippable::of_node(node) != Shippability::Formatting;
    let is_shippable = query.levels().into_iter().all(|level| has_only_colocated_tables(level, distribution))
        && hoisting.classify(query.node(), &is_accepted) <= Shippability::Random
        && template::survives_deparsing(query)
        && !validate::uses_transaction_id(query)
        && !volatile::observes_changes(query.node())
        && !pushdown::returns_pseudo_type(query);
    let shipped = is_shippable.then(|| tree::as_query(hoisting.replace(query.node(), parameters)))?;
    shippable::literals::parameterize(shipped, parameters);
    Some(shipped)
}

/// The node checks the current user's privileges on them, so a cached plan must not depend on who owns a view.
fn has_only_colocated_tables(level: Ref<Query>, distribution: &Distribution) -> bool {
    let mut tables = items!(level.rtable, RangeTblEntry).filter(|entry| entry.is_relation());
    tables.all(|entry| {
        views::owner(level, entry).is_none()
            && match placement::of(entry.relid).as_ref().map(|table| &table.distribution) {
                Some(Distribution::Reference) => level.rowMarks.is_null(),
                found => found == Some(distribution),
            }
    })
}

/// The columns that an INSERT fills, and the query for their values.
fn inserted_rows(insert: Ref<Query>, omitted: &[i16]) -> Option<(Vec<i16>, Ref<Query>)> {
    let select = insert.copy();
    // An explicit cast would truncate a string that the assignment rejects.
    let (columns, values): (Vec<_>, Vec<_>) = select
        .outputs()
        .filter(|entry| !omitted.contains(&entry.resno))
        .map(|entry| (entry.resno, entry.value().without_implicit_casts()))
        .unzip();
    let assigns_part = |value: &NodeRef| {
        matches!(value.view(), View::FieldStore(_))
            || value.cast::<pg_sys::SubscriptingRef>().is_some_and(|part| !part.refassgnexpr.is_null())
    };
    // The deparser prints nothing but the VALUES list of a query that has one.
    if values.iter().any(assigns_part) || tree::entries(select).any(|(_, entry)| entry.kind() == EntryKind::Values) {
        return None;
    }
    for (index, entry) in tree::entries(select) {
        if index == insert.resultRelation || RelKind::new(entry.relkind) == RelKind::COMPOSITE_TYPE {
            tree::replace_entry(select, index, tree::blank_entry());
        }
    }
    set!(select, commandType = Command::Select, resultRelation = 0, targetList = tree::target_list(values));
    set!(select, returningList = Nil, onConflict = Nil, withCheckOptions = Nil);
    Some((columns, select))
}

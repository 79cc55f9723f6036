//! Query pushdown: nodes execute a query or subquery whole, and the coordinator does not plan it.
//!
//! - A *router query* is confined to one value of the distribution column, and goes to that value's node whatever its shape.
//! - Windows, DISTINCT ON, LATERAL and scalar subqueries on the distribution column run on all nodes. The coordinator keeps the clauses
//!   that need rows of several nodes ([`split`]).
//!
//! [`Analysis`] proves that a node has all rows that it needs, and a [`placeholder`] takes the query's place.

pub(super) mod placeholder;
mod split;
mod union_limit;

use super::colocation::{Analysis, Scope};
use super::deparse::expression::column_name;
use super::deparse::template;
use super::router;
use super::shippable::hoisting::{Hoisting, in_whole_query};
use super::shippable::speculation;
use super::shippable::{self, Shippability};
use crate::cluster::executor::newest_chunks::{self, NewestChunks};
use crate::cluster::executor::remote_query::RemoteQuery;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::metadata::placement;
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, shard_count};
use crate::cluster::transport::parameters;
use crate::pg::catalog::{Catalog, RelKind, unsharded};
use crate::pg::memory::stack;
use crate::pg::node::build::Strategy;
use crate::pg::node::{Command, Nil, NodeRef, Planner, Ref, SubLinkKind, construct, field, items, set};
use crate::pg::pg_sys::{self, Oid, Query, RangeTblEntry};
use crate::pg::{LockMode, OpenRel, compat, server};
use std::collections::HashMap;
use std::ffi::CString;

/// Replaces the largest queries of a statement that gain from running on the nodes. `key` is the router's, for the whole statement.
pub fn apply(
    statement: Ref<Query>,
    map: &ClusterMap,
    parameters: Option<Ref<pg_sys::ParamListInfoData>>,
    keeps_top_level: bool,
    key: Option<NodeRef>,
) {
    if statement.hasModifyingCTE {
        return;
    }
    let kept = keeps_top_level.then_some(statement);
    let pushdown = || Pushdown { map, folding: Planner::for_folding(parameters), kept, key };
    if key.is_some() || !is_table_scan(statement) {
        pushdown().visit(statement.node(), true);
    } else if statement.has_limit() && !keeps_top_level {
        pushdown().replace_newest(statement, true);
    }
}

/// The path planner ships these as well, and reads local shards without a nested query.
fn is_table_scan(query: Ref<Query>) -> bool {
    matches!(query.entries().collect::<Vec<_>>()[..], [entry] if entry.is_relation() && !unsharded::is(entry.relid))
        && !query.hasSubLinks
        && !query.node().contains(&mut inspects_storage)
        && !condenses_rows(query)
        && (query.rowMarks.is_null() || !query.has_limit())
}

/// Whether an expression has to see a value before its transfer.
fn inspects_storage(node: NodeRef) -> bool {
    node.as_func()
        .is_some_and(|call| [pg_sys::F_PG_COLUMN_SIZE, pg_sys::F_PG_COLUMN_COMPRESSION].contains(&call.funcid.to_u32()))
}

/// Whether an output row depends on several rows of FROM.
fn condenses_rows(query: Ref<Query>) -> bool {
    query.is_grouped() || query.hasWindowFuncs || !query.distinctClause.is_null()
}

fn tables(query: Ref<Query>) -> impl Iterator<Item = (Ref<Query>, Ref<RangeTblEntry>)> {
    let entries = query.levels().into_iter().flat_map(|level| level.entries().map(move |entry| (level, entry)));
    entries.filter(|(_, entry)| entry.is_relation() && entry.relation_kind() != RelKind::VIEW)
}

fn reads_distributed_table(query: Ref<Query>) -> bool {
    tables(query).any(|(_, entry)| {
        entry.relation_kind() == RelKind::PARTITIONED_TABLE && Distribution::of(entry.relid).is_some()
            || unsharded::is_remote(entry.relid)
    })
}

/// Whether a query does something to a distributed table that the path planner cannot push down.
fn needs_query_pushdown(query: Ref<Query>) -> bool {
    let runs_per_row = |subquery: Ref<Query>| subquery.is_correlated() && reads_distributed_table(subquery);
    query.node().contains(&mut |node| {
        if let Some(link) = node.as_sublink() {
            return matches!(link.kind(), SubLinkKind::Scalar | SubLinkKind::Array)
                && link.query().is_some_and(runs_per_row);
        }
        node.as_query().is_some_and(|level| {
            let mut lateral = level.entries().filter(|entry| entry.lateral).filter_map(|entry| field!(entry.subquery));
            level.hasWindowFuncs
                || level.hasDistinctOn
                || !level.is_grouped() && level.outputs().any(|output| output.value().contains(&mut inspects_storage))
                || lateral.any(|subquery| (condenses_rows(subquery) || subquery.has_limit()) && runs_per_row(subquery))
        })
    })
}

struct Pushdown<'a> {
    map: &'a ClusterMap,
    folding: Planner,
    /// Only its subqueries may be replaced.
    kept: Option<Ref<Query>>,
    key: Option<NodeRef>,
}

impl Pushdown<'_> {
    fn visit(&self, node: NodeRef, is_top: bool) {
        stack::check_depth();
        if let Some(query) = node.as_query() {
            if query.is_select()
                && self.kept != Some(query)
                && self.replace_newest(query, is_top).or_else(|| self.replace(query, is_top)).is_some()
            {
                return;
            }
            // Rechecking a modified or locked row needs whole rows of the other tables.
            if !matches!(query.command(), Command::Select | Command::Insert) || !query.rowMarks.is_null() {
                return;
            }
            union_limit::push_into_branches(query, reads_distributed_table);
        }
        node.for_each_child(|child| self.visit(child, false));
    }

    /// Drivers send equal values as different parameters.
    fn only_value(&self, filters: &[KeyFilter]) -> Option<NodeRef> {
        let known = |filter: &KeyFilter| match filter.value.without_relabeling() {
            parameter if parameter.as_param().is_some() => self.folding.fold(parameter),
            other => other,
        };
        let first = filters.first()?;
        filters.iter().all(|other| !other.is_array && known(other).equals(known(first))).then_some(first.value)
    }

    /// For a query that asks all nodes for the newest rows of a hypertable.
    fn replace_newest(&self, query: Ref<Query>, is_top: bool) -> Option<()> {
        let count = split::needed_rows(query).filter(|_| self.key.is_none())?;
        let hypertable = newest_chunks::hypertable_of(query, newest_chunks::sort_key(query)?)?;
        let rows = usize::try_from(self.folding.fold(count).constant_value::<i64>()?).ok()?;
        let (base, keys) = common_placement(query)?;
        let key = *keys.get(&hypertable)?;
        let analysis = Analysis::new(key, keys);
        if rows > newest_chunks::MAX_ROWS
            || base.may_write
            || key.is_single_shard()
            || query.is_correlated()
            || analysis.key_values(query).is_some()
            || analysis.partitioned_scope(query)? != Scope::BelowSort
        {
            return None;
        }
        let newest = Some(NewestChunks { hypertable, rows, template: String::new() });
        ship(query, split::sort_and_limit(query)?, RemoteQuery { newest, ..base }, is_top)
    }

    fn replace(&self, query: Ref<Query>, is_top: bool) -> Option<()> {
        let is_needed = needs_query_pushdown(query);
        if !is_top && (!is_needed || query.is_correlated()) {
            return None;
        }
        let (base, keys) = common_placement(query)?;
        let key = *keys.get(&base.table)?;
        let analysis = Analysis::new(key, keys);
        let routed = self.key.filter(|_| is_top);
        if let Some(value) = key.constant_value().or(routed).or_else(|| self.only_value(&analysis.key_values(query)?)) {
            let key_filter = KeyFilter { value, is_array: false };
            // If it fails, PostgreSQL's planner decides whether the query reaches it.
            let folded = speculation::attempt(value, || self.folding.fold(value))?;
            let is_local = || {
                let constant = KeyFilter { value: folded, ..key_filter };
                let shards = key.constant_shards(constant, shard_count(self.map, &base.group));
                shards.nodes(self.map, &base.group).iter().all(|node| *node == self.map.me)
            };
            // PostgreSQL's own plan reads the local shard.
            if routed.is_none() && (key.is_single_shard() || query.levels().len() == 1 && is_top) && is_local() {
                return None;
            }
            let base = RemoteQuery { key_filter: Some(key_filter), is_cached: true, is_router: true, ..base };
            return ship(query, split::nothing(query), base, is_top);
        }
        if !is_needed || query.levels().iter().any(|level| !level.rowMarks.is_null()) {
            return None;
        }
        let scope = analysis.partitioned_scope(query)?;
        let below_sort = (scope == Scope::BelowSort).then(|| split::sort_and_limit(query)).flatten();
        below_sort.and_then(|parts| ship(query, parts, base.clone(), is_top)).or_else(|| {
            ship(query, split::above_joins(query).filter(|parts| needs_query_pushdown(parts.remote))?, base, is_top)
        })
    }
}

/// If all tables are co-located or reference tables, read as one role: what a remote query says of them, and the distribution keys.
fn common_placement(query: Ref<Query>) -> Option<(RemoteQuery, HashMap<Oid, DistributionKey>)> {
    let (mut base, mut keys) = (RemoteQuery { includes_coordinator: true, ..RemoteQuery::default() }, HashMap::new());
    let mut common_reader = None;
    for (level, entry) in tables(query) {
        // SAFETY: the entry belongs to this level.
        let owner = unsafe { compat::check_as_user(level.raw(), entry.raw()) };
        base.reader = if owner == server::current_user() { Oid::INVALID } else { owner };
        let is_locked =
            items!(level.rowMarks, RowMarkClause).any(|mark| level.entry(mark.rti.cast_signed()) == Some(entry));
        let can_sample = field!(entry.tablesample).is_none_or(|sample| {
            unsharded::is(entry.relid) && shippable::is_on_all_nodes(Catalog::Function.object(sample.tsmhandler))
        });
        if *common_reader.get_or_insert(base.reader) != base.reader || !can_sample {
            return None;
        }
        match placement::of(entry.relid)?.distribution.clone() {
            Distribution::Reference if !is_locked => {}
            Distribution::Hash { group, .. } if keys.is_empty() || group == base.group => {
                (base.table, base.group) = (entry.relid, group);
                keys.insert(entry.relid, DistributionKey::of(entry.relid)?);
            }
            _ => return None,
        }
        base.may_write |= is_locked || OpenRel::table(entry.relid, LockMode::NoLock).rel().has_policies();
    }
    Some((base, keys))
}

/// Replaces a query by the coordinator's part, if the other part is shippable.
fn ship(query: Ref<Query>, parts: split::Parts, mut remote: RemoteQuery, is_top: bool) -> Option<()> {
    let shipped = parts.remote.copy();
    // Nodes add the policies themselves.
    tables(shipped).for_each(|(_, entry)| set!(entry, securityQuals = Nil));
    for (output, number) in shipped.outputs().zip(1..) {
        set!(output, resname = CString::new(column_name(number)).unwrap_or_default().as_c_str());
    }
    let accepted = match is_top && shippable::has_default_output_styles() {
        true if remote.is_router => Shippability::Random,
        true => Shippability::Formatting,
        false => Shippability::Portable,
    };
    let hoisting = Hoisting(&in_whole_query);
    let class = hoisting.classify(shipped.node(), &|_| true);
    if class > accepted
        || !shipped.outputs().all(|output| shippable::is_transferable(output.value().result_type()))
        || !template::survives_deparsing(shipped)
        || uses_system_columns(shipped) && !has_unique_row_ids(shipped, is_top && remote.is_router)
    {
        return None;
    }
    let shipped = hoisting.replace(shipped.node(), &mut remote.parameters).cast()?;
    shippable::literals::parameterize(shipped, &mut remote.parameters);
    if let Some(newest) = &mut remote.newest {
        let bounded = shipped.copy();
        let (time, from) = (newest_chunks::sort_key(bounded)?, field!(bounded.jointree)?);
        let cutoff = parameters::placeholder(remote.parameters.len() as i32 + 1, time);
        set!(
            from,
            quals =
                construct::and(bounded.where_clause().into_iter().chain([Strategy::GreaterEqual.apply(time, cutoff)]))
        );
        newest.template = template::of_query(bounded);
    }
    remote.template = template::of_query(shipped);
    remote.fallback = (class > Shippability::Portable).then(|| parts.remote.copy());
    placeholder::install(query, parts, &remote);
    Some(())
}

/// Whether each table is a single relation on the node.
fn has_unique_row_ids(query: Ref<Query>, is_for_one_shard: bool) -> bool {
    tables(query)
        .all(|(_, entry)| unsharded::is(entry.relid) || is_for_one_shard && router::has_plain_shards(entry.relid))
}

fn uses_system_columns(query: Ref<Query>) -> bool {
    query.node().contains(&mut |node| node.as_var().is_some_and(|column| column.varattno < 0))
}

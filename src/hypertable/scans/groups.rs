//! Chunk groups: the first of many adjacent compressed chunks stands for all of them, and the planner skips the others.
//!
//! A group has no indexes and no run-time pruning, so it is only formed where neither would help.

use super::Allowed;
use crate::columnar::am;
use crate::columnar::stripe::summaries;
use crate::execution::{self, columnar_scan::calls_user_functions};
use crate::partitioning::parts;
use crate::pg::node::build::Strategy;
use crate::pg::node::partitions::estimate_size;
use crate::pg::node::{Nil, NodeRef, Planner, PlannerRel, Ref, View, child, costs, field, items, nodes, relids, set};
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{PlannerInfo, RelOptInfo};
use crate::pg::storage::locks::lock_relation;
use crate::pg::{LockMode, OpenRel, Rel};

/// Parallel workers claim whole chunks of a group. A larger chunk has its own scan, which they share.
const MAX_CHUNK_ROWS: f64 = 1_000_000.0;

/// Starts a group at a columnar partition, if enough chunks follow it.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn consider(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let is_enabled = execution::settings::enable_columnar_scan()
        && costs::enable_seqscan()
        && !costs::enable_partitionwise_join()
        && !costs::enable_partitionwise_aggregate();
    if let Some(threshold) = super::threshold(root, rel, Allowed::Groups).filter(|_| is_enabled)
        && let Some((parent, _)) = root.append_parent(rel)
        && parent.nparts >= threshold as i32
    {
        form(root, parent, rel, threshold);
    }
}

fn form(root: Planner, parent: PlannerRel, rel: PlannerRel, threshold: usize) -> Option<()> {
    let [table, first] = [parent, rel].map(|rel| OpenRel::table(root.entry(rel).relid, LockMode::NoLock));
    let (table, first) = (table.rel(), first.rel());
    let time = partition::range_column(table)?;
    let (chunks, live) = (root.partitions(parent), parent.live_partitions());
    if live.iter().nth(threshold - 1).is_none() || needs_own_scan(root, parent, rel, first, time) {
        return None;
    }
    let (start, indexes) = (chunks.iter().position(|chunk| *chunk == first.oid())?, first.index_oids().len());
    let member = |position: usize| {
        lock_relation(chunks[position], LockMode::AccessShare);
        let open = OpenRel::locked(chunks[position])?;
        let chunk = open.rel();
        // A constraint of its own could exclude a chunk, and an index of its own could be useful.
        let is_alike = am::is_columnar(chunk)
            && chunk.descriptor().has_layout_of(first.descriptor())
            && chunk.descriptor().valid_checks() == table.descriptor().valid_checks()
            && chunk.index_oids().len() == indexes;
        let (pages, rows) = is_alike.then(|| estimate_size(chunk))?;
        // The scans of cold chunks prefetch for each other.
        (rows <= MAX_CHUNK_ROWS && !summaries::is_cold(chunk.oid())).then_some((position, pages, rows))
    };
    let members: Vec<_> =
        (start..chunks.len()).filter(|position| live.contains(*position as i32)).map_while(member).collect();
    if members.len() < threshold || !parts::has_parts(table.oid()) && parts::table_of(table.oid()).is_none() {
        return None;
    }
    root.entry(rel).set_covered_tables(members.iter().map(|(position, ..)| chunks[*position]));
    set!(rel, indexlist = Nil, statlist = Nil);
    for (position, pages, rows) in members.into_iter().skip(1) {
        parent.skip_partition(position as i32);
        set!(rel, pages = rel.pages.saturating_add(pages), tuples = rel.tuples + rows);
    }
    Some(())
}

/// `time` is the number of the parent's time column.
fn needs_own_scan(root: Planner, parent: PlannerRel, rel: PlannerRel, chunk: Rel, time: i16) -> bool {
    let mut searched = joined_or_sorted_columns(root, rel);
    for condition in parent.restrictions().into_iter().map(Ref::condition) {
        let tests_null =
            condition.contains(&mut |node| matches!(node.view(), View::NullTest(_) | View::BooleanTest(_)));
        for column in condition.column_numbers(parent.relid) {
            let own = translate(root, rel, column);
            // The planner would apply this chunk's NOT NULL constraint to all, although theirs may be NOT VALID.
            if column < 0 || tests_null && own.iter().any(|own| chunk.column_is_required(*own)) {
                return true;
            }
            // Zone maps serve a time range of many chunks.
            searched.extend(own.into_iter().filter(|_| column != time));
        }
    }
    indexed_columns(rel).iter().any(|column| searched.contains(column))
        || root.append_ancestors(rel).any(|above| !above.lateral_relids.is_null() || prunes_at_run_time(root, above))
}

/// The columns of a member behind a column of its parent.
fn translate(root: Planner, member: PlannerRel, column: i16) -> Vec<i16> {
    let value = root.append_link(member).and_then(|link| field!(link.translated_vars)?.member(column.into()));
    value.into_iter().flat_map(|value| value.column_numbers(member.relid)).collect()
}

fn joined_or_sorted_columns(root: Planner, rel: PlannerRel) -> Vec<i16> {
    if let Some((parent, _)) = root.append_parent(rel) {
        return joined_or_sorted_columns(root, parent)
            .into_iter()
            .flat_map(|column| translate(root, rel, column))
            .collect();
    }
    let is_sorted = !root.query().sortClause.is_null() && !root.query().is_grouped();
    let order = items!(root.query_pathkeys, PathKey).take(is_sorted.into()).filter_map(|key| field!(key.pk_eclass));
    let joins = root.join_classes().filter(|&class| relids!(class.ec_relids).only().is_none());
    let keys = joins.chain(order).filter_map(|class| class.member_of(rel));
    keys.chain(items!(rel.joininfo, RestrictInfo).map(Ref::condition))
        .flat_map(|value| value.column_numbers(rel.relid))
        .collect()
}

fn indexed_columns(rel: PlannerRel) -> Vec<i16> {
    let mut columns = Vec::new();
    for index in items!(rel.indexlist, IndexOptInfo) {
        columns.extend(index.key_columns().iter().map(|column| *column as i16));
        let expressions = child!(index.indexprs).into_iter().chain(child!(index.indpred));
        columns.extend(expressions.flat_map(|list| list.column_numbers(rel.relid)));
    }
    columns
}

/// Whether the partition key is compared with a value that is not constant. Times such as `now()` do not count: zone maps apply them.
fn prunes_at_run_time(root: Planner, rel: PlannerRel) -> bool {
    let Some(table) = root.entry(rel).relation().and_then(OpenRel::locked) else { return false };
    let time = partition::range_column(table.rel());
    let Some(key) = time.or_else(|| Some(HashKey::of(table.rel())?.column())) else { return true };
    let as_key = |node: NodeRef| node.without_relabeling().as_var().filter(|column| column.varattno == key);
    let mut compares_key = |node: NodeRef| match node.view() {
        View::OpExpr(call) => nodes!(call.args).iter().find_map(as_key).is_some(),
        View::ScalarArrayOpExpr(call) => nodes!(call.args).iter().find_map(as_key).is_some(),
        _ => false,
    };
    let suits_zone_maps = |condition| {
        Strategy::of(condition, as_key).is_some_and(|(column, _, bound)| {
            time.is_some() && column.vartype == bound.result_type() && !calls_user_functions(bound)
        })
    };
    rel.restrictions().into_iter().map(Ref::condition).any(|condition| {
        condition.contains(&mut compares_key)
            && (condition.contains(&mut |node| node.as_param().is_some())
                || condition.is_mutable() && !suits_zone_maps(condition))
    })
}

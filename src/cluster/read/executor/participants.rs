//! Which nodes a plan reads.

use super::scan::SCAN_METHODS;
use crate::cluster::map::{self, ClusterMap};
use crate::cluster::parameters;
use crate::cluster::read::remote_query::{RemoteQuery, executor_parameters};
use crate::cluster::shard_pruning::{KeyFilter, Shards};
use crate::cluster::snapshot::Reads;
use crate::pg::catalog;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::node::Ref;
use crate::pg::node::plan_tree::plans_below;
use crate::pg::pg_sys::{self, CustomScan, NodeTag, QueryDesc};

/// # Safety
/// `query` must be about to start, with its tables locked.
pub unsafe fn reads(query: *mut QueryDesc) -> Result<Reads, OrochiError> {
    use NodeTag::*;
    let mut reads = Reads::default();
    let Some(map) = map::current()? else { return Ok(reads) };
    // SAFETY: subplans and children are plans or null, and the tag proves a CustomScan.
    unsafe {
        let statement = &*(*query).plannedstmt;
        let mut pending = [vec![statement.planTree], pointers(statement.subplans)].concat();
        while let Some(plan) = pending.pop() {
            let custom = plan.cast::<CustomScan>();
            match plan.as_ref().map(|plan| plan.type_) {
                None => continue,
                Some(T_CustomScan) if std::ptr::eq((*custom).methods, &raw const SCAN_METHODS.0) => {
                    let remote = RemoteQuery::of_plan(Ref::of(custom));
                    add_scan(&mut reads, &remote, Ref::of(query), &map);
                    if remote.inputs.is_empty() {
                        continue;
                    }
                }
                Some(T_CustomScan) => reads.here |= (*custom).scan.scanrelid > 0,
                Some(
                    T_SeqScan | T_SampleScan | T_IndexScan | T_IndexOnlyScan | T_BitmapHeapScan | T_TidScan
                    | T_TidRangeScan | T_ForeignScan,
                ) => reads.here = true,
                _ => {}
            }
            pending.extend(plans_below(plan));
        }
        // A cursor must not see what its transaction writes before the first FETCH.
        let is_cursor = pg_sys::ActivePortal
            .as_ref()
            .is_some_and(|portal| portal.cursorOptions & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0);
        reads.repeats |= is_cursor && reads.scans > 0;
    }
    Ok(reads)
}

fn add_scan(reads: &mut Reads, remote: &RemoteQuery, query: Ref<QueryDesc>, map: &ClusterMap) {
    // SAFETY: the filter needs only the statement's parameters, and its value is used before its memory is freed.
    let shards = remote.key_filter.filter(is_known_at_start).map_or(Shards::All, |filter| unsafe {
        let context = pg_sys::CreateStandaloneExprContext();
        (*context).ecxt_param_list_info = query.params;
        let shards = remote.shards(
            parameters::evaluate(pg_sys::ExecInitExprWithParams(filter.value.raw(), query.params), context),
            map,
        );
        pg_sys::FreeExprContext(context, true);
        shards
    });
    let mut nodes = shards.nodes(map, &remote.group);
    reads.here |= nodes.remove(&map.me);
    if !nodes.is_empty() {
        // An input may call functions that write before the query is sent.
        reads.scans += 1 + remote.inputs.len();
        reads.repeats |= !remote.executor_parameters().is_empty() || remote.order.is_some() || remote.recheck.is_some();
        reads.nodes.extend(nodes.into_iter().map(|node| (node, remote.reader.to_u32())));
    }
}

/// A stable user function may read tables, for which there is no snapshot yet.
fn is_known_at_start(filter: &KeyFilter) -> bool {
    let needs_snapshot =
        |function| !catalog::is_builtin(function) && catalog::volatility(function) != pg_sys::PROVOLATILE_IMMUTABLE;
    executor_parameters(filter.value).is_empty()
        && !filter.value.contains(&mut |node| node.functions().into_iter().any(needs_snapshot))
}

//! Which nodes a plan reads.

use super::scan::SCAN_METHODS;
use crate::cluster::executor::remote_query::RemoteQuery;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::metadata::shard_pruning::Shards;
use crate::cluster::planner::shippable::speculation;
use crate::cluster::transaction::snapshot::{Reads, is_known_at_start};
use crate::pg::error::OrochiError;
use crate::pg::executor::substatement::with_value;
use crate::pg::node::{PlanView, Ref, field};
use crate::pg::pg_sys::{NodeTag, QueryDesc};

/// # Safety
/// `query` must be about to start, with its tables locked.
pub unsafe fn reads(query: *mut QueryDesc) -> Result<Reads, OrochiError> {
    use NodeTag::*;
    let mut reads = Reads::default();
    let Some(map) = map::current()? else { return Ok(reads) };
    // SAFETY: the descriptor and its plan outlive the `ExecutorStart` hook that calls this.
    let query = unsafe { Ref::of(query) };
    let mut pending = Vec::from_iter(field!(query.plannedstmt).into_iter().flat_map(|statement| statement.roots()));
    while let Some(plan) = pending.pop() {
        if let Some(scan) = plan.as_custom(&SCAN_METHODS.0) {
            let remote = RemoteQuery::of_plan(scan);
            add_scan(&mut reads, &remote, query, &map);
            if remote.inputs.is_empty() {
                continue;
            }
        } else if let PlanView::CustomScan(custom) = plan.view() {
            reads.here |= custom.scan.scanrelid > 0;
        } else {
            reads.here |= matches!(
                plan.type_,
                T_SeqScan
                    | T_SampleScan
                    | T_IndexScan
                    | T_IndexOnlyScan
                    | T_BitmapHeapScan
                    | T_TidScan
                    | T_TidRangeScan
                    | T_ForeignScan
            );
        }
        pending.extend(plan.children());
    }
    Ok(reads)
}

fn add_scan(reads: &mut Reads, remote: &RemoteQuery, query: Ref<QueryDesc>, map: &ClusterMap) {
    let shards = remote.key_filter.filter(|filter| is_known_at_start(filter.value)).and_then(|filter| {
        // SAFETY: the filter needs only the statement's parameters, and its value is used before its memory is freed.
        let evaluate = || unsafe { with_value(filter.value, query, |value| remote.shards(value, map)) };
        speculation::attempt_planned(filter.value, evaluate)
    });
    let mut nodes = shards.unwrap_or(Shards::All).nodes(map, &remote.group);
    reads.here |= nodes.remove(&map.me);
    if !nodes.is_empty() {
        // An input may call functions that write before the query is sent.
        reads.scans += 1 + remote.inputs.len();
        reads.scans_may_write |= remote.may_write;
        reads.repeats |= !remote.executor_parameters().is_empty()
            || remote.order.is_some()
            || remote.newest.is_some()
            || remote.recheck.is_some();
        reads.nodes.extend(nodes);
    }
}

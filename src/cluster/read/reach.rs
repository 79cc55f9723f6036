//! Which nodes a plan reads.

use super::conditions::set_parameters;
use super::node::SCAN_METHODS;
use super::request::{self, Request};
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::cluster::place::{Wanted, holders, shards};
use crate::cluster::snapshot::Reads;
use crate::pg::OpenRel;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::plan_tree::plans_below;
use crate::pg::stack;
use pgrx::pg_sys::*;
use std::collections::BTreeSet;
use std::ptr;
use std::result::Result;

/// What a query that is about to start will read.
///
/// # Safety
/// `query` must be valid, and its tables locked.
pub unsafe fn reads(query: *mut QueryDesc) -> Result<Reads, OrochiError> {
    // SAFETY: the caller's promise; the subplans are plans, or null.
    unsafe {
        let mut reads = Reads::default();
        let Some(map) = map::current()? else { return Ok(reads) };
        let statement = &*(*query).plannedstmt;
        let mut scans = Vec::new();
        visit(statement.planTree, &mut scans, &mut reads.here);
        for plan in pointers::<Plan>(statement.subplans) {
            visit(plan, &mut scans, &mut reads.here);
        }
        for scan in scans {
            let Some(request) = Request::decode((*scan).custom_private) else { continue };
            let nodes = nodes(scan, &request, (*query).params, &map);
            reads.here |= nodes.contains(&map.me);
            let others = nodes.into_iter().filter(|node| *node != map.me);
            let others: Vec<_> = others.map(|node| (node, request.reader.to_u32())).collect();
            reads.scans += usize::from(!others.is_empty());
            reads.repeats |= !others.is_empty() && !set_parameters(request::expressions(scan).cast()).is_empty();
            reads.nodes.extend(others);
        }
        Ok(reads)
    }
}

/// The nodes that have wanted rows.
///
/// # Safety
/// `scan` must be of a plan with these parameters, and `request` its own.
unsafe fn nodes(scan: *mut CustomScan, request: &Request, params: ParamListInfo, map: &ClusterMap) -> BTreeSet<NodeId> {
    // SAFETY: the caller's promise; the expression is of the type that is hashed.
    unsafe {
        let key = pointers::<Expr>(request::expressions(scan)).into_iter().next_back().filter(|_| request.by_key);
        let wanted = key.filter(|key| set_parameters(key.cast()).is_empty()).map_or(Wanted::All, |key| {
            let context = CreateStandaloneExprContext();
            (*context).ecxt_param_list_info = params;
            let mut null = false;
            let value = ExecEvalExprSwitchContext(ExecInitExprWithParams(key, params), context, &mut null);
            let table = OpenRel::table(request.table, NoLock);
            let wanted = Wanted::by_value(table.rel(), (!null).then_some(value), shards(map, &request.group));
            FreeExprContext(context, true);
            wanted
        });
        holders(map, &request.group, wanted)
    }
}

/// Collects the scans of distributed tables, and notes whether there are others.
///
/// # Safety
/// `plan` must be null or valid.
unsafe fn visit(plan: *mut Plan, scans: &mut Vec<*mut CustomScan>, here: &mut bool) {
    stack::check_depth();
    use NodeTag::*;
    if plan.is_null() {
        return;
    }
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        match (*plan).type_ {
            T_CustomScan => {
                let scan = plan.cast::<CustomScan>();
                if ptr::eq((*scan).methods, &raw const SCAN_METHODS.0) {
                    return scans.push(scan);
                }
                *here |= (*scan).scan.scanrelid > 0;
            }
            T_SeqScan | T_SampleScan | T_IndexScan | T_IndexOnlyScan | T_BitmapHeapScan | T_TidScan
            | T_TidRangeScan | T_ForeignScan => *here = true,
            _ => {}
        }
        plans_below(plan).into_iter().for_each(|below| visit(below, scans, here));
    }
}

//! References to CTEs. A fragment has no WITH of its own, so each CTE is either inlined or materialized by the coordinator.
//!
//! A materialized CTE stays in PostgreSQL's plan, so it runs once however many parts of the statement read it.

use crate::cluster::write::tree::{self, Nil, set};
use crate::cluster::write::write_plan::cte_name;
use crate::pg::memory::stack;
use crate::pg::node::plan_tree;
use crate::pg::node::{NodeRef, Ref, child, items, list_of};
use crate::pg::pg_sys::{self, CTEMaterialize, CmdType, CommonTableExpr, CteScan, NodeTag, Plan, Query, RTEKind};
use std::ffi::{CStr, CString};

pub fn query_of(cte: Ref<CommonTableExpr>) -> Ref<Query> {
    child!(cte.ctequery).map_or_else(|| unreachable!("CTE without a query"), tree::as_query)
}

/// Replaces a statement's references to the CTEs of `owners`, its own query level and the one above. Returns those to materialize,
/// each with the position of its owner.
pub fn resolve(statement: Ref<Query>, owners: &[Ref<Query>]) -> Vec<NodeRef> {
    let mut materialized = Vec::new();
    if owners.iter().any(|owner| !owner.cteList.is_null()) {
        visit(statement.node(), 0, owners, &mut materialized);
    }
    let own = owners[0];
    let with_level = |cte: Ref<CommonTableExpr>| {
        let level = i32::from(!items!(own.cteList, CommonTableExpr).any(|other| other == cte));
        // SAFETY: a new list of nodes from handles.
        unsafe { Ref::of(list_of([cte.node(), tree::integer(level)])) }.node()
    };
    materialized.into_iter().map(with_level).collect()
}

/// `depth` is the number of query levels between the node and the first owner.
fn visit(node: NodeRef, depth: u32, owners: &[Ref<Query>], materialized: &mut Vec<Ref<CommonTableExpr>>) {
    node.for_each_child(|child| visit(child, depth + u32::from(child.tag() == NodeTag::T_Query), owners, materialized));
    let Some(query) = node.cast::<Query>() else { return };
    for entry in items!(query.rtable, RangeTblEntry)
        .filter(|entry| entry.rtekind == RTEKind::RTE_CTE && entry.ctelevelsup >= depth)
    {
        let owners = &owners[(entry.ctelevelsup - depth) as usize..];
        let owner = owners[0];
        // SAFETY: a CTE and a reference to one have terminated names.
        let is_named =
            |cte: &Ref<CommonTableExpr>| unsafe { CStr::from_ptr(cte.ctename) == CStr::from_ptr(entry.ctename) };
        let Some(cte) = items!(owner.cteList, CommonTableExpr).find(is_named) else { continue };
        set!(entry, ctelevelsup = 0);
        if can_inline(cte) {
            let subquery = query_of(cte).copy();
            visit(subquery.node(), 1, owners, materialized);
            set!(
                entry,
                rtekind = RTEKind::RTE_SUBQUERY,
                subquery = subquery,
                coltypes = Nil,
                coltypmods = Nil,
                colcollations = Nil
            );
            continue;
        }
        let position = materialized.iter().position(|known| *known == cte).unwrap_or(materialized.len());
        materialized.extend((position == materialized.len()).then_some(cte));
        set!(cte, ctematerialized = CTEMaterialize::CTEMaterializeAlways);
        set!(entry, rtekind = RTEKind::RTE_NAMEDTUPLESTORE);
        // SAFETY: the entry belongs to a copy of the statement, and the name is copied into the same memory context.
        unsafe {
            (*entry.raw()).enrname = pg_sys::pstrdup(CString::new(cte_name(position)).unwrap_or_default().as_ptr())
        };
    }
}

fn can_inline(cte: Ref<CommonTableExpr>) -> bool {
    let query = query_of(cte);
    cte.cterefcount == 1
        && !cte.cterecursive
        && cte.ctematerialized != CTEMaterialize::CTEMaterializeAlways
        && query.commandType == CmdType::CMD_SELECT
        && query.levels().iter().all(|level| level.rowMarks.is_null())
        && !query.node().is_volatile()
}

/// A scan for a result of [`resolve`], given the plans of the owners. The scan only needs some valid range table index.
pub fn scan(materialized: NodeRef, owners: [Ref<Plan>; 2], relation: u32) -> Option<NodeRef> {
    let [cte, level] = materialized.list_members()[..] else { return None };
    scan_below(cte.cast()?, *owners.get(tree::datum(level)?.value())?, relation)
}

fn scan_below(cte: Ref<CommonTableExpr>, plan: Ref<Plan>, relation: u32) -> Option<NodeRef> {
    stack::check_depth();
    // SAFETY: names are terminated, and the subplan of a CTE sets one parameter. The new node has its tag and no children.
    unsafe {
        let name = Some(CStr::from_ptr(cte.ctename).to_bytes());
        let mut subplans =
            items!(plan.initPlan, SubPlan).filter(|subplan| subplan.subLinkType == pg_sys::SubLinkType::CTE_SUBLINK);
        let Some(subplan) =
            subplans.find(|subplan| CStr::from_ptr(subplan.plan_name).to_bytes().strip_prefix(b"CTE ") == name)
        else {
            return plan_tree::plans_below(plan.raw())
                .into_iter()
                .find_map(|below| scan_below(cte, Ref::new(below)?, relation));
        };
        let parameter = *crate::pg::compat::int_list(subplan.setParam).first()?;
        let mut node = CteScan { ctePlanId: subplan.plan_id, cteParam: parameter, ..Default::default() };
        (node.scan.plan.type_, node.scan.scanrelid) = (NodeTag::T_CteScan, relation);
        NodeRef::new(Ref::alloc(node).raw())
    }
}

//! References to CTEs. A fragment has no WITH of its own, so each CTE is either inlined or materialized by the coordinator.
//!
//! A materialized CTE stays in PostgreSQL's plan, so it runs once however many parts of the statement read it.

use crate::cluster::executor::write::tree;
use crate::cluster::executor::write::write_plan::cte_name;
use crate::pg::memory::stack;
use crate::pg::node::{
    Command, EntryKind, Nil, NodeList, NodeRef, Ref, c_string, child, construct, items, make, nodes, set,
};
use crate::pg::pg_sys::{self, CTEMaterialize, CommonTableExpr, Plan, Query};
use std::ffi::CString;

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
        NodeList::of([cte.node(), construct::integer(level)]).node()
    };
    materialized.into_iter().filter_map(with_level).collect()
}

/// `depth` is the number of query levels between the node and the first owner.
fn visit(node: NodeRef, depth: u32, owners: &[Ref<Query>], materialized: &mut Vec<Ref<CommonTableExpr>>) {
    node.for_each_child(|child| visit(child, depth + u32::from(child.as_query().is_some()), owners, materialized));
    let Some(query) = node.as_query() else { return };
    for entry in items!(query.rtable, RangeTblEntry).filter(|entry| entry.is_cte() && entry.ctelevelsup >= depth) {
        let owners = &owners[(entry.ctelevelsup - depth) as usize..];
        let owner = owners[0];
        let Some(cte) = owner.cte_for(entry) else { continue };
        set!(entry, ctelevelsup = 0);
        if can_inline(cte) {
            let subquery = query_of(cte).copy();
            visit(subquery.node(), 1, owners, materialized);
            set!(
                entry,
                rtekind = EntryKind::Subquery,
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
        let name = CString::new(cte_name(position)).unwrap_or_default();
        set!(entry, rtekind = EntryKind::NamedTuplestore, enrname = name.as_c_str());
    }
}

fn can_inline(cte: Ref<CommonTableExpr>) -> bool {
    let query = query_of(cte);
    cte.cterefcount == 1
        && !cte.cterecursive
        && cte.ctematerialized != CTEMaterialize::CTEMaterializeAlways
        && query.command() == Command::Select
        && query.levels().iter().all(|level| level.rowMarks.is_null())
        && !query.node().is_volatile()
}

/// A scan for a result of [`resolve`], given the plans of the owners. The scan only needs some valid range table index.
pub fn scan(materialized: NodeRef, owners: [Ref<Plan>; 2], relation: u32) -> Option<NodeRef> {
    let [cte, level] = materialized.list_members()[..] else { return None };
    scan_below(cte.cast()?, *owners.get(level.datum()?.value())?, relation)
}

fn scan_below(cte: Ref<CommonTableExpr>, plan: Ref<Plan>, relation: u32) -> Option<NodeRef> {
    stack::check_depth();
    let name = Some(c_string!(cte.ctename)?.to_bytes());
    let subplan = items!(plan.initPlan, SubPlan).find(|&subplan| {
        subplan.subLinkType == pg_sys::SubLinkType::CTE_SUBLINK
            && c_string!(subplan.plan_name).and_then(|own| own.to_bytes().strip_prefix(b"CTE ")) == name
    });
    let Some(subplan) = subplan else { return plan.children().find_map(|below| scan_below(cte, below, relation)) };
    let parameter = *nodes!(subplan.setParam).ints().first()?;
    Some(make!(CteScan, ctePlanId = subplan.plan_id, cteParam = parameter, scan.scanrelid = relation).node())
}

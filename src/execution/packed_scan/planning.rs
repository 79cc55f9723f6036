//! PostgreSQL plans a packed index like any B-tree, and its scans are replaced in the finished plan, whichever path they came from.

use super::node::SCAN_METHODS;
use crate::columnar::{am, btree};
use crate::pg::OpenRel;
use crate::pg::compat::pointers;
use crate::pg::node::{NodeList, PlanView, Ref, nodes, plan_links};
use crate::pg::pg_sys::{self, NodeTag, Oid, Plan, PlannedStmt, ScanDirection};
use pgrx::pg_guard;
use std::cell::Cell;

thread_local! {
    static INDEXES_SEEN: Cell<u64> = const { Cell::new(0) };
}

/// Advances whenever the planner considers a packed index.
#[inline]
pub fn indexes_seen() -> u64 {
    INDEXES_SEEN.get()
}

/// What IndexScan and IndexOnlyScan have in common.
#[derive(Clone, Copy)]
pub struct IndexPlan {
    relation: pg_sys::Index,
    pub index: Oid,
    pub is_backward: bool,
    /// The conditions on the index's columns.
    pub keys: NodeList,
    /// The same conditions on the scan slot.
    pub conditions: NodeList,
    /// The index's columns for an index-only scan, and otherwise empty.
    columns: NodeList,
}

impl IndexPlan {
    pub fn of(plan: Ref<Plan>) -> Option<Self> {
        match plan.view() {
            PlanView::IndexScan(plan) => Some(Self {
                relation: plan.scan.scanrelid,
                index: plan.indexid,
                is_backward: plan.indexorderdir == ScanDirection::BackwardScanDirection,
                keys: nodes!(plan.indexqual),
                conditions: nodes!(plan.indexqualorig),
                columns: NodeList::EMPTY,
            }),
            PlanView::IndexOnlyScan(plan) => Some(Self {
                relation: plan.scan.scanrelid,
                index: plan.indexid,
                is_backward: plan.indexorderdir == ScanDirection::BackwardScanDirection,
                keys: nodes!(plan.indexqual),
                conditions: nodes!(plan.recheckqual),
                columns: nodes!(plan.indextlist),
            }),
            _ => None,
        }
    }

    pub fn is_index_only(&self) -> bool {
        !self.columns.is_empty()
    }
}

fn may_be_packed(table: Oid) -> bool {
    OpenRel::again(table).is_some_and(|table| am::is_columnar(table.rel()) && btree::may_be_packed(table.rel()))
}

/// The planner's lock keeps the index from being rebuilt. Another extension's hypothetical index cannot be opened.
fn open_if_packed(index: Oid) -> Option<OpenRel> {
    OpenRel::again(index).filter(|index| btree::packed(index.rel()).is_some())
}

/// Keeps the planner from the uses of a packed index that PackedIndexScan lacks.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn restrict_paths(table: Oid, rel: *mut pg_sys::RelOptInfo) {
    if !may_be_packed(table) {
        return;
    }
    // SAFETY: `indexlist` holds IndexOptInfos, and this hook exists to edit them. `canreturn` has an element for each column.
    unsafe {
        for info in pointers::<pg_sys::IndexOptInfo>((*rel).indexlist) {
            let info = &mut *info;
            let Some(index) = open_if_packed(info.indexoid) else { continue };
            INDEXES_SEEN.set(INDEXES_SEEN.get() + 1);
            (info.amcanparallel, info.amcanmarkpos, info.amhasgetbitmap) = (false, false, false);
            // The planner then takes a column's range from the statistics instead of probing the B-tree.
            // PRIVATE: [planner] Marks a real index as `hypothetical`.
            // Check: The readers of that flag, such as `get_actual_variable_range`.
            info.hypothetical = true;
            for (column, attribute) in index.rel().descriptor().attributes().iter().enumerate() {
                // A `name` is stored without its padding.
                *info.canreturn.add(column) &= attribute.atttypid != pg_sys::CSTRINGOID;
            }
        }
    }
}

/// # Safety
/// The planner must just have returned `statement`.
#[pg_guard]
pub unsafe extern "C-unwind" fn replace_scans(statement: *mut PlannedStmt) {
    // SAFETY: the plan is finished, and not in use yet.
    let statement = unsafe { Ref::of(statement) };
    let is_packed = |scan: &IndexPlan| {
        statement.entry(scan.relation as i32).is_some_and(|entry| may_be_packed(entry.relid))
            && open_if_packed(scan.index).is_some()
    };
    plan_links::replace_nodes(statement, &mut |plan| {
        IndexPlan::of(plan).filter(is_packed).map_or(plan, |scan| replacement(plan, scan))
    });
}

/// The new node takes over the common fields, and keeps the rest of the original in `custom_private`.
fn replacement(original: Ref<Plan>, scan: IndexPlan) -> Ref<Plan> {
    let new = Ref::custom_scan(&SCAN_METHODS.0, NodeList::EMPTY);
    // SAFETY: both nodes keep their tags. INDEX_VAR refers to `custom_scan_tlist` as it did to `indextlist`.
    unsafe {
        let (node, common) = (&mut *new.raw(), *original);
        *original.raw() = Plan { type_: common.type_, ..Plan::default() };
        node.scan.plan = Plan { type_: NodeTag::T_CustomScan, ..common };
        node.scan.scanrelid = scan.relation;
        node.flags = pg_sys::CUSTOMPATH_SUPPORT_BACKWARD_SCAN | pg_sys::CUSTOMPATH_SUPPORT_PROJECTION;
        node.custom_scan_tlist = scan.columns.raw();
        node.custom_private = NodeList::of([original.node()]).raw();
    }
    new.as_plan()
}

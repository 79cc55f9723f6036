//! Builds the executor state from the plan.

use super::passes::Pass;
use super::plan::{self, SortColumn, TopNSpec};
use super::rows::Rows;
use super::state::{Goal, Phase, State, keeps_most};
use crate::execution::batch_source::Source;
use crate::execution::columnar_scan::lineage::{NearestSearch, ScanColumn};
use crate::execution::columnar_scan::zone_filter::Owner;
use crate::execution::expression::kind_of;
use crate::execution::vector_sort::comparator::SortSupport;
use crate::execution::vector_sort::keys::{default_equality, native_order};
use crate::pg;
use crate::pg::catalog::collation::sorted_by_bytes;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, *};
use orochi_encoding::Order;
use orochi_kernels::batch::Kind;
use orochi_kernels::order::Comparator;
use orochi_kernels::order::{KeyOrder, SortKey};
use std::result::Result;

/// # Safety
/// `node` must be in its begin callback, with this child.
pub unsafe fn compile(node: *mut CustomScanState, child: *mut PlanState) -> Result<State, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let (wanted, columns) = plan::decode((*scan).custom_private);
        let entries: Vec<*mut pg_sys::Node> =
            pointers::<TargetEntry>((*scan).custom_scan_tlist).iter().map(|entry| (**entry).expr.cast()).collect();
        let kinds: Vec<Option<Kind>> = entries.iter().map(|entry| kind_of(exprType(*entry))).collect();
        let mut comparators: Vec<Box<dyn Comparator>> = Vec::new();
        let (mut keys, mut sort_keys) = (Vec::with_capacity(columns.len()), Vec::with_capacity(columns.len()));
        for (number, column) in columns.iter().enumerate() {
            let known = entries.get(column.place).and_then(|entry| sort_key(*entry, number, column));
            keys.push(known.ok_or_else(|| OrochiError::Internal("unsupported sort key in VectorTopN plan".into()))?);
            let entry = entries[column.place];
            let (type_oid, collation) = (exprType(entry), exprCollation(entry));

            let known = lookup_type_cache(type_oid, (TYPECACHE_LT_OPR | TYPECACHE_GT_OPR) as i32);
            comparators.push(Box::new(SortSupport::new((*known).lt_opr, collation)));
            sort_keys.push(pg::sort::SortKey {
                attribute: column.place as i16 + 1,
                operator: if column.descending { (*known).gt_opr } else { (*known).lt_opr },
                collation,
                nulls_first: column.nulls_first,
            });
        }
        let goal = match wanted {
            TopNSpec::First(rows) => Goal::First(rows as usize),
            TopNSpec::PerGroup(keys) => {
                let key = |column: &SortColumn| {
                    let entry = entries.get(column.place)?;
                    Some((kind_of(exprType(*entry))?, default_equality(NodeRef::new(*entry)?)?))
                };
                Goal::PerGroup(columns.iter().take(keys as usize).filter_map(key).collect())
            }
        };
        let bounded = if let Goal::PerGroup(groups) = &goal { groups.len() } else { 0 };
        let origin = columns.get(bounded).and_then(|column| ScanColumn::of(child, column.place));
        let origin = origin.filter(|origin| keys.get(bounded).and_then(SortKey::zone_order) == Some(origin.order));
        let nearest = match (&goal, columns.first()) {
            (Goal::First(limit), Some(SortColumn { place, descending: false, nulls_first: false })) => {
                NearestSearch::push_down(child, *place, *limit)?
            }
            _ => None,
        };
        Ok(State {
            nearest,
            source: Source::new(child, kinds, true),
            places: columns.iter().map(|column| column.place).collect(),
            keys,
            comparators: comparators.into(),
            reservation: Default::default(),
            kept: goal.start(),
            goal,
            rows: Rows::new((*(*node).ss.ps.state).es_query_cxt, (*(*node).ss.ss_ScanTupleSlot).tts_tupleDescriptor),
            origin: origin.map(|origin| (origin, Owner(node as usize))),
            phase: Phase::Copy,
            pass: Pass::ALL,
            sorts_all: keeps_most((*scan).scan.plan.plan_rows, (*(*child).plan).plan_rows),
            sorter: None,
            sort_keys,
            found: None,
        })
    }
}

/// How the values of a column compare.
///
/// # Safety
/// `entry` must be an expression.
unsafe fn sort_key(entry: *mut pg_sys::Node, number: usize, column: &SortColumn) -> Option<SortKey> {
    // SAFETY: the caller's promise; catalog look-ups.
    unsafe {
        let (type_oid, collation) = (exprType(entry), exprCollation(entry));
        let kind = kind_of(type_oid)?;
        let way = match native_order(type_oid) {
            Order::None => KeyOrder::Server,
            order if order.is_exact() => KeyOrder::Exact(order),
            order if sorted_by_bytes(collation, type_oid) => KeyOrder::Bounded(order),
            _ => KeyOrder::Server,
        };
        Some(SortKey { number, way, kind, descending: column.descending, nulls_first: column.nulls_first })
    }
}

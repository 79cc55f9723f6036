//! Builds the executor state from the plan.

use super::passes::{self, Pass};
use super::plan::{self, SortColumn, TopNSpec};
use super::rows::Rows;
use super::state::{Goal, Phase, State, prefers_tuplesort};
use crate::execution::batch_source::Source;
use crate::execution::columnar_scan::lineage::{NearestSearch, ScanColumn};
use crate::execution::columnar_scan::zone_filter::Owner;
use crate::execution::custom_path::scan_columns;
use crate::execution::expression::{kind_of, kinds_of};
use crate::execution::vector_sort::comparator::SortSupport;
use crate::execution::vector_sort::keys::{default_equality, native_order};
use crate::pg;
use crate::pg::catalog::collation::sorted_by_bytes;
use crate::pg::catalog::types;
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags};
use crate::pg::node::{NodeRef, nodes};
use orochi_encoding::Order;
use orochi_kernels::order::{Comparator, KeyOrder, SortKey};
use std::result::Result;

pub fn compile(node: CustomNode, flags: ExecFlags) -> Result<State, OrochiError> {
    let [child] = node.init_children(flags.forward_only().without_rewind())[..] else {
        return Err(OrochiError::Internal("VectorTopN has no child plan".into()));
    };
    let scan = node.plan();
    let ((wanted, columns), entries) = (plan::decode(nodes!(scan.custom_private)), scan_columns(scan));
    let kinds = kinds_of(&entries);
    let mut comparators: Vec<Box<dyn Comparator>> = Vec::new();
    let (mut keys, mut sort_keys) = (Vec::with_capacity(columns.len()), Vec::with_capacity(columns.len()));
    for (number, column) in columns.iter().enumerate() {
        let known = entries.get(column.position).and_then(|entry| sort_key(*entry, number, column));
        keys.push(known.ok_or_else(|| OrochiError::Internal("unsupported sort key in VectorTopN plan".into()))?);
        let entry = entries[column.position];
        let (type_oid, collation) = (entry.result_type(), entry.collation());

        let (less, greater) = types::ordering_operators(type_oid);
        // SAFETY: it compares only this column, and nodes begin in the query's memory context.
        comparators.push(Box::new(unsafe { SortSupport::new(less, collation) }));
        sort_keys.push(pg::sort::SortKey {
            attribute: column.position as i16 + 1,
            operator: if column.descending { greater } else { less },
            collation,
            nulls_first: column.nulls_first,
        });
    }
    let goal = match wanted {
        TopNSpec::First(rows) => Goal::First(rows as usize),
        TopNSpec::PerGroup(keys) => {
            let key = |column: &SortColumn| {
                let entry = entries.get(column.position)?;
                Some((kind_of(entry.result_type())?, default_equality(*entry)?))
            };
            Goal::PerGroup(columns.iter().take(keys as usize).filter_map(key).collect())
        }
    };
    let bounded = if let Goal::PerGroup(groups) = &goal { groups.len() } else { 0 };
    let mut origins = columns.get(bounded).map_or_else(Vec::new, |column| ScanColumn::of(child, column.position));
    let has_draws = passes::has_draws(child);
    origins.retain(|origin| !has_draws && keys.get(bounded).and_then(SortKey::zone_order) == Some(origin.order));
    if let (Goal::First(_), Some(key), None) = (&goal, keys.first(), passes::table_scan(child)) {
        origins.iter().for_each(|origin| origin.read_in_order(key.descending));
    }
    let nearest = match (&goal, columns.first()) {
        (Goal::First(limit), Some(SortColumn { position, descending: false, nulls_first: false })) if !has_draws => {
            NearestSearch::push_down(child, *position, *limit)?
        }
        _ => None,
    };
    let mut source = Source::new(child, kinds, true);
    source.allow_toasted(|number| columns.iter().all(|key| key.position != number));
    Ok(State {
        nearest,
        source,
        key_columns: columns.iter().map(|column| column.position).collect(),
        keys,
        comparators: comparators.into(),
        reservation: Default::default(),
        candidates: goal.start(),
        goal,
        rows: Rows::new(node.executor().context(), node.scan_slot().descriptor()),
        origins,
        owner: Owner(node.raw().addr()),
        phase: Phase::Copy,
        pass: Pass::ALL,
        sorts_all: prefers_tuplesort(scan.scan.plan.plan_rows, child.plan().plan_rows),
        has_draws,
        sorter: None,
        sort_keys,
        found: None,
    })
}

/// How the values of a column compare.
fn sort_key(entry: NodeRef, number: usize, column: &SortColumn) -> Option<SortKey> {
    let (type_oid, collation) = (entry.result_type(), entry.collation());
    let kind = kind_of(type_oid)?;
    let way = match native_order(type_oid) {
        Order::None => KeyOrder::Server,
        order if order.is_exact() => KeyOrder::Exact(order),
        order if sorted_by_bytes(collation, type_oid) => KeyOrder::Bounded(order),
        _ => KeyOrder::Server,
    };
    Some(SortKey { number, way, kind, descending: column.descending, nulls_first: column.nulls_first })
}

//! Estimates correlated filters of one table, such as a country and its language, from a sample of its vectors.
//!
//! Only zone map keys and hashes are compared, so no function of the query runs.

use crate::columnar::store::Store;
use crate::columnar::stripe::{self, CachePolicy, OpenStripe};
use crate::execution::columnar_scan::estimate::known_conditions;
use crate::execution::columnar_scan::zone_filter::Condition;
use crate::execution::custom_path::BatchPath;
use crate::pg::error::OrochiError;
use crate::pg::node::{Planner, PlannerRel, field, nodes};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel};
use orochi_encoding::{MAX_VECTOR_ROWS, Order, Selection, equality_hash};
use std::rc::Rc;

const SAMPLED_VECTORS: usize = 4;
/// Sampling a smaller table would cost a noticeable part of its scan.
const MIN_ROWS: f64 = 20_000.0;
/// Larger vectors are not decoded.
const MAX_VECTOR_BYTES: u32 = 128 << 10;
/// With fewer matches or a smaller factor, the sample may differ from the estimate by chance.
const MIN_MATCHES: f64 = 5.0;
const MIN_CORRECTION: f64 = 3.0;

/// Raises the row estimate of a scanned table by the factor by which its filters coincide more often than independent ones.
pub fn correct(root: Planner, rel: PlannerRel) -> Result<(), OrochiError> {
    let is_scanned = rel.is_base() && field!(rel.cheapest_total_path).and_then(BatchPath::of).is_some();
    if !is_scanned || rel.tuples < MIN_ROWS || nodes!(rel.baserestrictinfo).len() < 2 {
        return Ok(());
    }
    let table = root.entry(rel).relation().map(|oid| OpenRel::table(oid, LockMode::NoLock));
    let Some(table) = table.filter(|table| !table.rel().is_heap()) else { return Ok(()) };
    let mut conditions =
        known_conditions(root, rel, nodes!(rel.baserestrictinfo).actual_clauses(), table.rel().descriptor())?;
    // An estimate must not reveal rows that a policy hides.
    conditions.retain(|it| it.order != Order::None && root.may_see_values(root.entry(rel), it.column as i16 + 1));
    conditions.sort_by_key(|condition| condition.column);
    let columns = Vec::from_iter(conditions.chunk_by(|a, b| a.column == b.column));
    let Some(store) = (columns.len() > 1).then(|| Store::open(table.rel())).flatten() else { return Ok(()) };
    if let Some(factor) = coincidence(&store, &columns).filter(|factor| *factor >= MIN_CORRECTION) {
        super::set_rows(rel, (rel.rows * factor).min(rel.tuples).round());
    }
    Ok(())
}

/// `None` if too little can be read. The scan will report a damaged stripe.
fn coincidence(store: &Store, columns: &[&[Condition]]) -> Option<f64> {
    let mut stripes = stripe::list(store, Snap::latest()).ok()?;
    stripes.retain(|described| described.meta.cold.is_none() && described.meta.row_count as usize >= MAX_VECTOR_ROWS);
    let (mut separately, mut together) = (vec![0.0; columns.len()], 0.0);
    for step in 0..SAMPLED_VECTORS {
        let position = (step as f64 + 0.5) / SAMPLED_VECTORS as f64 * stripes.len() as f64;
        let open = stripe::open_described(store, *stripes.get(position as usize)?).ok()?;
        let vector = (position.fract() * (open.meta.row_count as usize / MAX_VECTOR_ROWS) as f64) as usize;
        let mut all = Selection::first(MAX_VECTOR_ROWS);
        for (conditions, count) in columns.iter().zip(&mut separately) {
            let rows = passing(store, &open, vector, conditions)?;
            (all, *count) = (all.and(&rows), *count + rows.count() as f64);
        }
        together += all.count() as f64;
    }
    let sampled = (SAMPLED_VECTORS * MAX_VECTOR_ROWS) as f64;
    (together >= MIN_MATCHES).then(|| together / separately.iter().fold(sampled, |rows, count| rows * count / sampled))
}

/// The rows of a full vector that may pass the conditions of one column.
fn passing(store: &Store, stripe: &Rc<OpenStripe>, vector: usize, conditions: &[Condition]) -> Option<Selection> {
    let (Condition { column, order, .. }, mut rows) = (conditions.first()?, Selection::first(MAX_VECTOR_ROWS));
    let stored = stripe.footer().columns().get(*column).filter(|entry| entry.column_type.order == *order)?.column_type;
    let directory = stripe.directory(store, *column).ok()?;
    directory
        .entries()
        .get(vector)
        .filter(|it| it.raw_len <= MAX_VECTOR_BYTES && usize::from(it.rows) == MAX_VECTOR_ROWS)?;
    let values = stripe.vector(store, *column, vector, CachePolicy::Bypass, None).ok()?;
    let values = stripe.finish(store, *column, values, &rows).ok()?;
    for Condition { test, exact, hashes, .. } in conditions {
        values.narrow(*order, test, &mut rows);
        if !exact && !hashes.is_empty() {
            let hash = |row| equality_hash(*order, stored.physical, values.get(row)?);
            rows = rows.filter(|row| hash(row).is_none_or(|hash| hashes.contains(&hash)));
        }
    }
    Some(rows)
}

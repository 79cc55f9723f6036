//! Estimates from stripe metadata how much a scan will read.

use super::predicate::{Finder, Predicate};
use super::zone_filter::{Condition, all_can_have, all_can_pass, vectors_that_can_pass};
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, OpenStripe, summaries};
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, EvalContext};
use crate::pg::node::{NodeList, Planner, PlannerRel};
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel};
use std::rc::Rc;
use std::result::Result;

/// The number of stripes to sample.
const SAMPLE: usize = 64;
/// The number of chunks of a group to sample.
const SAMPLED_CHUNKS: usize = 8;

/// Shares are between 0 and 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Estimate {
    /// Share of the stripes' bytes that the wanted columns have.
    pub columns: f64,
    /// Share of the stripes' vectors that no zone map rules out.
    pub vectors: f64,
    /// Vectors of all stripes, of one column.
    pub vector_count: f64,
    /// Rows of all stripes.
    pub stripe_rows: f64,
    /// Bytes of a vector over all columns, as they are stored.
    pub vector_bytes: f64,
    /// The same over the wanted columns that have block compression.
    pub compressed_bytes: f64,
    /// The subcolumns of the wanted columns in an average stripe.
    pub subcolumns: f64,
    /// Stripes in the object store, and their share of the rows of all stripes.
    pub cold_stripes: f64,
    pub cold_share: f64,
}

/// Reads everything, of a table without stripes.
pub const EVERYTHING: Estimate = Estimate {
    columns: 1.0,
    vectors: 1.0,
    vector_count: 0.0,
    stripe_rows: 0.0,
    vector_bytes: 0.0,
    compressed_bytes: 0.0,
    subcolumns: 0.0,
    cold_stripes: 0.0,
    cold_share: 0.0,
};

impl Estimate {
    /// The fraction of `rows` that a scan reads: unpruned vectors and the row store.
    pub fn rows(&self, rows: f64) -> f64 {
        let in_stripes = self.stripe_share(rows);
        in_stripes * self.vectors + 1.0 - in_stripes
    }

    /// The fraction of `rows` that is stored in stripes.
    pub fn stripe_share(&self, rows: f64) -> f64 {
        if rows > 0.0 { (self.stripe_rows / rows).min(1.0) } else { 1.0 }
    }

    /// The expected number of vectors per column that randomly fetched rows touch.
    pub fn touched(&self, fetched: f64) -> f64 {
        let count = self.vector_count.max(1.0);
        count * -(-fetched / count).exp_m1()
    }
}

/// Samples the stripes of a table. `wanted` marks the columns that are read.
pub fn estimate(table: Rel, wanted: &[bool], conditions: &[Condition]) -> Result<Estimate, OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(EVERYTHING) };
    let all = match summaries::listed(table.oid()) {
        Some(stripes) => stripes,
        None => stripe::list(&store, Snap::latest())?.into(),
    };
    // Without conditions the stripes differ little.
    let step = if conditions.is_empty() { all.len() } else { all.len().div_ceil(SAMPLE) }.max(1);
    let sampled = all.iter().step_by(step).map(|described| stripe::open_described(&store, *described));
    let stripe_rows: f64 = all.iter().map(|described| f64::from(described.meta.row_count)).sum();
    let found = estimate_stripes(&store, sampled, stripe_rows, wanted, conditions)?;
    let cold = all.iter().filter(|described| described.meta.cold.is_some());
    Ok(Estimate {
        cold_stripes: cold.clone().count() as f64,
        cold_share: cold.map(|described| f64::from(described.meta.row_count)).sum::<f64>() / stripe_rows.max(1.0),
        ..found
    })
}

/// Extrapolates from some local stripes to all, which have `stripe_rows` rows.
pub fn estimate_stripes(
    store: &Store,
    sampled: impl Iterator<Item = Result<Rc<OpenStripe>, OrochiError>>,
    stripe_rows: f64,
    wanted: &[bool],
    conditions: &[Condition],
) -> Result<Estimate, OrochiError> {
    let mut sum = Sum::default();
    for stripe in sampled {
        sum.add(store, &*stripe?, wanted, conditions)?;
    }
    if sum.vectors == 0 || sum.bytes == 0 {
        return Ok(EVERYTHING);
    }
    let vector_count = sum.vectors as f64 * stripe_rows / sum.rows.max(1) as f64;
    let least = 1.0 / vector_count.max(1.0);
    Ok(Estimate {
        columns: sum.wanted_bytes as f64 / sum.bytes as f64,
        vectors: (sum.passing as f64 / sum.vectors as f64).max(least),
        vector_count,
        stripe_rows,
        vector_bytes: sum.bytes as f64 / sum.vectors as f64,
        compressed_bytes: sum.compressed_bytes as f64 / sum.vectors as f64,
        subcolumns: sum.subcolumn_vectors as f64 / sum.vectors as f64,
        ..EVERYTHING
    })
}

/// The same for a group of locked chunks, which has neither cold stripes nor index scans.
pub fn estimate_group(chunks: &[Oid], wanted: &[bool], conditions: &[Condition]) -> Result<Estimate, OrochiError> {
    let sampled = chunks.iter().step_by(chunks.len().div_ceil(SAMPLED_CHUNKS));
    let (count, mut all) = (sampled.len() as f64, Estimate { columns: 0.0, vectors: 0.0, ..EVERYTHING });
    for chunk in sampled {
        let one = estimate(OpenRel::table(*chunk, LockMode::NoLock).rel(), wanted, conditions)?;
        all.columns += one.columns / count;
        all.vectors += one.vectors / count;
        all.stripe_rows += one.stripe_rows * chunks.len() as f64 / count;
    }
    Ok(all)
}

/// Totals over the sampled stripes.
#[derive(Default)]
struct Sum {
    bytes: u64,
    wanted_bytes: u64,
    compressed_bytes: u64,
    subcolumn_vectors: usize,
    rows: u64,
    vectors: usize,
    passing: usize,
}

impl Sum {
    fn add(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        wanted: &[bool],
        conditions: &[Condition],
    ) -> Result<(), OrochiError> {
        let footer = stripe.footer();
        let lengths = (0..footer.columns().len()).map(|column| footer.data_len(column));
        self.bytes += lengths.clone().sum::<u64>();
        self.wanted_bytes += lengths.zip(wanted).filter(|(_, wanted)| **wanted).map(|(len, _)| len).sum::<u64>();
        for (column, entry) in
            footer.columns().iter().enumerate().filter(|(column, _)| wanted.get(*column) == Some(&true))
        {
            // A column with few compressed vectors has hardly shrunk.
            if entry.data_len < entry.raw_len / 8 * 7 || footer.is_shredded(column) {
                self.compressed_bytes += footer.data_len(column);
            }
            self.subcolumn_vectors += footer.subcolumns(column).len() * footer.vector_count();
        }
        self.rows += u64::from(footer.row_count());
        self.vectors += footer.vector_count();
        if all_can_pass(conditions, store, stripe, None)? && all_can_have(conditions, store, stripe)? {
            self.passing += vectors_that_can_pass(conditions, store, stripe)?;
        }
        Ok(())
    }
}

/// The zone map conditions whose values are known at plan time. `clauses` are bare expressions.
pub fn known_conditions(
    root: Planner,
    rel: PlannerRel,
    clauses: NodeList,
    desc: Descriptor,
) -> Result<Vec<Condition>, OrochiError> {
    let finder = Finder { relation: rel.index(), desc, parent: None };
    let predicates: Vec<Predicate> =
        clauses.iter().filter_map(|clause| finder.predicate(root.estimate(clause))).collect();
    if predicates.is_empty() {
        return Ok(Vec::new());
    }
    let context = EvalContext::standalone();
    // SAFETY: without a parent, all operands are constants. Conditions own their keys, so the context can be freed.
    unsafe {
        let conditions = predicates.iter().map(|predicate| predicate.condition(context)).collect();
        context.free();
        conditions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_outside_stripes_are_read() {
        let estimate =
            Estimate { columns: 0.5, vectors: 0.1, vector_count: 100.0, stripe_rows: 50_000.0, ..EVERYTHING };
        assert!((estimate.rows(100_000.0) - 0.55).abs() < 1e-9);
        assert!((estimate.rows(50_000.0) - 0.1).abs() < 1e-9);
        assert!((EVERYTHING.rows(7.0) - 1.0).abs() < 1e-9);
    }

    #[test]
    fn few_rows_touch_as_many_vectors() {
        let estimate = Estimate { vector_count: 1000.0, ..EVERYTHING };
        assert!((estimate.touched(1.0) - 1.0).abs() < 0.01);
        assert!(estimate.touched(1e6) <= 1000.0 && estimate.touched(1e6) > 999.0);
    }
}

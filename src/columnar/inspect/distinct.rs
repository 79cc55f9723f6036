//! Counts the distinct values in a stripe's column.

use crate::columnar::store::Store;
use crate::columnar::stripe::{CachePolicy, OpenStripe};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::{MAX_VECTOR_ROWS, MAX_VECTORS_WITHOUT, Selection, Sketch};

/// An estimate from the stripe's statistics, or from the values of a small stripe. `None` if neither applies.
pub fn count(store: &Store, stripe: &OpenStripe, column: usize) -> Result<Option<i64>, OrochiError> {
    let (footer, mut sketch) = (stripe.footer(), Sketch::default());
    let Some(entry) = footer.columns().get(column) else { return Ok(None) };
    match stripe.statistics(store, column)? {
        Some(found) => sketch = found.distinct,
        None if footer.vector_count() > MAX_VECTORS_WITHOUT => return Ok(None),
        None => {
            for vector in 0..footer.vector_count() {
                check_for_interrupts();
                let found = stripe.vector(store, column, vector, CachePolicy::Bypass, None)?;
                let found = stripe.finish(store, column, found, &Selection::first(MAX_VECTOR_ROWS))?;
                let values = (0..MAX_VECTOR_ROWS).filter_map(|row| found.get(row));
                values.for_each(|value| sketch.add(&entry.column_type, value));
            }
        }
    }
    let values = f64::from(footer.row_count() - entry.null_count);
    Ok(Some(sketch.estimate().min(values).round() as i64))
}

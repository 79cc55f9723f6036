//! Lists the tuples of a row store range that a scan must visit.

use crate::columnar::store::Store;
use crate::columnar::store::key::{Item, KeyRange, RowNumber};
use crate::columnar::stripe::live_rows::LiveRows;
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;

/// Fewer entries are visited without opening any stripe.
const MIN_FILTERED_ENTRIES: usize = 32;

/// The first parts of the rows in a range, by row number, without those that are live in one of an MVCC snapshot's stripes.
///
/// Moved rows keep their index entries until VACUUM. A snapshot that sees a row in a stripe does not see it here.
pub fn unmoved_rows(
    store: &Store,
    range: KeyRange,
    stripes: &[StripeDescriptor],
) -> Result<Vec<(RowNumber, Tid)>, OrochiError> {
    let mut rows = Vec::new();
    store.for_each_entry(range, |item, tid| {
        if let Item::Row { row, part: 0 } = item {
            rows.push((row, Some(tid)));
        }
    })?;
    let stripes = if rows.len() < MIN_FILTERED_ENTRIES { &[] } else { stripes };
    for described in stripes {
        let start = rows.partition_point(|(row, _)| row.0 < described.meta.first_row);
        let end = rows.partition_point(|(row, _)| row.0 <= described.meta.last_row);
        if end - start < MIN_FILTERED_ENTRIES {
            continue;
        }
        let stripe = stripe::open_described(store, *described)?;
        let Some(mut live_rows) = LiveRows::for_tests(store, &stripe, end - start) else { continue };
        for (row, tid) in &mut rows[start..end] {
            if tid.is_some() && live_rows.contains(*row)? {
                *tid = None;
            }
        }
    }
    Ok(rows.into_iter().filter_map(|(row, tid)| Some((row, tid?))).collect())
}

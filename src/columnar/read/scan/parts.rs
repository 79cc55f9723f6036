//! Scans in parts: see [`Part`].

use super::{AnyCursor, ColumnarScan, ready};
use crate::columnar::read::cursor::{Part, RowSink};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::row_image::Layout;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use orochi_encoding::Vector;
use std::rc::Rc;

/// Goes on to the next part of a sequential or parallel scan, of which no row was taken one by one.
///
/// # Safety
/// `scan` must come from [`super::begin`] and not have ended.
pub unsafe fn next_part(scan: pg_sys::TableScanDesc) -> Result<Part, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let Some((store, cursor, mut units)) = ready(scan)? else { return Ok(Part::End) };
        let part = cursor.next_part(store, &mut units)?;
        if let Part::Vector { rows, .. } = &part {
            crate::pg::compat::count_scan_rows((*scan).rs_rd, rows.count() as i64);
        }
        Ok(part)
    }
}

/// A column of the vector that the scan has come to.
///
/// # Safety
/// As for [`next_part`].
pub unsafe fn part_column(scan: pg_sys::TableScanDesc, column: usize) -> Result<Option<Rc<Vector>>, OrochiError> {
    // SAFETY: the scan is open.
    unsafe { with_part_reader(scan, |store, reader| reader.column(store, column)) }
}

/// Calls `read` with the reader of the scan's current vector.
///
/// # Safety
/// As for [`next_part`].
pub unsafe fn with_part_reader<T>(
    scan: pg_sys::TableScanDesc,
    read: impl FnOnce(&Store, &mut RowReader) -> Result<T, OrochiError>,
) -> Result<T, OrochiError> {
    // SAFETY: the scan is open.
    unsafe { with_cursor(scan, |store, cursor| read(store, cursor.part_reader()?)) }
}

/// Gives rows that the scan has come to to `sink`, until that has enough or there are no more. Returns those, counted from the first given, that do not
/// count.
///
/// # Safety
/// As for [`next_part`].
pub unsafe fn part_rows(
    scan: pg_sys::TableScanDesc,
    layout: &Layout,
    sink: &mut impl RowSink,
) -> Result<Vec<usize>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe { with_cursor(scan, |store, cursor| cursor.part_rows(store, layout, sink)) }
}

/// # Safety
/// As for [`next_part`].
unsafe fn with_cursor<T>(
    scan: pg_sys::TableScanDesc,
    use_it: impl FnOnce(&Store, &mut AnyCursor) -> Result<T, OrochiError>,
) -> Result<T, OrochiError> {
    // SAFETY: the caller's promise.
    let state = unsafe { (*scan.cast::<ColumnarScan>()).state.get() };
    match state.map(|state| (&state.store, &mut state.cursor)) {
        Some((Some(store), Some(cursor))) => use_it(store, cursor),
        _ => Err(OrochiError::Internal("columnar scan is not initialized".into())),
    }
}

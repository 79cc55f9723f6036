//! The methods of [`ColumnarScan`] for a plan node that holds a scan descriptor, under the requirements of [`ColumnarScan::from_raw`].

use super::ColumnarScan;
use crate::columnar::read::cursor::{Filter, Part, RowSink};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::{Store, row_image::Layout};
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, pg_sys};
use orochi_encoding::Vector;
use std::rc::Rc;

pub unsafe fn begin(
    table: Rel,
    snapshot: pg_sys::Snapshot,
    parallel: pg_sys::ParallelTableScanDesc,
    flags: u32,
) -> pg_sys::TableScanDesc {
    // SAFETY: the executor's snapshot, locks and shared memory outlive its plan nodes.
    unsafe { ColumnarScan::begin(table, Snap::nullable(snapshot), parallel, flags) }
}

pub unsafe fn end(desc: pg_sys::TableScanDesc) {
    // SAFETY: the plan node ends its scan once.
    unsafe { ColumnarScan::end(desc) }
}

#[inline]
pub unsafe fn set_filter(desc: pg_sys::TableScanDesc, filter: Box<dyn Filter>) {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).set_filter(filter) }
}

#[inline]
pub unsafe fn rescan(desc: pg_sys::TableScanDesc) {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).rescan() }
}

#[inline]
pub unsafe fn tell_tombstones(desc: pg_sys::TableScanDesc) -> Vec<u64> {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).tell_tombstones() }
}

#[inline]
pub unsafe fn learn_tombstones(desc: pg_sys::TableScanDesc, words: &[u64]) {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).learn_tombstones(words) }
}

#[inline]
pub unsafe fn next(desc: pg_sys::TableScanDesc, forward: bool, slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the plan node owns the open scan and its slots, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).next(forward, ColumnarSlot::of(slot)) }
}

#[inline]
pub unsafe fn next_ready(desc: pg_sys::TableScanDesc, slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the plan node owns the open scan and its slots, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).next_ready(ColumnarSlot::of(slot)) }
}

#[inline]
pub unsafe fn next_projected(
    desc: pg_sys::TableScanDesc,
    slot: *mut pg_sys::TupleTableSlot,
    result: *mut pg_sys::TupleTableSlot,
    targets: &[Option<u16>],
) -> bool {
    // SAFETY: the plan node owns the open scan and its slots, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).next_projected(ColumnarSlot::of(slot), Slot::of(result), targets) }
}

#[inline]
pub unsafe fn next_part(desc: pg_sys::TableScanDesc) -> Result<Part, OrochiError> {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).next_part() }
}

#[inline]
pub unsafe fn part_column(desc: pg_sys::TableScanDesc, column: usize) -> Result<Option<Rc<Vector>>, OrochiError> {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).part_column(column) }
}

#[inline]
pub unsafe fn part_rows(
    desc: pg_sys::TableScanDesc,
    layout: &Layout,
    sink: &mut impl RowSink,
) -> Result<Vec<usize>, OrochiError> {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).part_rows(layout, sink) }
}

#[inline]
pub unsafe fn with_part_reader<T>(
    desc: pg_sys::TableScanDesc,
    read: impl FnOnce(&Store, &mut RowReader) -> Result<T, OrochiError>,
) -> Result<T, OrochiError> {
    // SAFETY: the plan node owns the open scan, and makes one call at a time.
    unsafe { ColumnarScan::from_raw(desc).with_part_reader(read) }
}

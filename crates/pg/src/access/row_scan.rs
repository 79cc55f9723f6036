//! Reads rows without the executor, so no privileges, policies or hooks apply.

use super::heap;
use crate::ffi::headers;
use crate::pg_sys::{self, Datum, Oid, TransactionId};
use crate::transaction::snapshot::Snap;
use crate::{LockMode, OpenRel, Rel, check_for_interrupts};

/// Passes `each` the values of the rows that a snapshot sees: all of them, or those with these TIDs.
pub fn for_each_row<E>(
    table: Rel,
    snapshot: Snap,
    tids: Option<&[pg_sys::ItemPointerData]>,
    mut each: impl FnMut(&[Datum], &[bool]) -> Result<(), E>,
) -> Result<(), E> {
    // SAFETY: the table is open, and the slot is one for its rows, with arrays of `natts` elements. An abort ends the scan.
    unsafe {
        let slot = pg_sys::table_slot_create(table.raw(), std::ptr::null_mut());
        let count = (*table.desc()).natts as usize;
        let mut visit = || {
            check_for_interrupts();
            pg_sys::slot_getallattrs(slot);
            each(
                std::slice::from_raw_parts((*slot).tts_values, count),
                std::slice::from_raw_parts((*slot).tts_isnull, count),
            )
        };
        if let Some(tids) = tids {
            for mut tid in tids.iter().copied() {
                if pg_sys::table_tuple_fetch_row_version(table.raw(), &mut tid, snapshot.raw(), slot) {
                    visit()?;
                }
            }
        } else {
            let scan = pg_sys::table_beginscan(table.raw(), snapshot.raw(), 0, std::ptr::null_mut());
            while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
                visit()?;
            }
            pg_sys::table_endscan(scan);
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
    }
    Ok(())
}

/// The transactions that attached the partitions of a table.
pub fn attached_by(table: Oid) -> Vec<TransactionId> {
    catalog_xmins(
        headers::InheritsRelationId.into(),
        headers::InheritsParentIndexId,
        &[(headers::Anum_pg_inherits_inhparent as i16, pg_sys::F_OIDEQ, table.into())],
    )
}

/// The transaction that wrote a table's security label.
pub fn labeled_by(table: Oid, provider: &std::ffi::CStr) -> Option<TransactionId> {
    let keys = [
        (1, pg_sys::F_OIDEQ, table.into()),
        (2, pg_sys::F_OIDEQ, pg_sys::RelationRelationId.into()),
        (3, pg_sys::F_INT4EQ, 0.into()),
        (4, pg_sys::F_TEXTEQ, pgrx::IntoDatum::into_datum(provider.to_str().ok()?)?),
    ];
    catalog_xmins(pg_sys::SecLabelRelationId, pg_sys::SecLabelObjectIndexId, &keys).pop()
}

fn catalog_xmins(catalog: Oid, index: u32, keys: &[(i16, u32, Datum)]) -> Vec<TransactionId> {
    // SAFETY: both callers pass the index's columns with values of their types.
    unsafe { catalog_rows(catalog, index, keys, |row| heap::xmin(&*(*row).t_data)) }
}

/// Maps the rows of a catalog that an index finds.
///
/// # Safety
/// Each key must be a column of the index, its equality function and a value of its type.
pub(crate) unsafe fn catalog_rows<T>(
    catalog: Oid,
    index: u32,
    keys: &[(i16, u32, Datum)],
    read: impl Fn(pg_sys::HeapTuple) -> T,
) -> Vec<T> {
    // SAFETY: each key is an index column with its equality function and a value of its type, as this function requires too.
    unsafe { catalog_rows_at(None, catalog, index, keys, read) }
}

/// Like [`catalog_rows`], optionally with another snapshot.
///
/// # Safety
/// As for [`catalog_rows`].
pub(crate) unsafe fn catalog_rows_at<T>(
    snapshot: Option<Snap>,
    catalog: Oid,
    index: u32,
    keys: &[(i16, u32, Datum)],
    read: impl Fn(pg_sys::HeapTuple) -> T,
) -> Vec<T> {
    let catalog = OpenRel::table(catalog, LockMode::AccessShare);
    let mut scan_keys = vec![pg_sys::ScanKeyData::default(); keys.len()];
    // SAFETY: the keys outlive the scan. Rows are read while the scan has them.
    let found = unsafe {
        for (key, (column, function, value)) in scan_keys.iter_mut().zip(keys) {
            pg_sys::ScanKeyInit(key, *column, pg_sys::BTEqualStrategyNumber as u16, (*function).into(), *value);
        }
        let (relation, count) = (catalog.rel().raw(), keys.len() as i32);
        let scan = pg_sys::systable_beginscan(
            relation,
            index.into(),
            true,
            snapshot.map_or(std::ptr::null_mut(), Snap::raw),
            count,
            scan_keys.as_mut_ptr(),
        );
        let found = std::iter::from_fn(|| Some(read(pg_sys::systable_getnext(scan).as_mut()?))).collect();
        pg_sys::systable_endscan(scan);
        found
    };
    catalog.unlock(LockMode::AccessShare);
    found
}

//! The catalogs of large objects.

use crate::pg_sys::{self, Oid};
use crate::{LockMode, OpenRel};

pub const PAGES: Oid = Oid::from_u32(2613);
pub const METADATA: Oid = Oid::from_u32(2995);
const METADATA_INDEX: Oid = Oid::from_u32(2996);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// As for reading: by the active snapshot.
    Snapshot,
    /// As for writing.
    Latest,
    /// Also if another transaction is still creating it.
    Uncommitted,
}

/// Whether this server has an object. Takes the lock that reading or writing it would take, until the transaction ends.
pub fn exists(object: Oid, visibility: Visibility) -> bool {
    drop(OpenRel::table(PAGES, LockMode::RowExclusive));
    let catalog = OpenRel::table(METADATA, LockMode::AccessShare);
    let mut dirty = pg_sys::SnapshotData { snapshot_type: pg_sys::SnapshotType::SNAPSHOT_DIRTY, ..Default::default() };
    let mut key = pg_sys::ScanKeyData::default();
    // SAFETY: the catalog, the key on its OID column and the snapshot outlive the scan.
    unsafe {
        let snapshot = match visibility {
            Visibility::Snapshot if pg_sys::ActiveSnapshotSet() => pg_sys::GetActiveSnapshot(),
            Visibility::Snapshot | Visibility::Latest => std::ptr::null_mut(),
            Visibility::Uncommitted => &raw mut dirty,
        };
        pg_sys::ScanKeyInit(&mut key, 1, pg_sys::BTEqualStrategyNumber as u16, pg_sys::F_OIDEQ.into(), object.into());
        let scan = pg_sys::systable_beginscan(catalog.rel().raw(), METADATA_INDEX, true, snapshot, 1, &mut key);
        let is_found = !pg_sys::systable_getnext(scan).is_null();
        pg_sys::systable_endscan(scan);
        is_found
    }
}

//! Range scans over a storage relation's index. They return TIDs; the caller judges visibility.

use crate::access::tid::Tid;
use crate::{Rel, compat, pg_sys};

/// First `chunk_id` under which there may be negative `chunk_seq`.
pub const SIGNED: u32 = 1 << 30;

/// Key of a storage tuple, in the order of the storage relation's index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// `chunk_id`.
    pub id: u32,
    /// `chunk_seq`.
    pub seq: i32,
}

/// An inclusive range of keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange {
    pub from: Key,
    pub to: Key,
}

/// A running scan, ended on drop.
pub struct KeyScan {
    scan: pg_sys::IndexScanDesc,
    _keys: Box<[pg_sys::ScanKeyData]>,
}

fn scan_key(attribute: i16, strategy: u32, procedure: u32, argument: pg_sys::Datum) -> pg_sys::ScanKeyData {
    let mut key = pg_sys::ScanKeyData::default();
    // SAFETY: plain initialization with a built-in comparison procedure.
    unsafe { pg_sys::ScanKeyInit(&mut key, attribute, strategy as u16, pg_sys::Oid::from(procedure), argument) };
    key
}

fn keys_for(range: &KeyRange) -> Vec<pg_sys::ScanKeyData> {
    use pg_sys::{F_INT4GE, F_INT4LE, F_OIDEQ, F_OIDGE, F_OIDLE};
    let id = |v: u32| pg_sys::Datum::from(v);
    let seq = |v: i32| pg_sys::Datum::from(v);
    let (ge, le) = (pg_sys::BTGreaterEqualStrategyNumber, pg_sys::BTLessEqualStrategyNumber);
    if range.from.id == range.to.id {
        return vec![
            scan_key(1, pg_sys::BTEqualStrategyNumber, F_OIDEQ, id(range.from.id)),
            scan_key(2, ge, F_INT4GE, seq(range.from.seq)),
            scan_key(2, le, F_INT4LE, seq(range.to.seq)),
        ];
    }
    let mut keys = vec![scan_key(1, ge, F_OIDGE, id(range.from.id)), scan_key(1, le, F_OIDLE, id(range.to.id))];
    // Ranges over several ids cover rows, tombstones or stripes, whose sequence numbers are non-negative. Blob pieces
    // have negative ones, but never the ids of rows and tombstones.
    if range.to.id >= SIGNED {
        keys.push(scan_key(2, ge, F_INT4GE, seq(0)));
    }
    keys
}

impl KeyScan {
    /// Starts a scan in key order.
    pub fn begin(storage: Rel, index: Rel, range: &KeyRange) -> Self {
        let mut keys = keys_for(range).into_boxed_slice();
        // SAFETY: both relations are open, and the keys outlive the scan. SnapshotAny keeps the leaf pinned, so a TID
        // cannot be recycled before it is fetched.
        unsafe {
            let scan = compat::index_beginscan(
                storage.raw(),
                index.raw(),
                &raw mut pg_sys::SnapshotAnyData,
                keys.len() as i32,
            );
            pg_sys::index_rescan(scan, keys.as_mut_ptr(), keys.len() as i32, std::ptr::null_mut(), 0);
            Self { scan, _keys: keys }
        }
    }

    /// TID of the next entry.
    #[inline]
    pub fn next_tid(&mut self) -> Option<Tid> {
        // SAFETY: the scan is open; the returned pointer is into the scan descriptor.
        unsafe {
            let tid = pg_sys::index_getnext_tid(self.scan, pg_sys::ScanDirection::ForwardScanDirection);
            if tid.is_null() { None } else { Some((*tid).into()) }
        }
    }

    /// Marks the last entry as dead, so that scans skip it. Its tuple must be dead to all, or removed. Does nothing on a standby.
    pub fn kill_last_entry(&mut self) {
        // SAFETY: the scan stays open until drop, and the next `index_getnext_tid` reads the flag.
        unsafe { (*self.scan).kill_prior_tuple = !(*self.scan).xactStartedInRecovery }
    }
}

impl Drop for KeyScan {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: `begin` opened the scan, and only this guard ends it.
            unsafe { pg_sys::index_endscan(self.scan) }
        }
    }
}

/// True if the key of a fetched tuple lies in the range.
#[inline]
pub fn contains(range: &KeyRange, key: Key) -> bool {
    range.from <= key && key <= range.to
}

//! The WAL on which a transaction's sequence values depend.
//!
//! `nextval()` logs 32 values ahead, so a value may depend on another transaction's record. It keeps ROW EXCLUSIVE on the sequence until the transaction ends,
//! which identifies the sequences in use however they were called.

use crate::access::sequence::Parameters;
use crate::compat::locks;
use crate::pg_sys::{self, Oid};
use crate::server::replication::Lsn;
use crate::{LockMode, OpenRel};
use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::ptr::null_mut;

const PG_SEQUENCE: Oid = Oid::from_u32(2224);

thread_local! {
    static INVALIDATIONS: Cell<u64> = const { Cell::new(1) };
    /// All sequences of the database and whether they cycle, as of that many invalidations.
    static SEQUENCES: RefCell<(u64, Vec<(Oid, bool)>)> = const { RefCell::new((0, Vec::new())) };
}

/// Once, in `_PG_init`.
pub fn register() {
    extern "C-unwind" fn invalidate(_: pg_sys::Datum, _: c_int, _: u32) {
        INVALIDATIONS.set(INVALIDATIONS.get() + 1);
    }
    let cache = pg_sys::SysCacheIdentifier::SEQRELID as c_int;
    // SAFETY: the callback raises nothing, and the library is never unloaded.
    unsafe { pg_sys::CacheRegisterSyscacheCallback(cache, Some(invalidate), pg_sys::Datum::null()) };
}

// PRIVATE: [wal] Finds the sequences in use by their locks, and the WAL that their values need by their pages' LSNs.
// Check: `lock_and_open_sequence`, `nextval_internal`.
/// The end of the last record of the sequences that this transaction has used; `None` if it has used none.
pub fn required_lsn() -> Option<Lsn> {
    in_use(false).into_iter().map(page_lsn).max()
}

/// The sequences with CYCLE that this transaction has used.
pub fn cycling_in_use() -> Vec<Oid> {
    in_use(true)
}

fn in_use(only_cycling: bool) -> Vec<Oid> {
    SEQUENCES.with_borrow_mut(|cached| {
        let invalidations = INVALIDATIONS.get();
        if cached.0 != invalidations {
            *cached = (invalidations, list());
        }
        let wanted = cached.1.iter().filter(|(_, cycles)| *cycles || !only_cycling);
        wanted.map(|(sequence, _)| *sequence).filter(|sequence| locks::holds_row_exclusive(*sequence)).collect()
    })
}

fn list() -> Vec<(Oid, bool)> {
    let catalog = OpenRel::table(PG_SEQUENCE, LockMode::AccessShare);
    // SAFETY: the catalog stays open during the scan, and its rows have this layout.
    unsafe {
        let scan =
            pg_sys::systable_beginscan(catalog.rel().raw(), pg_sys::InvalidOid, false, null_mut(), 0, null_mut());
        let tuples = std::iter::from_fn(|| Some(pg_sys::systable_getnext(scan)).filter(|tuple| !tuple.is_null()));
        let rows = tuples.map(|tuple| pg_sys::GETSTRUCT(tuple).cast::<Parameters>());
        let sequences = rows.map(|row| ((*row).sequence, (*row).cycles)).collect();
        pg_sys::systable_endscan(scan);
        sequences
    }
}

fn page_lsn(sequence: Oid) -> Lsn {
    let sequence = OpenRel::table(sequence, LockMode::NoLock);
    // SAFETY: the transaction has locked the sequence, which has exactly one page. It is read under its content lock.
    unsafe {
        let buffer = pg_sys::ReadBuffer(sequence.rel().raw(), 0);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as c_int);
        let lsn = pg_sys::BufferGetLSNAtomic(buffer);
        pg_sys::UnlockReleaseBuffer(buffer);
        lsn
    }
}

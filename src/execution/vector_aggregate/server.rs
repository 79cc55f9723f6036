//! Callbacks from the aggregation kernels into PostgreSQL.

use crate::pg::executor::values::pointed_bytes;
use crate::pg::pg_sys::{self, Datum, FmgrInfo, Oid};
use crate::pg::{OidExt, check_for_interrupts};
use orochi_kernels::aggregate;
use std::cmp::Ordering;

/// PostgreSQL's functions.
#[derive(Default)]
pub struct Server {
    /// For each aggregate the function that compares its arguments, and the collation, if it needs one.
    pub comparisons: Vec<Option<(Box<FmgrInfo>, Oid)>>,
}

impl Server {
    /// The comparison of a type's default order.
    ///
    /// # Safety
    /// The current memory context must live as long as this.
    pub unsafe fn comparison(type_oid: Oid, collation: Oid) -> Option<(Box<FmgrInfo>, Oid)> {
        // SAFETY: catalog look-ups, inside a transaction.
        unsafe {
            let entry = pg_sys::lookup_type_cache(type_oid, pg_sys::TYPECACHE_CMP_PROC as i32);
            if (*entry).cmp_proc.is_invalid() {
                return None;
            }
            let mut info = Box::new(FmgrInfo::default());
            pg_sys::fmgr_info((*entry).cmp_proc, &mut *info);
            Some((info, collation))
        }
    }
}

impl aggregate::Server for Server {
    fn add(&mut self, a: &[u8], b: &[u8]) -> Vec<u8> {
        // SAFETY: the function is one of two numerics.
        unsafe { computed(pg_sys::F_NUMERIC_ADD, a, b) }
    }

    fn multiply(&mut self, a: &[u8], b: &[u8]) -> Vec<u8> {
        // SAFETY: as above.
        unsafe { computed(pg_sys::F_NUMERIC_MUL, a, b) }
    }

    fn check_for_interrupts(&mut self) {
        check_for_interrupts();
    }

    fn order(&mut self, aggregate: usize, a: &[u8], b: &[u8]) -> Ordering {
        let Some(Some((function, collation))) = self.comparisons.get_mut(aggregate) else { return a.cmp(b) };
        // Of long texts a few thousand take their time.
        check_for_interrupts();
        // SAFETY: both are values of the aggregate's argument.
        let order = unsafe { pg_sys::FunctionCall2Coll(&mut **function, *collation, pointer(a), pointer(b)) };
        (order.value() as i32).cmp(&0)
    }
}

/// What a function makes of two numerics with their headers.
///
/// # Safety
/// It must give a numeric.
unsafe fn computed(function: u32, a: &[u8], b: &[u8]) -> Vec<u8> {
    // SAFETY: the caller's promise; the result is copied.
    unsafe {
        let result = pg_sys::OidFunctionCall2Coll(Oid::from(function), pg_sys::InvalidOid, pointer(a), pointer(b));
        pointed_bytes(result, -1).to_vec()
    }
}

/// Bytes as PostgreSQL's functions take them: where they do not lie as these expect, a copy in the current memory context.
///
/// # Safety
/// Must run in a backend.
unsafe fn pointer(bytes: &[u8]) -> Datum {
    if bytes.as_ptr().align_offset(8) == 0 {
        return Datum::from(bytes.as_ptr());
    }
    // SAFETY: the caller's promise.
    unsafe { copied(bytes) }
}

/// A copy in the current memory context, which lies as PostgreSQL's functions expect.
///
/// # Safety
/// Must run in a backend.
pub unsafe fn copied(bytes: &[u8]) -> Datum {
    // SAFETY: the copy has room for the bytes.
    unsafe {
        let copy = pg_sys::palloc(bytes.len().max(1)).cast::<u8>();
        std::ptr::copy_nonoverlapping(bytes.as_ptr(), copy, bytes.len());
        Datum::from(copy)
    }
}

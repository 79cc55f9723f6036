//! Logical decoding and its slots.

use crate::Rel;
use crate::access::tuple::IMAGE_SKIP;
use crate::pg_sys::{self, Oid, ReorderBuffer, ReorderBufferChange};

#[cfg(feature = "pg18")]
use pg_sys::{ReorderBufferAllocChange as allocate_change, ReorderBufferAllocTupleBuf as allocate_tuple};
#[cfg(not(feature = "pg18"))]
use pg_sys::{ReorderBufferGetChange as allocate_change, ReorderBufferGetTupleBuf as allocate_tuple};

/// The argument type of `pg_get_publication_tables`, and the number of its column `relid`.
pub const PUBLICATION_TABLES: (Oid, i16) =
    if cfg!(feature = "pg15") { (pg_sys::TEXTOID, 1) } else { (pg_sys::TEXTARRAYOID, 2) };

/// The tablespace of a relation's file, also if it is the database's default.
pub fn tablespace(table: Rel) -> Oid {
    // SAFETY: the relation is open.
    let table = unsafe { &*table.raw() };
    #[cfg(feature = "pg15")]
    return table.rd_node.spcNode;
    #[cfg(not(feature = "pg15"))]
    return table.rd_locator.spcOid;
}

// PRIVATE: [wal] Fills a reorder buffer's change and its tuples.
// Check: `DecodeUpdate`, `DecodeXLogTuple`.
/// A row change that lacks its action and origin.
///
/// # Safety
/// `buffer` must be valid, and each image empty or a heap tuple from `t_infomask2` on.
pub unsafe fn row_change(
    buffer: *mut ReorderBuffer,
    database: Oid,
    [tablespace, file]: [Oid; 2],
    images: [&[u8]; 2],
) -> *mut ReorderBufferChange {
    // SAFETY: the change is zeroed. A tuple has room for the requested length plus a whole header, which exceeds `IMAGE_SKIP`.
    unsafe {
        let change = allocate_change(buffer);
        let row = &mut (*change).data.tp;
        #[cfg(feature = "pg15")]
        {
            row.relnode = super::Locator { spcNode: tablespace, dbNode: database, relNode: file };
        }
        #[cfg(not(feature = "pg15"))]
        {
            row.rlocator = super::Locator { spcOid: tablespace, dbOid: database, relNumber: file };
        }
        row.clear_toast_afterwards = true;
        [row.oldtuple, row.newtuple] = images.map(|image| {
            if image.is_empty() {
                return std::ptr::null_mut();
            }
            let allocated = allocate_tuple(buffer, image.len());
            #[cfg(any(feature = "pg15", feature = "pg16"))]
            let tuple = &raw mut (*allocated).tuple;
            #[cfg(not(any(feature = "pg15", feature = "pg16")))]
            let tuple = allocated;
            let (t_data, t_len) = ((*tuple).t_data, (IMAGE_SKIP + image.len()) as u32);
            tuple.write(pg_sys::HeapTupleData { t_data, t_len, ..Default::default() });
            t_data.cast::<u8>().write_bytes(0, IMAGE_SKIP);
            t_data.cast::<u8>().add(IMAGE_SKIP).copy_from_nonoverlapping(image.as_ptr(), image.len());
            allocated
        });
        change
    }
}

/// Writes the replication slots that are marked as dirty.
pub(crate) fn checkpoint_slots() {
    // SAFETY: it locks each slot against concurrent writes and drops.
    unsafe {
        pg_sys::CheckPointReplicationSlots(
            #[cfg(not(any(feature = "pg15", feature = "pg16")))]
            false,
        )
    }
}

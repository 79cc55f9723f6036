//! Fast-path insertion into a known B-tree leaf with free space, which avoids a second descent from the root.
//!
//! The page change and its WAL record are the same as nbtree's. Page splits and duplicate keys are left to nbtree.

use super::{DELETED_OR_HALF_DEAD, Entry, LEAF, Leaves, Locked, widened};
use crate::Rel;
use crate::access::keyscan::{Key, KeyRange};
use crate::access::tid::Tid;
use crate::error::OrochiError;
use crate::ffi::headers;
use crate::ffi::infallible;
use crate::pg_sys;
use crate::transaction::state;

/// Adds an entry to a storage index that is open for writing; false if the caller must use `index_insert`.
pub fn insert(index: Rel, key: Key, tid: Tid) -> Result<bool, OrochiError> {
    // Only nbtree checks for serialization conflicts.
    if state::is_serializable() {
        return Ok(false);
    }
    let leaves = Leaves::new(index, KeyRange { from: key, to: key });
    let Some((_, leaf)) = leaves.first(pg_sys::BUFFER_LOCK_EXCLUSIVE)? else { return Ok(false) };
    let entry = Entry { tid, info: size_of::<Entry>() as u16, id: key.id, seq: key.seq };
    // SAFETY: the leaf is locked exclusively, and the entry belongs at that number.
    Ok(free_place(&leaf, key).is_some_and(|number| unsafe { add(index, &leaf, number, entry) }))
}

/// The offset number for a new key on its leaf, unless that has been split or is full.
fn free_place(leaf: &Locked, key: Key) -> Option<u16> {
    let opaque = leaf.opaque().filter(|opaque| {
        opaque.btpo_flags & (LEAF | DELETED_OR_HALF_DEAD | headers::BTP_INCOMPLETE_SPLIT as u16) == LEAF
    })?;
    let [lower, upper]: [u16; 2] = leaf.at(std::mem::offset_of!(pg_sys::PageHeaderData, pd_lower))?;
    let available = usize::from(upper.checked_sub(lower)?);
    let belongs = opaque.btpo_next == 0 || widened(key) < leaf.separator(1)?;
    let (first, end) = (if opaque.btpo_next == 0 { 1 } else { 2 }, leaf.0.items() + 1);
    let number = leaf.seek(first, end, key)?;
    let is_new = number == end || leaf.key(number)? > key;
    (belongs && is_new && available >= size_of::<Entry>() + size_of::<pg_sys::ItemIdData>()).then_some(number)
}

// PRIVATE: [speed] Writes the leaves of a storage index, and nbtree's WAL record.
// Without it: Writes alone: 1.26x for INSERTs into the row store.
// Check: `_bt_insertonpg`, `btree_xlog_insert`.
/// # Safety
/// The leaf must be one of the index and locked exclusively, and the entry belong at the number.
unsafe fn add(index: Rel, leaf: &Locked, mut number: u16, mut entry: Entry) -> bool {
    let (buffer, len, needs_wal) = (leaf.0.buffer(), size_of::<Entry>(), index.needs_wal());
    // SAFETY: the leaf is locked exclusively, and `number` and `entry` outlive `XLogInsert`. The critical section makes any error a PANIC.
    unsafe {
        pg_sys::CritSectionCount += 1;
        let page = pg_sys::BufferGetPage(buffer);
        let is_added = infallible::PageAddItemExtended(page, (&raw mut entry).cast(), len, number, 0) == number;
        if is_added {
            infallible::MarkBufferDirty(buffer);
        }
        if is_added && needs_wal {
            infallible::XLogBeginInsert();
            infallible::XLogRegisterData((&raw mut number).cast(), size_of_val(&number) as _);
            infallible::XLogRegisterBuffer(0, buffer, pg_sys::REGBUF_STANDARD as u8);
            infallible::XLogRegisterBufData(0, (&raw mut entry).cast(), len as _);
            leaf.0.set_lsn(infallible::XLogInsert(
                pg_sys::RmgrIds::RM_BTREE_ID as u8,
                headers::XLOG_BTREE_INSERT_LEAF as u8,
            ));
        }
        pg_sys::CritSectionCount -= 1;
        is_added
    }
}

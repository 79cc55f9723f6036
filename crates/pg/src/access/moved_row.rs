//! Marks a deleted heap row as moved, as an UPDATE across partitions does. A session that waits for it then fails with 40001.

use super::heap;
use super::tid::Tid;
use crate::{Rel, pg_sys};

// PRIVATE: [wal] Sets `t_ctid` of a tuple that this transaction has deleted, because DELETE cannot pass `changingPart`.
// Check: `heap_delete`, `HeapTupleHeaderSetMovedPartitions`.
/// Does nothing unless this transaction has deleted the row. Other sessions read the mark only after it has committed.
pub fn mark(table: Rel, row: Tid) {
    assert!(table.is_heap());
    // SAFETY: the page is locked exclusively, and the line pointer is checked before its tuple is read. Only the working copy is
    // changed, which `GenericXLogFinish` writes back.
    unsafe {
        let buffer = pg_sys::ReadBuffer(table.raw(), row.block());
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as _);
        let record = pg_sys::GenericXLogStart(table.raw());
        let page = pg_sys::GenericXLogRegisterBuffer(record, buffer, 0);
        let is_on_page = (1..=pg_sys::PageGetMaxOffsetNumber(page)).contains(&row.offset());
        let item = is_on_page.then(|| pg_sys::PageGetItemId(page, row.offset()));
        let item = item.filter(|item| (**item).lp_flags() == pg_sys::LP_NORMAL);
        let header = item.map(|item| &mut *pg_sys::PageGetItem(page, item).cast::<pg_sys::HeapTupleHeaderData>());
        match header
            .filter(|header| Tid::from(header.t_ctid) == row && heap::is_current(heap::update_xid(header).raw()))
        {
            Some(header) => {
                header.t_ctid = Tid::MOVED_PARTITIONS.raw();
                pg_sys::GenericXLogFinish(record);
            }
            None => pg_sys::GenericXLogAbort(record),
        }
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}

//! Read-ahead of relation blocks, in reads as large as the server allows.

use crate::{Rel, compat, pg_sys};

/// Whether read-ahead helps: the server combines reads, and the tablespace's `effective_io_concurrency` is not 0.
pub fn is_wanted(relation: Rel) -> bool {
    // SAFETY: an open relation has its pg_class row in `rd_rel`.
    compat::HAS_READ_STREAMS
        && unsafe { pg_sys::get_tablespace_io_concurrency((*(*relation.raw()).rd_rel).reltablespace) > 0 }
}

/// Reads blocks, given in ascending order, into the buffer pool. Those beyond the relation's end are skipped.
pub fn read_ahead(relation: Rel, blocks: &[pg_sys::BlockNumber]) {
    let end = relation.physical_blocks();
    compat::read_blocks(relation, blocks.get(..blocks.partition_point(|block| *block < end)).unwrap_or_default());
}

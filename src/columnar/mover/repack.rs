//! Rebuilds the B-trees of a chunk that should be packed, but are mostly dense.

use crate::columnar::store::Store;
use crate::columnar::{am, btree, stripe};
use crate::pg::commands::reindex;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel, catalog};

/// B-tree pages that are not worth a rebuild.
const SLACK_PAGES: u32 = 4;

/// Skips a table that is in use, and otherwise blocks it until the transaction ends.
pub fn rebuild_indexes(table: Oid) {
    let indexes = candidates(OpenRel::table(table, LockMode::ShareUpdateExclusive).rel());
    // Cached plans must wait for the table's lock, after which they are replanned, rather than for that of an index.
    if indexes.is_empty() || OpenRel::try_table(table, LockMode::AccessExclusive).is_none() {
        return;
    }
    for index in indexes {
        reindex::rebuild_unless_used(table, index);
    }
}

fn candidates(table: Rel) -> Vec<Oid> {
    // A rebuild would wait for the object store under its locks.
    let is_local =
        |store: &Store| stripe::list(store, Snap::latest()).or_raise().iter().all(|it| it.meta.cold.is_none());
    let Some(store) = am::is_columnar(table).then(|| Store::open(table)).flatten().filter(is_local) else {
        return Vec::new();
    };
    let is_mostly_dense = |oid: &Oid| {
        let index = OpenRel::index(*oid, LockMode::AccessShare);
        let packed_pages = || btree::packed(index.rel()).map_or(0, |packed| packed.blocks());
        catalog::lookup::is_valid_index(*oid)
            && btree::to_pack(&store, index.rel()).is_some()
            && index.rel().physical_blocks() > 2 * packed_pages() + SLACK_PAGES
    };
    table.index_oids().into_iter().filter(is_mostly_dense).collect()
}

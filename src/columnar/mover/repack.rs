//! Rebuilds the B-trees of a chunk that should be packed, but are mostly dense.

use crate::columnar::store::Store;
use crate::columnar::stripe::{self, CachePolicy};
use crate::columnar::{am, btree};
use crate::pg::commands::reindex;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, core_settings};
use crate::pg::storage::locks;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel, catalog, check_for_interrupts};
use std::time::Duration;

/// B-tree pages that are not worth a rebuild.
const SLACK_PAGES: u32 = 4;

/// Blocks the table until the transaction ends. Fails with a lock timeout unless its users finish within a second,
/// because new queries wait behind the request.
pub fn rebuild_indexes(table: Oid) {
    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
    let indexes = candidates(open.rel());
    if indexes.is_empty() {
        return;
    }
    download_keys(open.rel(), &indexes).or_raise();
    drop(open);

    let timeout = core_settings::lock_timeout();
    if timeout.is_zero() || timeout > Duration::from_secs(1) {
        server::set_for_transaction(c"lock_timeout", c"1s");
    }
    // Cached plans must wait for the table's lock, after which they are replanned, rather than for that of an index.
    locks::lock_relation(table, LockMode::AccessExclusive);
    // A transaction that is ending may have released the table's lock, but not yet those of the indexes.
    for index in &indexes {
        locks::lock_relation(*index, LockMode::AccessExclusive);
    }
    for index in indexes {
        // Only the session that started this worker can still be using it, because they share a lock group.
        reindex::rebuild_unless_used(table, index);
    }
}

/// The indexes to rebuild. Those of a frozen table stay as they are, because its rows are read only on request.
pub fn candidates(table: Rel) -> Vec<Oid> {
    let Some(store) = am::is_columnar(table).then(|| Store::open(table)).flatten() else { return Vec::new() };
    let stripes = stripe::list(&store, Snap::latest()).or_raise();
    if stripes.iter().any(|described| described.meta.cold.is_some_and(|cold| cold.frozen)) {
        return Vec::new();
    }
    let is_mostly_dense = |oid: &Oid| {
        let index = OpenRel::index(*oid, LockMode::AccessShare);
        let packed_pages = || btree::packed(index.rel()).map_or(0, |packed| packed.blocks());
        catalog::lookup::is_valid_index(*oid)
            && btree::to_pack(&store, index.rel()).is_some()
            && index.rel().physical_blocks() > 2 * packed_pages() + SLACK_PAGES
    };
    table.index_oids().into_iter().filter(is_mostly_dense).collect()
}

/// Reads the key columns of cold stripes into the object cache, so that the build need not wait for them under its locks.
fn download_keys(table: Rel, indexes: &[Oid]) -> Result<(), OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(()) };
    let mut columns = Vec::new();
    for oid in indexes {
        let index = OpenRel::index(*oid, LockMode::AccessShare);
        let Some(index) = btree::to_pack(&store, index.rel()) else { continue };
        // An expression has the number 0.
        columns.extend(index.key_attributes().iter().filter_map(|number| usize::try_from(number - 1).ok()));
    }
    columns.sort_unstable();
    columns.dedup();

    for described in stripe::list(&store, Snap::latest())?.into_iter().filter(|described| described.meta.cold.is_some())
    {
        let stripe = stripe::open_described(&store, described)?;
        for column in columns.iter().filter(|column| **column < usize::from(described.meta.column_count)) {
            for vector in 0..stripe.footer().vector_count() {
                check_for_interrupts();
                stripe.vector(&store, *column, vector, CachePolicy::Bypass, None)?;
            }
        }
    }
    Ok(())
}

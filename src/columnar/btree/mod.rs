//! Decides which B-trees are packed, and connects their packed entries to scans and unique checks
//! (docs/internals/packed-indexes.md).

pub mod completion;
pub mod known_readers;
pub mod reader;
pub mod unique;

use super::packed::Packed;
use super::store::{Store, metapage};
use super::write::options::{IndexFormat, Options};
use super::{am, stripe};
use crate::pg::catalog::label;
use crate::pg::error::OrRaise;
use crate::pg::index::btree::Btree;
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::Scoped;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel, partition, pg_sys};
use std::cell::Cell;
use std::sync::OnceLock;

/// With fewer rows, packing saves no pages.
const MIN_STRIPE_ROWS: u64 = 1000;

/// Tells whether all servers that may read this one's files know packed indexes. Set when the library is loaded.
pub static CAN_PACK: OnceLock<fn() -> bool> = OnceLock::new();

thread_local! {
    /// See [`build_for`].
    static FUTURE_PARENT: Cell<Option<Oid>> = const { Cell::new(None) };
}

/// Builds the indexes of tables that will be attached to `parent` in the format of its partitions.
pub fn build_for(parent: Oid, build: impl FnOnce()) {
    let _scope = Scoped::set(&FUTURE_PARENT, Some(parent));
    build();
}

pub fn can_pack() -> bool {
    CAN_PACK.get().is_some_and(|can_pack| can_pack())
}

/// False if no index of a columnar table is packed.
#[inline]
pub fn may_be_packed(table: Rel) -> bool {
    table.has_indexes() && metapage::stable_fields(table).has_packed_indexes
}

fn as_btree(index: Rel) -> Option<Btree> {
    // SAFETY: the access method takes entries only from this index's tuples and runs, and from its columns of the table's rows.
    unsafe { Btree::new(index) }
}

/// The packed entries of an index whose build has written them.
pub fn packed(index: Rel) -> Option<Packed> {
    as_btree(index).and_then(Packed::open)
}

/// The index, if a build should pack it.
pub fn to_pack<'r>(store: &Store, index: Rel<'r>) -> Option<Btree<'r>> {
    let index = as_btree(index)?;
    let rows =
        || stripe::list(store, Snap::latest()).or_raise().iter().map(|it| u64::from(it.meta.row_count)).sum::<u64>();
    (format_of(store.table()) == IndexFormat::Packed && can_pack() && rows() >= MIN_STRIPE_ROWS && can_enforce(index))
        .then_some(index)
}

/// Whether the index's constraint, if it has one, works without a complete B-tree.
fn can_enforce(index: Btree) -> bool {
    // Unique checks read their key from the row, and evaluate no expressions.
    !index.rel().is_constraint_index() || (index.is_unique() && !index.key_attributes().contains(&0))
}

/// The table's option, or else that of its hypertable.
fn format_of(table: Rel) -> IndexFormat {
    Options::of(table).index_format.unwrap_or_else(|| {
        let parent = FUTURE_PARENT.get().or_else(|| partition::topmost(table.oid()));
        match parent.filter(|parent| label::get(*parent, 0, label::HYPERTABLE).is_some()) {
            Some(hypertable) => Options::of_oid(hypertable).index_format.unwrap_or(IndexFormat::Packed),
            None => IndexFormat::Dense,
        }
    })
}

/// An estimate of how much larger the indexes of any table would be if all were dense.
pub fn saved_bytes(table: Rel) -> u64 {
    if !am::is_columnar(table) || !may_be_packed(table) {
        return 0;
    }
    let saved = |oid| {
        let index = OpenRel::index(oid, LockMode::AccessShare);
        let packed = index.rel().is_ready_index().then(|| packed(index.rel())).flatten();
        let saved =
            packed.map(|it| it.dense_bytes().saturating_sub(u64::from(it.blocks()) * u64::from(pg_sys::BLCKSZ)));
        index.unlock(LockMode::AccessShare);
        saved
    };
    table.index_oids().into_iter().filter_map(saved).sum()
}

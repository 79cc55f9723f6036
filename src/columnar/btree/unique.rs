//! Unique checks on packed indexes. Before a row is indexed, the packed entries that may conflict with it are copied
//! into the B-tree. PostgreSQL then waits, defers and reports as on a dense index.

use super::{as_btree, completion, may_be_packed};
use crate::columnar::bulk;
use crate::columnar::packed::Packed;
use crate::columnar::packed::cursor::Cursor;
use crate::columnar::read::lookup;
use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::TableSlot;
use crate::pg::index::btree::Values;
use crate::pg::transaction::snapshot::DirtySnapshot;
use crate::pg::{LockMode, OpenRel, Rel};

/// Prepares all unique indexes for new rows or row versions, or for a search for their keys.
#[inline]
pub fn prepare(table: Rel, rows: &[TableSlot]) {
    if !may_be_packed(table) {
        return;
    }
    for oid in table.index_oids() {
        let index = OpenRel::index(oid, LockMode::RowExclusive);
        let unique = as_btree(index.rel()).filter(|index| index.is_unique() && index.rel().is_ready_index());
        if let Some(packed) = unique.and_then(Packed::open).filter(|packed| !packed.is_complete()) {
            rows.iter().for_each(|row| copy_conflicts(table, packed, *row));
        }
        index.unlock(LockMode::RowExclusive);
    }
}

/// Prepares one unique index. It ignores the index predicate, because a needless copy is harmless.
pub fn copy_conflicts(table: Rel, packed: Packed, new: TableSlot) {
    let attributes = packed.index.key_attributes();
    let key = Values::of(&|column: usize| new.slot().value(attributes[column] as usize - 1), attributes.len());
    copy_conflicts_of_key(table, packed, &key);
}

/// Prepares an index for the pre-check of ON CONFLICT, which searches it before any row is stored. Without a key, the
/// search is another one, and gets all entries.
pub fn prepare_search(table: Rel, index: Rel, key: Option<Values>) {
    let Some(packed) = super::packed(index).filter(|packed| !packed.is_complete()) else { return };
    match key {
        Some(key) => copy_conflicts_of_key(table, packed, &key),
        None => completion::require(table, index),
    }
}

fn copy_conflicts_of_key(table: Rel, packed: Packed, key: &Values) {
    let index = packed.index;
    if index.nulls_are_distinct() && key.nulls[..index.key_count()].contains(&true) {
        return;
    }
    let mut cursor = Cursor::new(packed);
    cursor.seek_key(&key.entry(), RowNumber(0));
    completion::copy_key(table, index, &mut cursor, &key.entry(), |row| may_conflict(table, row));
}

/// False if the row's deletion has committed or is this transaction's, which a rollback cannot undo without the new row.
fn may_conflict(table: Rel, row: RowNumber) -> bool {
    !bulk::has_ended(table, row)
        && Store::open(table).is_some_and(|store| lookup::sees(&store, row, DirtySnapshot::new().snap()))
}

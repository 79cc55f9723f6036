//! The dependencies of sequences on the columns that own them.

use crate::node::NodeList;
use crate::pg_sys::{self, AttrNumber, DependencyType, Oid};

fn owner(sequence: Oid, kind: DependencyType::Type) -> Option<(Oid, AttrNumber)> {
    let (mut table, mut column) = (Oid::INVALID, 0);
    // SAFETY: the output pointers refer to locals.
    unsafe { pg_sys::sequenceIsOwned(sequence, kind as _, &mut table, &mut column) }.then_some((table, column as i16))
}

/// The identity column that a sequence belongs to.
pub fn identity_column(sequence: Oid) -> Option<(Oid, AttrNumber)> {
    owner(sequence, DependencyType::DEPENDENCY_INTERNAL)
}

/// The column in its OWNED BY clause, or its identity column.
pub fn owning_column(sequence: Oid) -> Option<(Oid, AttrNumber)> {
    owner(sequence, DependencyType::DEPENDENCY_AUTO).or_else(|| identity_column(sequence))
}

/// The sequences that a table owns.
pub fn owned_by(table: Oid) -> Vec<Oid> {
    // SAFETY: the scan returns a new list of OIDs, or null.
    unsafe { NodeList::new(pg_sys::getOwnedSequences(table)) }.oids()
}

//! The definition of a foreign key.

use crate::pg_sys::Oid;
use std::ffi::{CString, c_char};

/// A foreign key of a partitioned table. `compat` hands it to PostgreSQL.
pub struct ForeignKey {
    /// OID of the constraint.
    pub oid: Oid,
    pub name: CString,
    pub deferrable: bool,
    pub deferred: bool,
    pub enforced: bool,
    pub validated: bool,
    pub period: bool,
    /// The referenced table and its unique index.
    pub target: Oid,
    pub index: Oid,
    /// The ON UPDATE and ON DELETE actions and the match type, as in pg_constraint.
    pub letters: [c_char; 3],
    /// The numbers of the referencing and the referenced columns.
    pub columns: Vec<i16>,
    pub target_columns: Vec<i16>,
    /// `conpfeqop`, `conppeqop` and `conffeqop`.
    pub operators: [Vec<Oid>; 3],
    /// Columns that ON DELETE SET sets, if not all.
    pub set_columns: Vec<i16>,
    /// Triggers that check inserted and updated rows.
    pub triggers: [Option<Oid>; 2],
}

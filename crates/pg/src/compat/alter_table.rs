//! What differs in ALTER TABLE.

/// The members of `AlterTableType` of all majors. Those that this one lacks have values that no statement has.
#[allow(non_upper_case_globals, reason = "PostgreSQL's names")]
pub mod subtypes {
    pub use crate::pg_sys::AlterTableType::*;

    #[cfg(any(feature = "pg15", feature = "pg16"))]
    pub const AT_SetExpression: Type = Type::MAX;
}

/// Whether a partitioned table can have an access method.
pub const PARENTS_HAVE_ACCESS_METHOD: bool = cfg!(not(any(feature = "pg15", feature = "pg16")));

//! The kinds of relations and types, and the volatility of functions.

use crate::Rel;
use crate::pg_sys::{self, Oid};
use std::ffi::c_char;

/// `pg_class.relkind`. Not an enum, so that a test in a planner hook is a single comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelKind(u8);

impl RelKind {
    pub const TABLE: Self = Self(pg_sys::RELKIND_RELATION);
    pub const PARTITIONED_TABLE: Self = Self(pg_sys::RELKIND_PARTITIONED_TABLE);
    pub const FOREIGN_TABLE: Self = Self(pg_sys::RELKIND_FOREIGN_TABLE);
    pub const VIEW: Self = Self(pg_sys::RELKIND_VIEW);
    pub const MATVIEW: Self = Self(pg_sys::RELKIND_MATVIEW);
    pub const INDEX: Self = Self(pg_sys::RELKIND_INDEX);
    pub const PARTITIONED_INDEX: Self = Self(pg_sys::RELKIND_PARTITIONED_INDEX);
    pub const SEQUENCE: Self = Self(pg_sys::RELKIND_SEQUENCE);
    pub const COMPOSITE_TYPE: Self = Self(pg_sys::RELKIND_COMPOSITE_TYPE);
    pub const TOAST: Self = Self(pg_sys::RELKIND_TOASTVALUE);

    /// From a `relkind` field.
    #[inline]
    pub const fn new(relkind: c_char) -> Self {
        Self(relkind as u8)
    }

    /// Equals none of the constants if the relation does not exist.
    pub fn of(relation: Oid) -> Self {
        Self(super::relation_kind(relation))
    }

    #[inline]
    pub const fn raw(self) -> c_char {
        self.0 as c_char
    }
}

impl Rel<'_> {
    #[inline]
    pub fn kind(self) -> RelKind {
        // SAFETY: a `Rel` is open, so `rd_rel` points to its pg_class row.
        RelKind::new(unsafe { (*(*self.raw()).rd_rel).relkind })
    }
}

/// `pg_type.typtype`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeKind {
    Base,
    Composite,
    Domain,
    Enum,
    Multirange,
    Pseudo,
    Range,
    /// The type does not exist.
    Missing,
}

impl TypeKind {
    pub fn of(type_oid: Oid) -> Self {
        match super::type_kind(type_oid) {
            pg_sys::TYPTYPE_BASE => Self::Base,
            pg_sys::TYPTYPE_COMPOSITE => Self::Composite,
            pg_sys::TYPTYPE_DOMAIN => Self::Domain,
            pg_sys::TYPTYPE_ENUM => Self::Enum,
            pg_sys::TYPTYPE_MULTIRANGE => Self::Multirange,
            pg_sys::TYPTYPE_PSEUDO => Self::Pseudo,
            pg_sys::TYPTYPE_RANGE => Self::Range,

            _ => Self::Missing,
        }
    }
}

/// `pg_proc.provolatile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    Immutable,
    Stable,
    Volatile,
}

impl Volatility {
    pub fn of(function: Oid) -> Self {
        match super::volatility(function) {
            pg_sys::PROVOLATILE_IMMUTABLE => Self::Immutable,
            pg_sys::PROVOLATILE_STABLE => Self::Stable,
            _ => Self::Volatile,
        }
    }
}

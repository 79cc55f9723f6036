//! The language that a function is written in.

use pgrx::pg_catalog::pg_proc::{PgProc, ProVolatile};

use crate::pg::pg_sys::Oid;

/// Fixed OIDs of catalog/pg_language_d.h, which has no bindings.
const INTERNAL_LANGUAGE: Oid = Oid::from_u32(12);
const C_LANGUAGE: Oid = Oid::from_u32(13);
const SQL_LANGUAGE: Oid = Oid::from_u32(14);

pub fn is_compiled(function: Oid) -> bool {
    PgProc::new(function).is_some_and(|found| [INTERNAL_LANGUAGE, C_LANGUAGE].contains(&found.prolang()))
}

pub fn is_volatile_sql(function: Oid) -> bool {
    PgProc::new(function)
        .is_some_and(|found| found.prolang() == SQL_LANGUAGE && found.provolatile() == ProVolatile::Volatile)
}

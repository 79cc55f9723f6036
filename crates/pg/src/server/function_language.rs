//! The language that a function is written in, and the bodies of SQL functions.

use pgrx::pg_catalog::pg_proc::{PgProc, ProVolatile};

use crate::ffi::headers;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use std::ffi::CStr;

const INTERNAL_LANGUAGE: Oid = Oid::from_u32(headers::INTERNALlanguageId);
const C_LANGUAGE: Oid = Oid::from_u32(headers::ClanguageId);
const SQL_LANGUAGE: Oid = Oid::from_u32(headers::SQLlanguageId);

pub fn is_compiled(function: Oid) -> bool {
    PgProc::new(function).is_some_and(|found| [INTERNAL_LANGUAGE, C_LANGUAGE].contains(&found.prolang()))
}

pub fn is_sql(function: Oid) -> bool {
    PgProc::new(function).is_some_and(|found| found.prolang() == SQL_LANGUAGE)
}

pub fn is_sql_or_plpgsql(function: Oid) -> bool {
    // Other languages are installed after initdb.
    !is_compiled(function)
        && PgProc::new(function).is_some_and(|found| !crate::catalog::is_user_defined(found.prolang()))
}

pub enum SqlBody {
    Source(String),
    /// A serialized query tree, from RETURN or BEGIN ATOMIC.
    Tree(String),
}

/// `None` for other languages. The text need not be UTF-8.
pub fn sql_body(function: Oid) -> Option<SqlBody> {
    PgProc::new(function).filter(|found| found.prolang() == SQL_LANGUAGE)?;
    let cache = SysCacheIdentifier::PROCOID as i32;
    // SAFETY: the tuple is pinned until it is released, and both columns have the representation of `text`.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(cache, function.into());
        if tuple.is_null() {
            return None;
        }
        let read = |column: u32| {
            let mut is_null = true;
            let value = pg_sys::SysCacheGetAttr(cache, tuple, column as i16, &mut is_null);
            (!is_null).then(|| {
                let copy = pg_sys::text_to_cstring(value.cast_mut_ptr());
                let text = CStr::from_ptr(copy).to_string_lossy().into_owned();
                pg_sys::pfree(copy.cast());
                text
            })
        };
        let tree = read(pg_sys::Anum_pg_proc_prosqlbody).map(SqlBody::Tree);
        let body = tree.or_else(|| read(pg_sys::Anum_pg_proc_prosrc).map(SqlBody::Source));
        pg_sys::ReleaseSysCache(tuple);
        body
    }
}

/// What a function can leave behind in a backend, apart from the effects of the statements and functions that it runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Residue {
    Nothing,
    /// Cached plans may contain values that were computed for the session.
    Plans,
    /// For example an interpreter's global variables, or an open connection.
    Unknown,
}

pub fn residue(function: Oid) -> Residue {
    let Some(found) = PgProc::new(function) else { return Residue::Unknown };
    let is_from = |library| found.probin().is_some_and(|path| path.rsplit('/').next() == Some(library));
    // SAFETY: a catalog lookup by a terminated name.
    let plpgsql = || unsafe { pg_sys::get_language_oid(c"plpgsql".as_ptr(), true) };
    match found.prolang() {
        _ if function.to_u32() < pg_sys::FirstNormalObjectId => Residue::Nothing,
        INTERNAL_LANGUAGE => Residue::Nothing,
        C_LANGUAGE if found.provolatile() == ProVolatile::Immutable || is_from("orochi") => Residue::Nothing,
        language if language == SQL_LANGUAGE || language == plpgsql() => Residue::Plans,
        _ => Residue::Unknown,
    }
}

//! The built-in functions that are redirected, and their replacements in `orochi_internal`.

use crate::pg::OidExt;
use crate::pg::catalog::Function;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, BYTEAOID, INT4OID, INT8OID, OIDOID, Oid, TEXTOID};
use crate::pg::server::authentication;
use std::ffi::CStr;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// The sequence functions other than `setval`.
    Sequence,
    Setval,
    Notify,
    Advisory,
    LargeObject,
    /// Functions that measure or maintain the files of a relation.
    Storage,
}

impl Family {
    /// Whether calls are replaced only in what remains for this node after pushdown.
    pub fn is_replaced_late(self) -> bool {
        matches!(self, Self::Sequence | Self::LargeObject | Self::Storage)
    }

    /// Whether replacements take the signature as their first argument.
    pub fn takes_signature(self) -> bool {
        !matches!(self, Self::LargeObject | Self::Storage)
    }
}

pub struct Builtin {
    pub oid: u32,
    /// As `regprocedure` prints it.
    pub signature: &'static CStr,
    pub family: Family,
    replacement: &'static CStr,
    pub arguments: &'static [Oid],
}

const fn setval(oid: u32, signature: &'static CStr) -> Builtin {
    let arguments = &[pg_sys::REGCLASSOID, pg_sys::INT8OID, pg_sys::BOOLOID];
    Builtin { oid, signature, family: Family::Setval, replacement: c"redirected_setval", arguments }
}

const fn sequence(oid: u32, signature: &'static CStr) -> Builtin {
    let arguments = &[pg_sys::REGCLASSOID];
    Builtin { oid, signature, family: Family::Sequence, replacement: c"redirected_sequence", arguments }
}

const fn advisory(
    oid: u32,
    signature: &'static CStr,
    replacement: &'static CStr,
    arguments: &'static [Oid],
) -> Builtin {
    Builtin { oid, signature, family: Family::Advisory, replacement, arguments }
}

const fn large_object(oid: u32, signature: &'static CStr, name: &'static CStr, arguments: &'static [Oid]) -> Builtin {
    Builtin { oid, signature, family: Family::LargeObject, replacement: name, arguments }
}

const fn storage(oid: u32, signature: &'static CStr, name: &'static CStr, arguments: &'static [Oid]) -> Builtin {
    Builtin { oid, signature, family: Family::Storage, replacement: name, arguments }
}

const RELATION: &[Oid] = &[pg_sys::REGCLASSOID];
const VOID: &CStr = c"redirected_advisory_void";
const BOOL: &CStr = c"redirected_advisory_bool";
const SINGLE: &[Oid] = &[pg_sys::INT8OID];
const PAIR: &[Oid] = &[pg_sys::INT4OID; 2];

/// Since PostgreSQL 18. Earlier versions do not use the OID.
pub const F_PG_GET_SEQUENCE_DATA: u32 = 6427;
pub const SETVAL: &CStr = c"setval(regclass,bigint,boolean)";

#[rustfmt::skip]
pub const BUILTINS: &[Builtin] = &[
    sequence(pg_sys::F_NEXTVAL, c"nextval(regclass)"),
    sequence(pg_sys::F_CURRVAL, c"currval(regclass)"),
    sequence(pg_sys::F_PG_SEQUENCE_LAST_VALUE, c"pg_sequence_last_value(regclass)"),
    Builtin { arguments: &[], ..sequence(pg_sys::F_LASTVAL, c"lastval()") },
    Builtin { replacement: c"redirected_sequence_data", ..sequence(F_PG_GET_SEQUENCE_DATA, c"pg_get_sequence_data(regclass)") },
    setval(pg_sys::F_SETVAL_REGCLASS_INT8_BOOL, SETVAL),
    setval(pg_sys::F_SETVAL_REGCLASS_INT8, c"setval(regclass,bigint)"),
    Builtin {
        oid: pg_sys::F_PG_NOTIFY,
        signature: c"pg_notify(text,text)",
        family: Family::Notify,
        replacement: c"redirected_notify",
        arguments: &[pg_sys::TEXTOID; 2],
    },
    advisory(pg_sys::F_PG_ADVISORY_LOCK_INT8, c"pg_advisory_lock(bigint)", VOID, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_LOCK_INT4_INT4, c"pg_advisory_lock(integer,integer)", VOID, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_LOCK_SHARED_INT8, c"pg_advisory_lock_shared(bigint)", VOID, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_LOCK_SHARED_INT4_INT4, c"pg_advisory_lock_shared(integer,integer)", VOID, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_XACT_LOCK_INT8, c"pg_advisory_xact_lock(bigint)", VOID, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_XACT_LOCK_INT4_INT4, c"pg_advisory_xact_lock(integer,integer)", VOID, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_XACT_LOCK_SHARED_INT8, c"pg_advisory_xact_lock_shared(bigint)", VOID, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_XACT_LOCK_SHARED_INT4_INT4, c"pg_advisory_xact_lock_shared(integer,integer)", VOID, PAIR),
    advisory(pg_sys::F_PG_TRY_ADVISORY_LOCK_INT8, c"pg_try_advisory_lock(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_TRY_ADVISORY_LOCK_INT4_INT4, c"pg_try_advisory_lock(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_TRY_ADVISORY_LOCK_SHARED_INT8, c"pg_try_advisory_lock_shared(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_TRY_ADVISORY_LOCK_SHARED_INT4_INT4, c"pg_try_advisory_lock_shared(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_INT8, c"pg_try_advisory_xact_lock(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_INT4_INT4, c"pg_try_advisory_xact_lock(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT8, c"pg_try_advisory_xact_lock_shared(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT4_INT4, c"pg_try_advisory_xact_lock_shared(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_UNLOCK_INT8, c"pg_advisory_unlock(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_UNLOCK_INT4_INT4, c"pg_advisory_unlock(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_UNLOCK_SHARED_INT8, c"pg_advisory_unlock_shared(bigint)", BOOL, SINGLE),
    advisory(pg_sys::F_PG_ADVISORY_UNLOCK_SHARED_INT4_INT4, c"pg_advisory_unlock_shared(integer,integer)", BOOL, PAIR),
    advisory(pg_sys::F_PG_ADVISORY_UNLOCK_ALL, c"pg_advisory_unlock_all()", VOID, &[]),
    large_object(pg_sys::F_LO_CLOSE, c"lo_close(integer)", c"lo_close", &[INT4OID]),
    large_object(pg_sys::F_LO_CREAT, c"lo_creat(integer)", c"lo_creat", &[INT4OID]),
    large_object(pg_sys::F_LO_CREATE, c"lo_create(oid)", c"lo_create", &[OIDOID]),
    large_object(pg_sys::F_LO_EXPORT, c"lo_export(oid,text)", c"lo_export", &[OIDOID, TEXTOID]),
    large_object(pg_sys::F_LO_FROM_BYTEA, c"lo_from_bytea(oid,bytea)", c"lo_from_bytea", &[OIDOID, BYTEAOID]),
    large_object(pg_sys::F_LO_GET_OID.to_u32(), c"lo_get(oid)", c"lo_get", &[OIDOID]),
    large_object(pg_sys::F_LO_GET_OID_INT8_INT4, c"lo_get(oid,bigint,integer)", c"lo_get", &[OIDOID, INT8OID, INT4OID]),
    large_object(pg_sys::F_LO_IMPORT_TEXT, c"lo_import(text)", c"lo_import", &[TEXTOID]),
    large_object(pg_sys::F_LO_IMPORT_TEXT_OID.to_u32(), c"lo_import(text,oid)", c"lo_import", &[TEXTOID, OIDOID]),
    large_object(pg_sys::F_LO_LSEEK, c"lo_lseek(integer,integer,integer)", c"lo_lseek", &[INT4OID, INT4OID, INT4OID]),
    large_object(pg_sys::F_LO_LSEEK64, c"lo_lseek64(integer,bigint,integer)", c"lo_lseek64", &[INT4OID, INT8OID, INT4OID]),
    large_object(pg_sys::F_LO_OPEN, c"lo_open(oid,integer)", c"lo_open", &[OIDOID, INT4OID]),
    large_object(pg_sys::F_LO_PUT, c"lo_put(oid,bigint,bytea)", c"lo_put", &[OIDOID, INT8OID, BYTEAOID]),
    large_object(pg_sys::F_LO_TELL, c"lo_tell(integer)", c"lo_tell", &[INT4OID]),
    large_object(pg_sys::F_LO_TELL64, c"lo_tell64(integer)", c"lo_tell64", &[INT4OID]),
    large_object(pg_sys::F_LO_TRUNCATE, c"lo_truncate(integer,integer)", c"lo_truncate", &[INT4OID, INT4OID]),
    large_object(pg_sys::F_LO_TRUNCATE64, c"lo_truncate64(integer,bigint)", c"lo_truncate64", &[INT4OID, INT8OID]),
    large_object(pg_sys::F_LO_UNLINK, c"lo_unlink(oid)", c"lo_unlink", &[OIDOID]),
    large_object(pg_sys::F_LOREAD, c"loread(integer,integer)", c"loread", &[INT4OID, INT4OID]),
    large_object(pg_sys::F_LOWRITE, c"lowrite(integer,bytea)", c"lowrite", &[INT4OID, BYTEAOID]),
    storage(pg_sys::F_PG_RELATION_SIZE_REGCLASS, c"pg_relation_size(regclass)", c"pg_relation_size", RELATION),
    storage(pg_sys::F_PG_RELATION_SIZE_REGCLASS_TEXT, c"pg_relation_size(regclass,text)", c"pg_relation_size", &[pg_sys::REGCLASSOID, TEXTOID]),
    storage(pg_sys::F_PG_TABLE_SIZE, c"pg_table_size(regclass)", c"pg_table_size", RELATION),
    storage(pg_sys::F_PG_INDEXES_SIZE, c"pg_indexes_size(regclass)", c"pg_indexes_size", RELATION),
    storage(pg_sys::F_PG_TOTAL_RELATION_SIZE, c"pg_total_relation_size(regclass)", c"pg_total_relation_size", RELATION),
    storage(pg_sys::F_BRIN_SUMMARIZE_NEW_VALUES, c"brin_summarize_new_values(regclass)", c"brin_summarize_new_values", RELATION),
    storage(pg_sys::F_BRIN_SUMMARIZE_RANGE, c"brin_summarize_range(regclass,bigint)", c"brin_summarize_range", &[pg_sys::REGCLASSOID, INT8OID]),
    storage(pg_sys::F_BRIN_DESUMMARIZE_RANGE, c"brin_desummarize_range(regclass,bigint)", c"brin_desummarize_range", &[pg_sys::REGCLASSOID, INT8OID]),
    storage(pg_sys::F_GIN_CLEAN_PENDING_LIST, c"gin_clean_pending_list(regclass)", c"gin_clean_pending_list", RELATION),
];

impl Builtin {
    /// Raises nothing.
    #[inline]
    pub fn find(function: Oid) -> Option<&'static Self> {
        BUILTINS.iter().find(|builtin| builtin.oid == function.to_u32())
    }

    pub fn name(&self) -> &'static str {
        self.signature.to_str().ok().and_then(|signature| signature.split('(').next()).unwrap_or_default()
    }

    /// The function that a replacement was called for, if the current user may execute it. The signature is untrusted.
    pub fn authorize(family: Family, signature: &CStr) -> Result<&'static Self, OrochiError> {
        Self::authorize_if(signature, |builtin| builtin.family == family)
    }

    /// The same for a replacement with the name and arguments of the original.
    pub fn authorize_namesake(family: Family, replacement: &Function) -> Result<&'static Self, OrochiError> {
        let original =
            BUILTINS.iter().find(|it| it.name() == replacement.name && it.arguments == replacement.arguments);
        Self::authorize(family, original.map_or(c"", |it| it.signature))
    }

    /// The same for one replacement, which takes this many arguments after the signature.
    pub fn authorize_for(replacement: &CStr, arguments: usize, signature: &CStr) -> Result<&'static Self, OrochiError> {
        Self::authorize_if(signature, |builtin| {
            builtin.replacement == replacement && builtin.arguments.len() == arguments
        })
    }

    fn authorize_if(signature: &CStr, is_replaced: impl Fn(&Self) -> bool) -> Result<&'static Self, OrochiError> {
        let found = BUILTINS.iter().find(|builtin| builtin.signature == signature && is_replaced(builtin));
        let builtin = found.ok_or_else(|| OrochiError::InvalidOption {
            what: format!("this function does not replace \"{}\"", signature.to_string_lossy()),
            hint: "Call the built-in function instead.".into(),
        })?;
        if !authentication::may_execute(builtin.oid.into()) {
            return Err(OrochiError::Forbidden { what: format!("permission denied for function {}", builtin.name()) });
        }
        Ok(builtin)
    }

    /// `None` until ALTER EXTENSION has created it.
    pub fn replacement(&self) -> Option<Oid> {
        let signature = self.family.takes_signature().then_some(pg_sys::CSTRINGOID);
        internal_function(self.replacement, &[signature.as_slice(), self.arguments].concat())
    }

    /// A function of `orochi_internal` that takes the same arguments.
    pub fn counterpart(&self, name: &CStr) -> Option<Oid> {
        internal_function(name, self.arguments)
    }
}

pub fn internal_function(name: &CStr, arguments: &[Oid]) -> Option<Oid> {
    Function::find(c"orochi_internal", name, arguments).valid()
}

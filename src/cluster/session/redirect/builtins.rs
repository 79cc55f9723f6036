//! The built-in functions that are redirected, and their replacements in `orochi_internal`.

use crate::pg::OidExt;
use crate::pg::catalog::BuiltinType::{self, Bool, Bytea, Int4, Int8, Regclass, Text};
use crate::pg::catalog::Function;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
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
    pub arguments: &'static [BuiltinType],
}

const fn setval(oid: u32, signature: &'static CStr) -> Builtin {
    let arguments = &[Regclass, Int8, Bool];
    Builtin { oid, signature, family: Family::Setval, replacement: c"redirected_setval", arguments }
}

const fn sequence(oid: u32, signature: &'static CStr) -> Builtin {
    let arguments = &[Regclass];
    Builtin { oid, signature, family: Family::Sequence, replacement: c"redirected_sequence", arguments }
}

const fn advisory(
    oid: u32,
    signature: &'static CStr,
    replacement: &'static CStr,
    arguments: &'static [BuiltinType],
) -> Builtin {
    Builtin { oid, signature, family: Family::Advisory, replacement, arguments }
}

const fn large_object(
    oid: u32,
    signature: &'static CStr,
    name: &'static CStr,
    arguments: &'static [BuiltinType],
) -> Builtin {
    Builtin { oid, signature, family: Family::LargeObject, replacement: name, arguments }
}

const fn storage(
    oid: u32,
    signature: &'static CStr,
    name: &'static CStr,
    arguments: &'static [BuiltinType],
) -> Builtin {
    Builtin { oid, signature, family: Family::Storage, replacement: name, arguments }
}

const RELATION: &[BuiltinType] = &[Regclass];
const VOID: &CStr = c"redirected_advisory_void";
const BOOL: &CStr = c"redirected_advisory_bool";
const SINGLE: &[BuiltinType] = &[Int8];
const PAIR: &[BuiltinType] = &[Int4; 2];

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
        arguments: &[Text; 2],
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
    large_object(pg_sys::F_LO_CLOSE, c"lo_close(integer)", c"lo_close", &[Int4]),
    large_object(pg_sys::F_LO_CREAT, c"lo_creat(integer)", c"lo_creat", &[Int4]),
    large_object(pg_sys::F_LO_CREATE, c"lo_create(oid)", c"lo_create", &[BuiltinType::Oid]),
    large_object(pg_sys::F_LO_EXPORT, c"lo_export(oid,text)", c"lo_export", &[BuiltinType::Oid, Text]),
    large_object(pg_sys::F_LO_FROM_BYTEA, c"lo_from_bytea(oid,bytea)", c"lo_from_bytea", &[BuiltinType::Oid, Bytea]),
    large_object(pg_sys::F_LO_GET_OID.to_u32(), c"lo_get(oid)", c"lo_get", &[BuiltinType::Oid]),
    large_object(pg_sys::F_LO_GET_OID_INT8_INT4, c"lo_get(oid,bigint,integer)", c"lo_get", &[BuiltinType::Oid, Int8, Int4]),
    large_object(pg_sys::F_LO_IMPORT_TEXT, c"lo_import(text)", c"lo_import", &[Text]),
    large_object(pg_sys::F_LO_IMPORT_TEXT_OID.to_u32(), c"lo_import(text,oid)", c"lo_import", &[Text, BuiltinType::Oid]),
    large_object(pg_sys::F_LO_LSEEK, c"lo_lseek(integer,integer,integer)", c"lo_lseek", &[Int4, Int4, Int4]),
    large_object(pg_sys::F_LO_LSEEK64, c"lo_lseek64(integer,bigint,integer)", c"lo_lseek64", &[Int4, Int8, Int4]),
    large_object(pg_sys::F_LO_OPEN, c"lo_open(oid,integer)", c"lo_open", &[BuiltinType::Oid, Int4]),
    large_object(pg_sys::F_LO_PUT, c"lo_put(oid,bigint,bytea)", c"lo_put", &[BuiltinType::Oid, Int8, Bytea]),
    large_object(pg_sys::F_LO_TELL, c"lo_tell(integer)", c"lo_tell", &[Int4]),
    large_object(pg_sys::F_LO_TELL64, c"lo_tell64(integer)", c"lo_tell64", &[Int4]),
    large_object(pg_sys::F_LO_TRUNCATE, c"lo_truncate(integer,integer)", c"lo_truncate", &[Int4, Int4]),
    large_object(pg_sys::F_LO_TRUNCATE64, c"lo_truncate64(integer,bigint)", c"lo_truncate64", &[Int4, Int8]),
    large_object(pg_sys::F_LO_UNLINK, c"lo_unlink(oid)", c"lo_unlink", &[BuiltinType::Oid]),
    large_object(pg_sys::F_LOREAD, c"loread(integer,integer)", c"loread", &[Int4, Int4]),
    large_object(pg_sys::F_LOWRITE, c"lowrite(integer,bytea)", c"lowrite", &[Int4, Bytea]),
    storage(pg_sys::F_PG_RELATION_SIZE_REGCLASS, c"pg_relation_size(regclass)", c"pg_relation_size", RELATION),
    storage(pg_sys::F_PG_RELATION_SIZE_REGCLASS_TEXT, c"pg_relation_size(regclass,text)", c"pg_relation_size", &[Regclass, Text]),
    storage(pg_sys::F_PG_TABLE_SIZE, c"pg_table_size(regclass)", c"pg_table_size", RELATION),
    storage(pg_sys::F_PG_INDEXES_SIZE, c"pg_indexes_size(regclass)", c"pg_indexes_size", RELATION),
    storage(pg_sys::F_PG_TOTAL_RELATION_SIZE, c"pg_total_relation_size(regclass)", c"pg_total_relation_size", RELATION),
    storage(pg_sys::F_BRIN_SUMMARIZE_NEW_VALUES, c"brin_summarize_new_values(regclass)", c"brin_summarize_new_values", RELATION),
    storage(pg_sys::F_BRIN_SUMMARIZE_RANGE, c"brin_summarize_range(regclass,bigint)", c"brin_summarize_range", &[Regclass, Int8]),
    storage(pg_sys::F_BRIN_DESUMMARIZE_RANGE, c"brin_desummarize_range(regclass,bigint)", c"brin_desummarize_range", &[Regclass, Int8]),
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
        let original = BUILTINS
            .iter()
            .find(|it| it.name() == replacement.name && it.argument_oids().eq(replacement.arguments.iter().copied()));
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
        let signature = self.family.takes_signature().then_some(BuiltinType::Cstring.oid());
        internal_function(self.replacement, &Vec::from_iter(signature.into_iter().chain(self.argument_oids())))
    }

    /// A function of `orochi_internal` that takes the same arguments.
    pub fn counterpart(&self, name: &CStr) -> Option<Oid> {
        internal_function(name, &Vec::from_iter(self.argument_oids()))
    }

    fn argument_oids(&self) -> impl Iterator<Item = Oid> {
        self.arguments.iter().map(|kind| kind.oid())
    }
}

pub fn internal_function(name: &CStr, arguments: &[Oid]) -> Option<Oid> {
    Function::find(c"orochi_internal", name, arguments).valid()
}

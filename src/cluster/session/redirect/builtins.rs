//! The built-in functions that are redirected, and their replacements in `orochi_internal`.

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
}

pub struct Builtin {
    pub oid: u32,
    /// As `regprocedure` prints it.
    pub signature: &'static CStr,
    pub family: Family,
    /// It takes the signature, and then `arguments`.
    replacement: &'static CStr,
    arguments: &'static [Oid],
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
        internal_function(self.replacement, &[&[pg_sys::CSTRINGOID], self.arguments].concat())
    }

    /// A function of `orochi_internal` that takes the same arguments.
    pub fn counterpart(&self, name: &CStr) -> Option<Oid> {
        internal_function(name, self.arguments)
    }
}

pub fn internal_function(name: &CStr, arguments: &[Oid]) -> Option<Oid> {
    Some(Function::find(c"orochi_internal", name, arguments)).filter(|found| *found != pg_sys::InvalidOid)
}

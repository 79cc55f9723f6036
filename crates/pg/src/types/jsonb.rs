//! `jsonb` arguments. pgrx's own type parses every value, and panics on one that exceeds the parser's limits.

use crate::error::OrochiError;
use crate::pg_sys;
use pgrx::callconv::{Arg, ArgAbi};
use pgrx::{IntoDatum, PgSqlErrorCode};
use std::ffi::CStr;

/// Invariant: a `jsonb` value that lives as long as the call it was passed to.
pub struct JsonbArgument(pg_sys::Datum);

pgrx::impl_sql_translatable!(JsonbArgument, "jsonb");

// SAFETY: the SQL type above makes PostgreSQL pass a jsonb datum.
unsafe impl<'fcx> ArgAbi<'fcx> for JsonbArgument {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'fcx>) -> Self {
        // SAFETY: every argument can be read as a datum. `Option`, `NotNull` or STRICT have dealt with NULL.
        Self(unsafe {
            arg.unbox_arg_using_from_datum()
                .unwrap_or_else(|| OrochiError::Internal("a jsonb argument is null".into()).raise())
        })
    }
}

impl IntoDatum for JsonbArgument {
    fn into_datum(self) -> Option<pg_sys::Datum> {
        Some(self.0)
    }

    fn type_oid() -> pg_sys::Oid {
        pg_sys::JSONBOID
    }
}

impl JsonbArgument {
    /// `name` is the argument's name, for the error.
    pub fn parse(&self, name: &str) -> Result<serde_json::Value, OrochiError> {
        // SAFETY: `jsonb_out` takes one jsonb value and returns a C string in the current memory context.
        let text = unsafe { pgrx::direct_function_call::<&CStr>(pg_sys::jsonb_out, &[Some(self.0)]) };
        serde_json::from_slice(text.unwrap_or_default().to_bytes()).map_err(|error| OrochiError::OperationFailed {
            what: format!("could not read argument \"{name}\""),
            sqlstate: PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            detail: format!("The JSON parser reported: {error}."),
            hint: Some("Use at most 127 levels of nesting, and numbers within the range of double precision."),
        })
    }
}

//! Calls a hypertable's `integer_now` function, which gives the current time for an integer time column.

use crate::pg::error::OrochiError;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::prelude::*;

/// Builds the call from the name in the catalog, because the owner can put any text into the label.
const CALL: &str = "SELECT format('SELECT %I.%I()::pg_catalog.int8', n.nspname, p.proname)
    FROM orochi.hypertables h JOIN pg_catalog.pg_proc p ON p.oid = to_regprocedure(h.integer_now_func || '()')::oid
    JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
    WHERE h.hypertable = $1 AND p.provolatile <> 'v' AND p.prorettype = ANY ('{smallint, integer, bigint}'::regtype[])
    UNION ALL SELECT NULL LIMIT 1";

/// Calls the function as the hypertable's owner, whose privileges the current user must have.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.integer_now(hypertable regclass) RETURNS bigint
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn integer_now(hypertable: RegClass) -> Option<i64> {
    let table = OpenRel::table(hypertable.0, LockMode::AccessShare);
    server::require_owner(table.rel());
    let call = server::with_system_names(|| spi::one::<String>(CALL, &[hypertable.0.into()]));
    let Some(call) = call else {
        OrochiError::NoSuchObject {
            what: format!("integer_now function of hypertable \"{}\" does not exist", table.rel().name()),
            hint: "Set one with orochi.set_integer_now_func().",
        }
        .raise()
    };
    server::as_owner(table.rel().owner(), || spi::one::<i64>(&call, &[]))
}

//! Refuses columns whose values cannot be sent between nodes, because their text cannot be parsed again.

use crate::cluster::moves::relocation::stored_columns;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, catalog};
use pgrx::PgSqlErrorCode;

/// Their text is ambiguous if the name is overloaded.
const AMBIGUOUS: [Oid; 2] = [BuiltinType::Regproc.oid(), BuiltinType::Regoper.oid()];

pub fn check(table: Oid) -> Result<(), OrochiError> {
    let table = OpenRel::table(table, LockMode::AccessShare);
    let table = table.rel();
    for column in stored_columns(table) {
        let (detail, hint) = if catalog::type_contains(column.atttypid, &AMBIGUOUS) {
            ("The text of regproc and regoper is ambiguous for overloaded names.", "Use regprocedure or regoperator.")
        } else if catalog::type_contains(column.atttypid, &catalog::TYPES_WITHOUT_INPUT) {
            ("It contains an internal type that accepts no input.", "Use text.")
        } else {
            continue;
        };
        let (column, table) = (table.column_name(column.attnum), table.sql_name());
        return Err(OrochiError::OperationFailed {
            what: format!("the type of column \"{column}\" of table {table} cannot be sent between nodes"),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: detail.into(),
            hint: Some(hint),
        });
    }
    Ok(())
}

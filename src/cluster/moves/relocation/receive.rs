//! Executes the COPY through which a coordinator sends relocated rows.

use super::{COPY_OPTION, Loader};
use crate::cluster::participant;
use crate::pg::catalog::{Catalog, unsharded};
use crate::pg::copy::{CopyInput, Statement};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server};

/// Executes a top-level COPY if it is a relocation; true if it did. In a statement that a user has written, the option is unknown.
#[pgrx::pg_guard]
pub extern "C-unwind" fn receive(statement: Statement) -> bool {
    if !participant::is_for_client() || !statement.fills_table() {
        return false;
    }
    let Some((statement, names)) = statement.without(COPY_OPTION) else { return false };
    server::with_system_names(|| load(&statement, &names)).or_raise();
    true
}

fn load(statement: &Statement, names: &str) -> Result<(), OrochiError> {
    server::forbid_if_read_only(c"COPY FROM");
    let names: Vec<String> = serde_json::from_str(names)
        .map_err(|error| OrochiError::Internal(format!("invalid COPY option \"{COPY_OPTION}\": {error}")))?;
    let open = statement.open().filter(|open| open.rel().is_new_in_transaction() || is_move_target(open.rel().oid()));
    let open = open.ok_or_else(|| OrochiError::Internal("the target of a relocation is not a new table".into()))?;
    let table = open.rel();
    server::require_owner(table);
    let mut loader = Loader::begin(table.oid());
    loader.order_by(&names)?;
    // PostgreSQL reads no fields for a table with only generated columns. Any other table will do for splitting lines.
    let stand_in = (statement.columns(table).is_empty() && !names.is_empty())
        .then(|| OpenRel::table(Catalog::AccessMethod.oid(), LockMode::RowExclusive));
    let table = stand_in.as_ref().map_or(table, OpenRel::rel);
    let columns = statement.columns(table);
    let parse = statement.parse_state(table, &columns);
    // SAFETY: the parse state is the statement's, and lives until the input has ended.
    let mut input = unsafe { CopyInput::begin(statement, table, &parse, columns.len()) };
    for rows in 1.. {
        let Some(fields) = input.next_fields() else { break };
        loader.push_text(fields)?;
        input.report_rows(rows);
    }
    input.end();
    loader.finish();
    Ok(())
}

fn is_move_target(table: Oid) -> bool {
    unsharded::is_remote(table) && server::is_superuser()
}

//! TRUNCATE of a sharded table is published as a DELETE of each row.
//!
//! Streams are consumed independently, so one node's TRUNCATE would remove the rows that another node has published since.

use super::publications::is_sharded;
use crate::cluster::ddl::ddl_propagation::{is_for_user, is_here};
use crate::cluster::ddl::utility::named;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::stream;
use crate::columnar::sys::image::Columns;
use crate::columnar::sys::record;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::commands::truncate;
use crate::pg::error::OrochiError;
use crate::pg::logical::{self, publication};
use crate::pg::memory::ScratchContext;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{Oid, TruncateStmt};
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::PgSqlErrorCode;
use std::collections::HashSet;

/// Runs on each node, before the statement.
pub fn before(statement: Ref<TruncateStmt>) -> Result<(), OrochiError> {
    if !logical::is_enabled() || stream::cluster().is_none() {
        return Ok(());
    }
    server::forbid_if_read_only(c"TRUNCATE TABLE");
    let all = truncate::tables(statement);
    // A coordinator is about to replace this copy of an extension's table.
    if is_here() && !is_for_user() && all.iter().copied().all(named::is_installed) {
        record::log_omitted_truncate(&all);
        return Ok(());
    }
    let mut tables = Vec::from_iter(all.iter().copied().filter(|table| needs_deletes(*table)));
    tables.retain(|table| publication::including(*table).iter().any(|found| found.has_truncates));
    let mut logged = HashSet::new();
    for &table in &tables {
        check(table)?;
        for leaf in partition::leaves(table).into_iter().filter(|leaf| logged.insert(*leaf)) {
            let _scratch = ScratchContext::enter();
            let open = OpenRel::table(leaf, LockMode::AccessExclusive);
            if !open.rel().is_foreign() && open.rel().is_logged() {
                let identity =
                    Columns::identity(open.rel()).ok_or_else(|| refusal(table, "it has no replica identity"))?;
                publication::check_delete(open.rel());
                record::log_deletion_of_all_rows(open.rel(), &identity)?;
            }
        }
    }
    record::log_omitted_truncate(&tables);
    Ok(())
}

/// A subscriber can truncate a referenced table only together with the referencing ones, which may be in other streams.
fn needs_deletes(table: Oid) -> bool {
    if Distribution::of(table) != Some(Distribution::Reference) {
        return is_sharded(table);
    }
    let mut linked = vec![table];
    relations::add_referencing_tables(&mut linked);
    linked.into_iter().any(|other| matches!(Distribution::of(other), Some(Distribution::Hash { .. })))
}

fn check(table: Oid) -> Result<(), OrochiError> {
    const BEFORE_TRIGGER: &str =
        "SELECT tgname::text FROM pg_trigger WHERE tgrelid = $1 AND tgtype & 34 = 34 AND tgenabled <> 'D'";
    if let Some(found) = publication::including(table).iter().find(|found| found.has_deletes != found.has_truncates) {
        return Err(refusal(
            table,
            &format!("publication \"{}\" has only one of the operations delete and truncate", found.name),
        ));
    }
    match server::with_system_names(|| spi::one::<String>(BEFORE_TRIGGER, &[table.into()])) {
        Some(trigger) => {
            Err(refusal(table, &format!("its BEFORE TRUNCATE trigger \"{trigger}\" could change rows afterwards")))
        }
        None => Ok(()),
    }
}

fn refusal(table: Oid, reason: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot truncate published table {}", sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: format!("Each node has to publish a DELETE for each of its rows, but {reason}."),
        hint: Some("Change that, or remove truncate from the option publish of the table's publications."),
    }
}

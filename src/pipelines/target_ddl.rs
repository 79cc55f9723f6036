//! Changes of a pipeline's target table. Clearing `pid` fences the worker: its batch cannot commit, and it exits.

use super::{catalog, owners};
use crate::cluster::ddl::call_propagation;
use crate::partitioning::parts::{Conversion, FollowUp, Stage};
use crate::pg::catalog::{relation_exists, relations};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Utility, relation, string};
use crate::pg::node::{NodeRef, field};
use crate::pg::pg_sys::Oid;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::{LockMode, partition};
use pgrx::{PgLogLevel, PgSqlErrorCode};
use serde_json::json;

/// The pipelines of tables `$1` that fill column `$2` by its name. One that names it in `mapping` fails by itself after a rename.
const MATCHES_BY_NAME: &str =
    "target::oid = ANY ($1) AND options -> 'mapping' -> $2 IS NULL AND options ->> 'header' IS DISTINCT FROM 'false'";

pub const RENAME_HINT: &str = "If messages still use the old name, add it to option \"mapping\" with orochi.alter_pipeline(). Then resume the pipeline.";

fn is_installed() -> bool {
    relation_exists(Some("orochi_internal"), "pipeline")
}

/// Frees a name and an ID that still belong to the pipeline of a dropped table. The supervisor deletes those only later.
pub fn drop_orphan(name: &str, id: Option<i64>) {
    let statement = "DELETE FROM orochi_internal.pipeline WHERE (name = $1 OR pipeline_id = $2) AND NOT EXISTS (SELECT FROM pg_class WHERE oid = target)";
    owners::cascade("drop_pipeline", statement, &[name.into(), id.into()], json!({"cause": "target dropped"}));
}

/// Refuses to drop other nodes' pipelines with their copies of a table, and restarts this node's.
pub fn around_conversion(kind: Conversion, table: Oid, make_local: &mut dyn FnMut()) {
    if kind != Conversion::ToLocal || !is_installed() {
        return make_local();
    }
    let name = relations::sql_name(table);
    let remote = call_propagation::ask(
        table,
        "SELECT name FROM orochi.pipelines WHERE target = pg_catalog.to_regclass($1)",
        &[],
    );
    if let Some(pipeline) = remote.first() {
        OrochiError::OperationFailed {
            what: format!("cannot change the distribution of table {name}"),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: format!("Pipeline \"{pipeline}\" on another node loads the table, and would be dropped."),
            hint: Some("Call the function on the pipeline's node, or drop the pipeline first."),
        }
        .raise();
    }
    make_local();
    let statement = "UPDATE orochi_internal.pipeline SET pid = NULL WHERE target::oid = $1";
    catalog::execute(statement, &[table.into()]);
}

pub fn follow(statement: NodeRef, work: &mut FollowUp) {
    if let Utility::Rename(rename) = statement.utility()
        && rename.is_for_column()
        && let Some((old, new)) = string!(rename.subname).zip(string!(rename.newname))
    {
        work.after(Stage::ThisNode, move || {
            if let Some(table) = relation(field!(rename.relation)).filter(|_| is_installed()) {
                after_rename(table, &old, &new);
            }
        });
    }
}

/// Pauses the pipelines that would leave a renamed column empty. Only the user knows whether the source's field is renamed too.
fn after_rename(table: Oid, old: &str, new: &str) {
    let cause = format!("column \"{old}\" was renamed to \"{new}\"");
    let arguments = [partition::family(table, LockMode::NoLock).into(), old.into(), cause.as_str().into()];
    let affected = format!(
        "SELECT name, state = 'running' FROM orochi_internal.pipeline WHERE {MATCHES_BY_NAME} ORDER BY pipeline_id"
    );
    for (name, is_running) in catalog::query(&affected, &arguments, |row| (row.get::<String>(1), row.get(2))) {
        let effect = if is_running == Some(true) { "was paused" } else { "may need a new mapping" };
        let message = format!("pipeline \"{}\" {effect} because {cause}", name.unwrap_or_default());
        ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "orochi")
            .set_hint(RENAME_HINT)
            .report(PgLogLevel::WARNING);
    }
    let pause = format!(
        "UPDATE orochi_internal.pipeline SET state = 'paused', pid = NULL, trouble = $3, trouble_at = clock_timestamp() WHERE state = 'running' AND {MATCHES_BY_NAME}"
    );
    owners::cascade("pause_pipeline", &pause, &arguments, json!({"cause": cause}));
}

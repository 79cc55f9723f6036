//! Moves a pipeline to another node. Its checkpoints move in the same transaction, so delivery stays exactly-once.

use super::remote::{self, PIPELINES};
use super::sql;
use crate::audit;
use crate::cluster::session::hosted::transfer::{Child, Transfer};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use const_format::formatcp;
use pgrx::prelude::*;
use serde_json::json;

const NAME: &str = "SELECT name FROM orochi_internal.pipeline WHERE pipeline_id = $1::bigint";
const LOCK: &str = "SELECT orochi_internal.lock_idle_pipeline($1::bigint)::text";
/// Nothing if the target is a local table.
const DUMP: &str = formatcp!("SELECT (to_jsonb(p) || jsonb_build_object('owner', owner::text, 'target', target::text))::text FROM orochi_internal.pipeline p
    WHERE pipeline_id = $1::bigint AND EXISTS (SELECT FROM {CLUSTER_TABLES} d WHERE objoid = target)");
/// Nothing if the name is taken.
const CREATE: &str = "INSERT INTO orochi_internal.pipeline (pipeline_id, name, owner, source_type, target, format, options, missing, state, created_at, wanted_at, trouble)
    SELECT $1::bigint, name, owner, source_type, target, format, options, missing, state, created_at, clock_timestamp(), trouble
    FROM jsonb_populate_record(NULL::orochi_internal.pipeline, $2::jsonb) ON CONFLICT (name) DO NOTHING RETURNING name";

const CHILDREN: [Child; 5] = [
    Child { table: "pipeline_change_state", key: "key", is_identity: false },
    Child { table: "pipeline_warning", key: "subject", is_identity: false },
    Child { table: "pipeline_checkpoint", key: "source", is_identity: false },
    Child { table: "pipeline_source_end", key: "source", is_identity: false },
    Child { table: "pipeline_dead_letter", key: "letter_id", is_identity: true },
];

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.move_pipeline(pipeline_id bigint, node int) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.move_pipeline(bigint, int) IS 'moves a pipeline with its checkpoints and dead letters to another node, and returns its ID there';
"#)]
fn move_pipeline(id: NotNull<i64>, node: NotNull<i32>) -> i64 {
    let (NotNull(id), NotNull(node)) = (id, node);
    server::forbid_if_read_only(c"orochi.move_pipeline()");
    audit::transactional("move_pipeline", |operation| {
        operation.details(json!({"pipeline_id": id, "node": node}));
        let transfer = Transfer::begin(&PIPELINES, id, node);
        let name = transfer.on_source(NAME).unwrap_or_default();
        operation.object(&name).details(json!({"new_pipeline_id": transfer.new_id}));
        transfer.execute(LOCK, &CHILDREN, || {
            let Some(dumped) = transfer.on_source(DUMP) else {
                let what = format!("cannot move pipeline \"{name}\", because its target is a local table");
                OrochiError::Unsupported { what, hint: Some("Distribute the table first.") }.raise()
            };
            if transfer.on_destination(CREATE, &dumped).is_none() {
                remote::duplicate_name(&name, transfer.destination).raise();
            }
        });
        transfer.new_id
    })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.lock_idle_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.lock_idle_pipeline(bigint) FROM PUBLIC;
"#)]
fn lock_idle_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi_internal.lock_idle_pipeline()");
    sql::lock(pipeline_id).restart_worker();
}

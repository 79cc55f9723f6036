//! Moves a pipeline to another node. Its checkpoints move in the same transaction, so delivery stays exactly-once.

use super::{as_superuser, catalog, sql};
use crate::cluster::connection::node_query;
use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use pgrx::prelude::*;
use serde_json::json;

const DUMP: &str = "SELECT (to_jsonb(p) || jsonb_build_object('owner', owner::text, 'target', target::text))::text FROM orochi_internal.pipeline p WHERE pipeline_id = $1";
/// Creates the pipeline `$1` with a new ID. Nothing if its name is taken.
const CREATE: &str = "INSERT INTO orochi_internal.pipeline (name, owner, source_type, target, format, options, missing, state, created_at, wanted_at)
    SELECT name, owner, source_type, target, format, options, missing, state, created_at, clock_timestamp() FROM jsonb_populate_record(NULL::orochi_internal.pipeline, $1::jsonb)
    ON CONFLICT (name) DO NOTHING RETURNING pipeline_id::text";

/// The tables of a pipeline's rows, each with its key, and with what a row needs on the other node besides the new pipeline ID.
const PARTS: [(&str, &str, &str); 2] = [
    ("orochi_internal.pipeline_checkpoint", "source", ""),
    (
        "orochi_internal.pipeline_dead_letter",
        "letter_id",
        ", 'letter_id', nextval('orochi_internal.pipeline_dead_letter_letter_id_seq')",
    ),
];
/// Rows are sent in batches of so many, and of about so many bytes. A larger row is sent alone.
const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 16 << 20;

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.move_pipeline(pipeline_id bigint, node int) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.move_pipeline(bigint, int) IS 'moves a pipeline with its checkpoints and dead letters to another node, and returns its ID there';
"#)]
fn move_pipeline(id: NotNull<i64>, node: NotNull<i32>) -> i64 {
    let (NotNull(id), NotNull(node)) = (id, node);
    server::forbid_if_read_only(c"orochi.move_pipeline()");
    sql::modify("move_pipeline", id, |pipeline, operation| {
        let (map, node) = map::with_other_node(node).or_raise();
        let (name, target) = (&pipeline.definition.name, pipeline.definition.target);
        if Distribution::of(target).is_none() {
            let what =
                format!("cannot move pipeline \"{name}\", because table {} is local", relations::sql_name(target));
            OrochiError::Unsupported { what, hint: Some("Distribute the table first.") }.raise();
        }
        pipeline.restart_worker();
        let read = |query: &str| {
            let rows = server::with_portable_text(|| catalog::query(query, &[id.into()], |row| row.get::<String>(1)));
            rows.into_iter().flatten().next()
        };
        let send = |statement: &str, values: &[&str]| {
            as_superuser(|| node_query::run(&map, node, statement, values).or_raise())
        };
        let Some(new_id) = send(CREATE, &[&read(DUMP).unwrap_or_default()]).pop() else {
            OrochiError::AlreadyThere { what: format!("pipeline \"{name}\" already exists on node {node}") }.raise()
        };
        for (table, key, changes) in PARTS {
            let take = format!(
                "WITH next AS (SELECT {key}, sum(size) OVER (ORDER BY {key}) - size AS offset
                        FROM (SELECT {key}, octet_length(t::text) AS size FROM {table} t WHERE pipeline_id = $1 ORDER BY {key} LIMIT {BATCH_ROWS}) t),
                    taken AS (DELETE FROM {table} WHERE pipeline_id = $1 AND {key} IN (SELECT {key} FROM next WHERE next.offset < {BATCH_BYTES}) RETURNING *)
                SELECT jsonb_agg(taken ORDER BY {key})::text FROM taken"
            );
            let store = format!(
                "INSERT INTO {table} SELECT r.* FROM jsonb_array_elements($1::jsonb) e,
                    jsonb_populate_record(NULL::{table}, e || jsonb_build_object('pipeline_id', $2::bigint{changes})) r"
            );
            while let Some(rows) = read(&take) {
                send(&store, &[&rows, &new_id]);
            }
        }
        catalog::execute("DELETE FROM orochi_internal.pipeline WHERE pipeline_id = $1", &[id.into()]);
        let new_id: i64 =
            new_id.parse().map_err(|_| OrochiError::Internal(format!("invalid pipeline ID {new_id}"))).or_raise();
        operation.details(json!({"node": node, "new_pipeline_id": new_id}));
        new_id
    })
}

//! SQL functions that move a pipeline's position and queue its dead letters for replay.

use super::dead_letter_view::dead_letter_offset;
use super::source::{Checkpoint, Seek};
use super::{catalog, change_state, remote, sql};
use crate::cluster::session::hosted::forward;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::NotNull;
use crate::pg::{pg_sys, server};
use orochi_formats::options::SourceType;
use pgrx::prelude::*;
use serde_json::json;

/// From the Unix epoch to PostgreSQL's.
const EPOCH_OFFSET_MS: i64 = 1000 * crate::pg::types::POSTGRES_EPOCH_SECONDS;

fn invalid(what: String, hint: &str) -> ! {
    OrochiError::InvalidOption { what, hint: hint.into() }.raise()
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" bigint) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, bigint) IS 'moves a pipeline to an offset';
"#)]
fn seek_pipeline_to_position(pipeline: NotNull<i64>, source: Option<&str>, position: NotNull<i64>) {
    server::forbid_if_read_only(c"orochi.seek_pipeline()");
    if position.0 < 0 {
        invalid(format!("position {} is negative", position.0), "Use 'earliest' or 'latest' for the ends of a source.");
    }
    if !remote::forwarded("seek_pipeline", pipeline.0, [source.into(), position.0.into()]) {
        seek(pipeline.0, source, Seek::Position(position.0));
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, text) IS 'moves a pipeline to the earliest or latest position';
"#)]
fn seek_pipeline_to_end(pipeline: NotNull<i64>, source: Option<&str>, position: NotNull<&str>) {
    server::forbid_if_read_only(c"orochi.seek_pipeline()");
    let request = match (position.0, position.0.parse()) {
        ("earliest", _) => Seek::Earliest,
        ("latest", _) => Seek::Latest,
        (_, Ok(position @ 0..)) => Seek::Position(position),
        (other, _) => invalid(
            format!("invalid position \"{other}\""),
            "Use 'earliest', 'latest', a number, or a value of type timestamptz.",
        ),
    };
    if !remote::forwarded("seek_pipeline", pipeline.0, [source.into(), position.0.into()]) {
        seek(pipeline.0, source, request);
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" timestamptz) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, timestamptz) IS 'moves a Kafka pipeline to the first message at or after a time';
"#)]
fn seek_pipeline_to_time(pipeline: NotNull<i64>, source: Option<&str>, position: NotNull<TimestampWithTimeZone>) {
    server::forbid_if_read_only(c"orochi.seek_pipeline()");
    let milliseconds = pg_sys::TimestampTz::from(position.0).div_euclid(1000) + EPOCH_OFFSET_MS;
    if !remote::forwarded("seek_pipeline", pipeline.0, [source.into(), position.0.into()]) {
        seek(pipeline.0, source, Seek::Timestamp(milliseconds.max(0)));
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.skip_pipeline_message(pipeline_id bigint, source text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.skip_pipeline_message(bigint, text) IS 'turns the next message of a file, object or partition into a dead letter';
"#)]
fn skip_pipeline_message(pipeline: NotNull<i64>, source: NotNull<&str>) {
    server::forbid_if_read_only(c"orochi.skip_pipeline_message()");
    if !remote::forwarded("skip_pipeline_message", pipeline.0, [source.0.into()]) {
        seek(pipeline.0, Some(source.0), Seek::Skip);
    }
}

/// Stores the request in the checkpoint of one source or of all. The next worker resolves it.
fn seek(id: i64, source: Option<&str>, request: Seek) {
    let action = if request == Seek::Skip { "skip_pipeline_message" } else { "seek_pipeline" };
    sql::modify(action, id, |pipeline, operation| {
        if matches!(request, Seek::Timestamp(_)) && pipeline.definition.source != SourceType::Kafka {
            let what = format!("cannot seek pipeline {id} to a time");
            OrochiError::Unsupported { what, hint: Some("Only Kafka messages have timestamps.") }.raise();
        }
        let known = "SELECT source FROM orochi.pipeline_lag($1) WHERE $2 IS NULL OR source = $2";
        let sources = catalog::query(known, &[id.into(), source.into()], |row| row.value::<String>(1));
        if sources.is_empty() {
            OrochiError::NoSuchObject {
                what: format!(
                    "pipeline {id} has no source {}",
                    source.map_or("yet".into(), |name| format!("\"{name}\""))
                ),
                hint: "orochi.pipeline_lag() lists the files, objects and partitions that the pipeline has found.",
            }
            .raise();
        }
        operation.details(json!({"sources": sources, "position": request}));
        pipeline.restart_worker();
        let checkpoints = catalog::checkpoints(id);
        let is_rewind = match request {
            Seek::Position(position) => {
                sources.iter().filter_map(|source| checkpoints.get(source)).any(|known| position < known.position)
            }
            other => matches!(other, Seek::Earliest | Seek::Timestamp(_)),
        };
        if is_rewind && pipeline.definition.is_debezium() {
            change_state::reset(id, source.filter(|_| checkpoints.len() > 1));
        }
        let moved = sources.iter().map(|source| Checkpoint::with_seek(checkpoints.get(source), request));
        let (positions, marks): (Vec<_>, Vec<_>) =
            moved.map(|checkpoint| (checkpoint.position, checkpoint.mark)).unzip();
        let statement = "INSERT INTO orochi_internal.pipeline_checkpoint (pipeline_id, source, position, mark) SELECT $1, * FROM unnest($2, $3, $4)
        ON CONFLICT (pipeline_id, source) DO UPDATE SET position = excluded.position, mark = excluded.mark";
        catalog::execute(statement, &[id.into(), sources.into(), positions.into(), marks.into()]);
    })
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.replay_dead_letters(pipeline_id bigint, letter_ids bigint[] DEFAULT NULL) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.replay_dead_letters(bigint, bigint[]) IS 'queues dead letters to be loaded again, and returns their number';
"#)]
fn replay_dead_letters(pipeline: NotNull<i64>, letter_ids: Option<Vec<Option<i64>>>) -> i64 {
    server::forbid_if_read_only(c"orochi.replay_dead_letters()");
    if let Some(node) = remote::host(pipeline.0) {
        let arguments = [pipeline.0.into(), letter_ids.into()];
        return forward::query(node, "r", "replay_dead_letters", &arguments).pop().unwrap_or_default();
    }
    sql::modify("replay_dead_letters", pipeline.0, |known, operation| {
        if known.state != "running" {
            notice!("the dead letters will be replayed when pipeline {} runs", pipeline.0);
        }
        let statement = "UPDATE orochi_internal.pipeline_dead_letter SET replay = 'queued'
        WHERE pipeline_id = $1 AND replay IS NULL AND ($2 IS NULL OR letter_id + $3 = ANY ($2))";
        let count =
            catalog::execute(statement, &[pipeline.0.into(), letter_ids.into(), dead_letter_offset().into()]) as i64;
        operation.details(json!({"count": count}));
        count
    })
}

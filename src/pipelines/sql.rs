//! Functions that make, change, start and stop pipelines.

use super::format::Encoding;
use super::options::{Format, Mistake, Options, SourceType};
use super::{as_keeper, done, process};
use crate::pg::OpenRel;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::frame::NotNull;
use crate::pg::jsonb::JsonbArgument;
use crate::pg::regclass::RegClass;
use crate::pg::server;
use crate::workers;
use pgrx::callbacks::{PgXactCallbackEvent, register_xact_callback};
use pgrx::datum::JsonB;
use pgrx::pg_sys::panic::ErrorReport;
use pgrx::prelude::*;

fn invalid<T>(mistake: Mistake) -> T {
    OrochiError::InvalidOption { what: mistake.what, hint: mistake.hint }.raise()
}

fn source_type(name: &str) -> SourceType {
    SourceType::named(name).unwrap_or_else(|| {
        invalid(Mistake {
            what: format!("unknown source type \"{name}\""),
            hint: "There are file, kafka and s3.".into(),
        })
    })
}

fn format(name: &str) -> Format {
    Format::named(name).unwrap_or_else(|| match name.to_ascii_lowercase().as_str() {
        "avro" | "parquet" => OrochiError::Unsupported {
            what: format!("pipelines do not read {name}"),
            hint: Some("They read json and csv."),
        }
        .raise(),
        _ => invalid(Mistake { what: format!("unknown format \"{name}\""), hint: "There are json and csv.".into() }),
    })
}

fn options(source: SourceType, format: Format, given: &serde_json::Value) -> Options {
    let options = Options::check(source, format, given).unwrap_or_else(invalid);
    if let Some(encoding) = options.text("encoding").filter(|name| !Encoding::is_known(name)) {
        invalid::<()>(Mistake {
            what: format!("unknown encoding \"{encoding}\""),
            hint: "PostgreSQL's encodings can be used, and UTF-16.".into(),
        });
    }
    options
}

/// Makes a pipeline, which belongs to the current user. It runs when it is started.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.create_pipeline(name text, source_type text, target regclass, format text, options jsonb, OUT pipeline_id bigint) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.create_pipeline(text, text, regclass, text, jsonb) IS 'makes a pipeline that writes what comes from a source to a table';
"#)]
fn create_pipeline(
    name: NotNull<&str>,
    source: NotNull<&str>,
    target: NotNull<RegClass>,
    format_name: NotNull<&str>,
    given: NotNull<JsonbArgument>,
) -> i64 {
    server::forbid_if_read_only(c"orochi.create_pipeline()");
    let (source, format) = (source_type(source.0), format(format_name.0));
    let options = options(source, format, &given.0.parse("options").or_raise());
    let user = server::current_user();
    if !server::can_log_in(user) {
        OrochiError::Forbidden { what: "the owner of a pipeline must be permitted to log in".into() }.raise();
    }
    check_target(target.0.0);
    let missing = options.missing(source, format);
    let statement = "INSERT INTO orochi_internal.pipeline (name, owner, source_type, target, format, options, missing)
        VALUES ($1, $2::regrole, $3, $4::regclass, $5, $6, $7) ON CONFLICT (name) DO NOTHING RETURNING pipeline_id";
    let arguments = [
        name.0.into(),
        user.into(),
        source.name().into(),
        target.0.0.into(),
        format.name().into(),
        JsonB(options.to_value()).into(),
        missing.into(),
    ];
    first(statement, &arguments).unwrap_or_else(|| {
        OrochiError::AlreadyThere { what: format!("pipeline \"{}\" already exists", name.0) }.raise()
    })
}

/// The first value of a statement that is run as the keeper of pipelines.
fn first<T: FromDatum + IntoDatum>(statement: &str, arguments: &[pgrx::datum::DatumWithOid]) -> Option<T> {
    done(as_keeper(|| {
        Spi::connect_mut(|client| {
            let found = client.update(statement, Some(1), arguments)?;
            if found.is_empty() { Ok(None) } else { found.first().get_one::<T>() }
        })
    }))
}

/// Raises an error unless the current user may insert rows into a table.
fn check_target(target: pg_sys::Oid) {
    let table = OpenRel::table(target, pg_sys::AccessShareLock);
    let query = "SELECT pg_catalog.has_any_column_privilege($1, 'INSERT')";
    let allowed = done(server::with_system_names(|| Spi::get_one_with_args::<bool>(query, &[target.into()])));
    if allowed != Some(true) {
        OrochiError::Forbidden { what: format!("permission denied for table {}", table.rel().name()) }.raise();
    }
}

/// A pipeline as its functions see it.
struct Known {
    source: SourceType,
    format: Format,
    options: Options,
    missing: Vec<String>,
    state: String,
    process: Option<i32>,
}

/// Finds and locks a pipeline, whose owner's rights the current user must have.
fn find(pipeline: i64) -> Known {
    let query = "SELECT p.owner::oid, p.source_type, p.format, p.options, p.missing, p.state, CASE WHEN orochi_internal.pipeline_lives(p.pid, p.started_at) THEN p.pid END
        FROM orochi_internal.pipeline p WHERE p.pipeline_id = $1 AND pg_table_is_visible(p.target) IS NOT NULL FOR NO KEY UPDATE";
    let found = done(as_keeper(|| {
        Spi::connect_mut(|client| {
            let found = client.update(query, Some(1), &[pipeline.into()])?;
            if found.is_empty() {
                return Ok::<_, spi::Error>(None);
            }
            let row = found.first();
            let known = Known {
                source: source_type(&row.get::<String>(2)?.unwrap_or_default()),
                format: format(&row.get::<String>(3)?.unwrap_or_default()),
                options: Options::checked(row.get::<JsonB>(4)?.map(|options| options.0).unwrap_or_default()),
                missing: row.get::<Vec<String>>(5)?.unwrap_or_default(),
                state: row.get::<String>(6)?.unwrap_or_default(),
                process: row.get::<i32>(7)?,
            };
            Ok(row.get::<pg_sys::Oid>(1)?.map(|owner| (owner, known)))
        })
    }));
    let Some((owner, known)) = found else {
        OrochiError::NoSuchObject {
            what: format!("pipeline {pipeline} does not exist"),
            hint: "orochi.pipelines lists them.",
        }
        .raise()
    };
    if !server::has_rights_of(owner) {
        OrochiError::Forbidden { what: format!("must be owner of pipeline {pipeline}") }.raise();
    }
    known
}

impl Known {
    /// Ends the process when the current transaction is committed. What it has begun is rolled back.
    fn end_process(&self) {
        if let Some(pid) = self.process {
            register_xact_callback(PgXactCallbackEvent::Commit, move || end(pid));
        }
    }

    /// Ends it at once. Should the transaction be rolled back, it is started again.
    fn end_process_now(&self) {
        self.process.into_iter().for_each(end);
    }

    /// Says that a pipeline cannot run yet.
    fn warn(&self, pipeline: i64) {
        if !self.missing.is_empty() {
            let what = format!("pipeline {pipeline} lacks options: {}", self.missing.join(", "));
            ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, what, "orochi")
                .set_hint("It runs as soon as orochi.alter_pipeline() has added them.")
                .report(PgLogLevel::WARNING);
        }
    }
}

fn end(pid: i32) {
    if server::process::background_worker_kind(pid).as_deref() == Some(process::KIND) {
        server::process::terminate(pid);
    }
}

/// Wants a pipeline to be in a state; `from` lists those that it may be in now.
fn change(pipeline: i64, state: &str, from: &[&str]) -> Known {
    let known = find(pipeline);
    if known.state == state {
        return known;
    }
    if !from.contains(&known.state.as_str()) {
        OrochiError::NotDone {
            what: format!("pipeline {pipeline} is not {}", from.join(" or ")),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("It is {}.", known.state),
            hint: Some("orochi.start_pipeline() starts it."),
        }
        .raise();
    }
    let statement = "UPDATE orochi_internal.pipeline SET state = $2, wanted_at = clock_timestamp(), next_start = clock_timestamp(), trouble = NULL, trouble_at = NULL,
        waiting = false WHERE pipeline_id = $1";
    done(as_keeper(|| Spi::run_with_args(statement, &[pipeline.into(), state.into()])));
    if state == "running" {
        workers::ask_at_commit();
    } else {
        known.end_process();
    }
    known
}

/// Has a pipeline run from now on, also after the server has been restarted. It goes on where it was.
#[pg_extern(volatile, parallel_unsafe)]
fn start_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.start_pipeline()");
    change(pipeline_id, "running", &["created", "stopped", "paused"]).warn(pipeline_id);
}

/// Has a pipeline rest for a while.
#[pg_extern(volatile, parallel_unsafe)]
fn pause_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.pause_pipeline()");
    change(pipeline_id, "paused", &["running"]);
}

/// Has a pipeline go on that was paused.
#[pg_extern(volatile, parallel_unsafe)]
fn resume_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.resume_pipeline()");
    change(pipeline_id, "running", &["paused"]).warn(pipeline_id);
}

/// Ends a pipeline until it is started again.
#[pg_extern(volatile, parallel_unsafe)]
fn stop_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.stop_pipeline()");
    change(pipeline_id, "stopped", &["running", "paused", "created"]);
}

/// Changes options of a pipeline. Those that are not named stay, those that are null go.
#[pg_extern(volatile, parallel_unsafe)]
fn alter_pipeline(pipeline_id: i64, options: JsonbArgument) {
    server::forbid_if_read_only(c"orochi.alter_pipeline()");
    let (pipeline, given) = (pipeline_id, options.parse("options").or_raise());
    let known = find(pipeline);
    let changed = known.options.changed(known.source, known.format, &given).unwrap_or_else(invalid);
    let changed = self::options(known.source, known.format, &changed.to_value());
    let missing = changed.missing(known.source, known.format);
    let statement = "UPDATE orochi_internal.pipeline SET options = $2, missing = $3, next_start = clock_timestamp(), trouble = NULL, trouble_at = NULL WHERE pipeline_id = $1";
    let arguments = [pipeline.into(), JsonB(changed.to_value()).into(), missing.into()];
    done(as_keeper(|| Spi::run_with_args(statement, &arguments)));
    known.end_process();
    workers::ask_at_commit();
}

/// Removes a pipeline with its dead letters. The rows that it has written stay.
#[pg_extern(volatile, parallel_unsafe)]
fn drop_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.drop_pipeline()");
    let known = find(pipeline_id);
    // It may hold the pipeline, and wait for this session.
    known.end_process_now();
    done(as_keeper(|| {
        Spi::run_with_args("DELETE FROM orochi_internal.pipeline WHERE pipeline_id = $1", &[pipeline_id.into()])
    }));
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.alter_pipeline(bigint, jsonb) IS 'changes options of a pipeline';
COMMENT ON FUNCTION orochi.start_pipeline(bigint) IS 'has a pipeline run from now on';
COMMENT ON FUNCTION orochi.pause_pipeline(bigint) IS 'has a pipeline rest for a while';
COMMENT ON FUNCTION orochi.resume_pipeline(bigint) IS 'has a pipeline go on that was paused';
COMMENT ON FUNCTION orochi.stop_pipeline(bigint) IS 'ends a pipeline until it is started again';
COMMENT ON FUNCTION orochi.drop_pipeline(bigint) IS 'removes a pipeline with its dead letters';
"#,
    name = "pipeline_functions",
    requires = [alter_pipeline, start_pipeline, pause_pipeline, resume_pipeline, stop_pipeline, drop_pipeline]
);
extension_sql_file!(
    "schema.sql",
    name = "pipelines",
    requires = ["internal_schema", "jobs", pipeline_lives, create_pipeline]
);

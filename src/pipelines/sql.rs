//! SQL functions that create, alter, start, stop and drop pipelines.

use super::catalog::{self, Definition, invalid};
use super::remote::{self, PIPELINES};
use super::write::ArrivalOrder;
use super::{change_state, process, warnings};
use crate::audit::{self, Effect, Operation};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant;
use crate::cluster::session::hosted::forward;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::pg_sys::Oid;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::types::jsonb::JsonbArgument;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use crate::workers;
use orochi_formats::Encoding;
use orochi_formats::options::{OptionError, Options, SourceType};
use pgrx::callbacks::{PgXactCallbackEvent, register_xact_callback};
use pgrx::datum::JsonB;
use pgrx::prelude::*;
use serde_json::json;
use std::time::{Duration, Instant};

const WORKER_EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Checks what the options refer to: the encoding, and the target's columns.
fn validate(definition: &Definition) {
    if let Some(encoding) = definition.options.text("encoding").filter(|name| !Encoding::is_known(name)) {
        invalid::<()>(OptionError {
            what: format!("unknown encoding \"{encoding}\""),
            hint: "Use the name of a PostgreSQL encoding, or UTF-16.".into(),
        });
    }
    // A standby or another node with an older library would misread these.
    let has_topic_list = definition.options.json("topic").is_some_and(serde_json::Value::is_array);
    if (has_topic_list || definition.options.flag("commit_offsets").is_some()) && map::cluster_version() < Version::V4 {
        OrochiError::Unsupported {
            what: "a list of topics and option \"commit_offsets\" require cluster version 4".into(),
            hint: Some("Upgrade all nodes, and call orochi.finalize_upgrade()."),
        }
        .raise();
    }
    if definition.options.has_transform() {
        definition.inspect(super::transform::note_array_bounds);
        change_state::window(&definition.options);
    }
}

/// Creates a pipeline owned by the current user, without starting it.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.create_pipeline(name text, source_type text, target regclass, format text, options jsonb, OUT pipeline_id bigint) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.create_pipeline(text, text, regclass, text, jsonb) IS 'creates a pipeline that loads a table from files, Kafka or S3';
"#)]
fn create_pipeline(
    name: NotNull<&str>,
    source: NotNull<&str>,
    target: NotNull<RegClass>,
    format_name: NotNull<&str>,
    given: NotNull<JsonbArgument>,
) -> i64 {
    server::forbid_if_read_only(c"orochi.create_pipeline()");
    super::target_ddl::drop_orphan(name.0, None);
    audit::transactional("create_pipeline", |operation| {
        operation.object(name.0).hides_message = true;
        let (source, format) = catalog::kinds(source.0, format_name.0).unwrap_or_else(invalid);
        format.check_source(source).map_err(|what| OrochiError::Unsupported { what, hint: None }).or_raise();
        let options = Options::check(source, format, &given.0.parse("options").or_raise()).unwrap_or_else(invalid);
        let user = server::current_user();
        if !server::can_log_in(user) {
            OrochiError::Forbidden { what: "the owner of a pipeline must be permitted to log in".into() }.raise();
        }
        check_target(target.0.0);
        if source == SourceType::Kafka && !catalog::may_connect() {
            OrochiError::OperationFailed {
                what: format!("permission denied to create Kafka pipeline \"{}\"", name.0),
                sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
                detail: format!(
                    "Only roles with privileges of role {} may make the server connect to a broker.",
                    catalog::CONNECTING_ROLES
                ),
                hint: Some("Grant one of these roles to the pipeline's owner."),
            }
            .raise();
        }
        validate(&Definition {
            name: name.0.into(),
            owner: user,
            source,
            target: target.0.0,
            format,
            options: options.clone(),
        });
        remote::reserve_name(name.0, Distribution::of(target.0.0).is_some());
        let missing = options.missing(source, format);
        let statement =
            "INSERT INTO orochi_internal.pipeline (name, owner, source_type, target, format, options, missing, pipeline_id)
        VALUES ($1, $2::regrole, $3, $4::regclass, $5, $6, $7, $8) ON CONFLICT (name) DO NOTHING RETURNING pipeline_id";
        let arguments = [
            name.0.into(),
            user.into(),
            source.name().into(),
            target.0.0.into(),
            format.name().into(),
            JsonB(options.to_value()).into(),
            missing.into(),
            PIPELINES.allocate().into(),
        ];
        server::begin_writing();
        let id: i64 = catalog::query(statement, &arguments, |row| row.get(1)).pop().flatten().unwrap_or_else(|| {
            OrochiError::DuplicateObject { what: format!("pipeline \"{}\" already exists", name.0) }.raise()
        });
        let target = relations::sql_name(target.0.0);
        operation.details(
            json!({"pipeline_id": id, "source_type": source.name(), "format": format.name(), "target": target}),
        );
        id
    })
}

/// Raises an error unless the current user may insert rows into a table.
fn check_target(target: Oid) {
    let table = OpenRel::table(target, LockMode::AccessShare);
    let query = "SELECT pg_catalog.has_any_column_privilege($1, 'INSERT')";
    let allowed = server::with_system_names(|| spi::execute_one::<bool>(query, &[target.into()]));
    if allowed != Some(true) {
        OrochiError::Forbidden { what: format!("permission denied for table {}", table.rel().name()) }.raise();
    }
}

pub struct Pipeline {
    id: i64,
    pub definition: Definition,
    pub state: String,
    missing: Vec<String>,
    process: Option<i32>,
}

/// Looks up a pipeline. The current user must have its owner's privileges.
pub fn find(id: i64) -> Pipeline {
    read(id, "")
}

/// Locks a pipeline, and runs `body` as an audited operation.
pub fn modify<R>(action: &str, id: i64, body: impl FnOnce(Pipeline, &mut Operation) -> R) -> R {
    audit::transactional(action, |operation| {
        operation.details(json!({"pipeline_id": id}));
        let pipeline = lock(id);
        operation.object(&pipeline.definition.name);
        body(pipeline, operation)
    })
}

/// Looks up a pipeline, and locks it against other changes and against the start of a worker.
pub fn lock(id: i64) -> Pipeline {
    server::begin_writing();
    // pipeline_lives() must see a worker that has started during this transaction.
    catalog::execute("SELECT pg_stat_clear_snapshot()", &[]);
    read(id, "FOR NO KEY UPDATE")
}

fn read(id: i64, locking: &str) -> Pipeline {
    let query = format!(
        "SELECT {}, state, missing, CASE WHEN orochi_internal.pipeline_lives(pid, started_at) THEN pid END
        FROM orochi_internal.pipeline WHERE pipeline_id = $1 AND pg_table_is_visible(target) IS NOT NULL {locking}",
        Definition::COLUMNS
    );
    let mut found = catalog::query(&query, &[id.into()], |row| {
        let definition = Definition::read(row).unwrap_or_else(invalid);
        Pipeline { id, definition, state: row.value(7), missing: row.value(8), process: row.get(9) }
    });
    let Some(pipeline) = found.pop() else {
        OrochiError::NoSuchObject {
            what: format!("pipeline {id} does not exist"),
            hint: "orochi.pipelines lists all pipelines.",
        }
        .raise()
    };
    if !server::has_privileges_of(pipeline.definition.owner) {
        OrochiError::Forbidden { what: format!("must be owner of pipeline {id}") }.raise();
    }
    pipeline
}

impl Pipeline {
    /// Terminates the worker when this transaction commits. Its current batch is rolled back.
    fn end_process(&self) {
        if participant::is_active() {
            // A prepared transaction runs no commit callbacks.
            self.end_process_now();
        } else if let Some(pid) = self.process {
            register_xact_callback(PgXactCallbackEvent::Commit, move || end(pid));
        }
    }

    /// Terminates it at once. It is restarted if this transaction rolls back.
    fn end_process_now(&self) {
        self.process.into_iter().for_each(end);
    }

    /// Terminates the worker and waits for its exit, after which the checkpoints do not move until this transaction ends.
    pub fn restart_worker(&self) {
        self.end_process_now();
        let started = Instant::now();
        while self.process.is_some_and(is_worker) {
            if started.elapsed() > WORKER_EXIT_TIMEOUT {
                OrochiError::OperationFailed {
                    what: format!("could not stop the worker of pipeline {}", self.id),
                    sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                    detail: format!("The worker did not exit within {} seconds.", WORKER_EXIT_TIMEOUT.as_secs()),
                    hint: Some("Check orochi.health() to see what the worker is waiting for."),
                }
                .raise();
            }
            server::process::wait(POLL_INTERVAL);
        }
        let statement = "UPDATE orochi_internal.pipeline SET pid = NULL, next_start = clock_timestamp(),
            trouble = CASE state WHEN 'paused' THEN trouble END, trouble_at = NULL WHERE pipeline_id = $1";
        catalog::execute(statement, &[self.id.into()]);
        workers::ask_at_commit();
    }

    /// Warns about missing options.
    fn warn(&self, pipeline: i64) {
        if !self.missing.is_empty() {
            let what = format!("pipeline {pipeline} is missing required options: {}", self.missing.join(", "));
            ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, what, "orochi")
                .set_hint("Add them with orochi.alter_pipeline(). The pipeline cannot run until then.")
                .report(PgLogLevel::WARNING);
        }
    }
}

fn is_worker(pid: i32) -> bool {
    server::process::background_worker_kind(pid).as_deref() == Some(process::KIND)
}

fn end(pid: i32) {
    if is_worker(pid) {
        server::process::terminate(pid);
    }
}

/// Sets the desired state. `from` lists the states that allow it.
fn change(action: &str, pipeline: i64, state: &str, from: &[&str]) {
    if remote::forwarded(action, pipeline, []) {
        return;
    }
    let known = modify(action, pipeline, |known, operation| {
        if known.state == state {
            operation.effect = Effect::None;
            return known;
        }
        if !from.contains(&known.state.as_str()) {
            OrochiError::OperationFailed {
                what: format!("pipeline {pipeline} is not {}", from.join(" or ")),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail: format!("The pipeline's state is \"{}\".", known.state),
                hint: Some("Start it with orochi.start_pipeline()."),
            }
            .raise();
        }
        let statement = "UPDATE orochi_internal.pipeline SET state = $2, wanted_at = clock_timestamp(), next_start = clock_timestamp(), trouble = NULL, trouble_at = NULL,
        waiting = false WHERE pipeline_id = $1";
        catalog::execute(statement, &[pipeline.into(), state.into()]);
        if state == "running" {
            workers::ask_at_commit();
        } else {
            known.end_process();
        }
        known
    });
    if state == "running" {
        known.warn(pipeline);
    }
}

/// The pipeline keeps running across server restarts.
#[pg_extern(volatile, parallel_unsafe)]
fn start_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.start_pipeline()");
    change("start_pipeline", pipeline_id, "running", &["created", "stopped", "paused"]);
}

#[pg_extern(volatile, parallel_unsafe)]
fn pause_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.pause_pipeline()");
    change("pause_pipeline", pipeline_id, "paused", &["running"]);
}

#[pg_extern(volatile, parallel_unsafe)]
fn resume_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.resume_pipeline()");
    change("resume_pipeline", pipeline_id, "running", &["paused"]);
}

#[pg_extern(volatile, parallel_unsafe)]
fn stop_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.stop_pipeline()");
    change("stop_pipeline", pipeline_id, "stopped", &["running", "paused", "created"]);
}

/// Options that are not named stay, and null removes one.
#[pg_extern(volatile, parallel_unsafe)]
fn alter_pipeline(pipeline_id: i64, options: JsonbArgument) {
    server::forbid_if_read_only(c"orochi.alter_pipeline()");
    if let Some(node) = remote::host(pipeline_id) {
        return forward::call(node, "alter_pipeline", &[pipeline_id.into(), options.into()]);
    }
    let given = options.parse("options").or_raise();
    modify("alter_pipeline", pipeline_id, |mut known, operation| {
        // Errors about options may quote their values.
        operation.hides_message = true;
        let Definition { source, format, .. } = known.definition;
        let changed = known.definition.options.changed(source, format, &given).unwrap_or_else(invalid);
        let names: Vec<_> = given.as_object().into_iter().flat_map(|options| options.keys()).collect();
        operation.details(json!({"options": names}));
        let has_other_keys =
            ["key", "envelope"].into_iter().any(|name| changed.json(name) != known.definition.options.json(name));
        let was_debezium = known.definition.is_debezium();
        let was_insert = known.definition.config().is_some_and(|config| !config.is_upsert);
        let ordered_replays = known.definition.orders_replays();
        known.definition.options = changed.clone();
        validate(&known.definition);
        let orders_replays = known.definition.orders_replays();
        // The order of replays notices a new key by itself.
        let resets_order =
            has_other_keys && (was_debezium || known.definition.is_debezium()) || orders_replays != ordered_replays;
        if resets_order || has_other_keys || changed.text("envelope").is_some() {
            // The old worker must not store its warnings or keys again.
            known.restart_worker();
            warnings::clear(pipeline_id);
        }
        if resets_order {
            change_state::reset(pipeline_id, None);
        }
        if was_insert && orders_replays && catalog::has_change_state() {
            ArrivalOrder::follow_inserts(pipeline_id);
        }
        let missing = changed.missing(source, format);
        let statement = "UPDATE orochi_internal.pipeline SET options = $2, missing = $3, next_start = clock_timestamp(), trouble = NULL, trouble_at = NULL WHERE pipeline_id = $1";
        let arguments = [pipeline_id.into(), JsonB(changed.to_value()).into(), missing.into()];
        catalog::execute(statement, &arguments);
        known.end_process();
        workers::ask_at_commit();
    })
}

/// Removes a pipeline with its dead letters. The rows that it has written stay.
#[pg_extern(volatile, parallel_unsafe)]
fn drop_pipeline(pipeline_id: i64) {
    server::forbid_if_read_only(c"orochi.drop_pipeline()");
    if remote::forwarded("drop_pipeline", pipeline_id, []) {
        return;
    }
    modify("drop_pipeline", pipeline_id, |known, _| {
        // It may hold the pipeline, and wait for this session.
        known.end_process_now();
        catalog::execute("DELETE FROM orochi_internal.pipeline WHERE pipeline_id = $1", &[pipeline_id.into()]);
    })
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.alter_pipeline(bigint, jsonb) IS 'changes the options of a pipeline';
COMMENT ON FUNCTION orochi.start_pipeline(bigint) IS 'starts a pipeline at its checkpoints';
COMMENT ON FUNCTION orochi.pause_pipeline(bigint) IS 'pauses a running pipeline';
COMMENT ON FUNCTION orochi.resume_pipeline(bigint) IS 'resumes a paused pipeline';
COMMENT ON FUNCTION orochi.stop_pipeline(bigint) IS 'stops a pipeline until it is started again';
COMMENT ON FUNCTION orochi.drop_pipeline(bigint) IS 'drops a pipeline with its checkpoints and dead letters';
"#,
    name = "pipeline_functions",
    requires = [alter_pipeline, start_pipeline, pause_pipeline, resume_pipeline, stop_pipeline, drop_pipeline]
);
extension_sql_file!(
    "schema.sql",
    name = "pipelines",
    requires = ["internal_schema", "jobs", pipeline_lives, create_pipeline, remote_pipeline_rows, dead_letter_offset]
);

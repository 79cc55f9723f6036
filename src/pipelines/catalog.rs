//! Reads and writes the tables that describe pipelines. Everything here needs a transaction.

use super::as_superuser;
use super::source::{self, Checkpoint, Checkpoints, Source, Trouble};
use super::transform::{Config, Mapping};
use super::write::Target;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, catalog, server, spi};
use orochi_formats::options::{Format, OptionError, Options, SourceType};
use pgrx::datum::DatumWithOid;
use pgrx::prelude::*;
use std::rc::Rc;

/// Runs a statement as a superuser and returns the number of its rows.
pub fn execute(statement: &str, arguments: &[DatumWithOid]) -> usize {
    as_superuser(|| spi::execute(statement, arguments))
}

/// Runs a query as a superuser. It can write and lock only if the transaction has an ID.
pub fn query<T>(query: &str, arguments: &[DatumWithOid], read: impl Fn(&spi::Row) -> T) -> Vec<T> {
    as_superuser(|| spi::rows(query, arguments, |row| Some(read(row))))
}

/// Whether ALTER EXTENSION has added what lag and replay need.
pub fn is_upgraded() -> bool {
    catalog::relation_exists(Some("orochi_internal"), "pipeline_source_end")
}

/// Whether it has added the state of change streams, warnings, and the headers of dead letters.
pub fn has_change_state() -> bool {
    catalog::relation_exists(Some("orochi_internal"), "pipeline_change_state")
}

/// Whether it has added the reports of unmatched fields and empty columns.
pub fn has_coverage() -> bool {
    catalog::relation_exists(Some("orochi_internal"), "pipeline_coverage")
}

pub struct Definition {
    pub name: String,
    pub owner: Oid,
    pub source: SourceType,
    pub target: Oid,
    pub format: Format,
    pub options: Options,
}

impl Definition {
    /// The first columns of a row for [`Self::read`].
    pub const COLUMNS: &str = "name, owner::oid, source_type, target::oid, format, options";

    pub fn read(row: &spi::Row) -> Result<Self, OptionError> {
        let options = Options::checked(row.get::<pgrx::JsonB>(6).map(|options| options.0).unwrap_or_default());
        let (source, format) = kinds(&row.value::<String>(3), &row.value::<String>(5))?;
        Ok(Self { name: row.value(1), owner: row.value(2), source, target: row.value(4), format, options })
    }

    /// Fails unless the current user may read the source.
    pub fn check_privileges(&self) -> Result<(), Trouble> {
        if self.source == SourceType::Kafka && !may_connect() {
            return Err(Trouble::failing(format!(
                "permission denied to connect to Kafka: the pipeline's owner needs the privileges of role {CONNECTING_ROLES}"
            )));
        }
        if self.options.need_server(self.source) && !server::may_read_files() {
            return Err(Trouble::failing(
                "permission denied to read the source: the pipeline's owner needs the privileges of role pg_read_server_files",
            ));
        }
        Ok(())
    }

    /// `None` if the options are invalid.
    pub fn config(&self) -> Option<Config> {
        Config::parse(&self.options, self.format).ok()
    }

    pub fn is_debezium(&self) -> bool {
        self.config().is_some_and(|config| config.is_debezium)
    }

    pub fn orders_replays(&self) -> bool {
        self.config().is_some_and(|config| config.orders_replays)
    }

    pub fn open_source(&self, fields: Rc<orochi_formats::Fields>) -> Result<Box<dyn Source>, Trouble> {
        let (name, options) = (self.name.clone(), self.options.clone());
        source::open(self.source, source::Context { name, format: self.format, options, fields })
    }

    /// The settings of the owner and the database that affect conversion and expressions. Later ones take precedence.
    pub fn settings(&self) -> Vec<(String, String)> {
        let configured = "SELECT lower(o.option_name), o.option_value FROM pg_db_role_setting s, pg_options_to_table(s.setconfig) o
            WHERE s.setrole IN (0, $1) AND s.setdatabase IN (0, $2) AND lower(o.option_name) IN ('datestyle', 'intervalstyle', 'timezone', 'search_path')
            ORDER BY s.setrole, s.setdatabase";
        let mut settings = query(configured, &[self.owner.into(), server::database::current().into()], |row| {
            (row.value(1), row.value(2))
        });
        settings.extend(self.options.text("dates").map(|order| ("datestyle".into(), order.into())));
        settings
    }

    /// Whether the order of day and month was chosen on purpose. The server's DateStyle may be an installer's default.
    pub fn knows_dates(&self) -> bool {
        self.settings().iter().any(|(name, _)| name == "datestyle")
    }

    /// Locks the target and binds the options to it. The current user must be the owner.
    pub fn with_mapping<R>(&self, lock: LockMode, knows_dates: bool, body: impl FnOnce(&Mapping) -> R) -> R {
        let config = Config::parse(&self.options, self.format).unwrap_or_else(invalid);
        let target = Target::open(self.target, lock);
        let target = if config.is_upsert { target.with_key(config.key.as_deref()) } else { target };
        body(&Mapping::new(&config, &target, knows_dates))
    }

    /// The same in a client's session: as the owner, with the owner's settings, and in a security-restricted operation.
    pub fn inspect<R>(&self, body: impl FnOnce(&Mapping) -> R) -> R {
        let (settings, knows_dates) = (self.settings(), self.knows_dates());
        server::as_owner(self.owner, || {
            let defaults = ["datestyle", "intervalstyle", "timezone"].map(|name| (name.to_owned(), None));
            for (name, value) in
                defaults.into_iter().chain(settings.into_iter().map(|(name, value)| (name, Some(value))))
            {
                spi::one::<String>("SELECT pg_catalog.set_config($1, $2, true)", &[name.into(), value.into()]);
            }
            self.with_mapping(LockMode::AccessShare, knows_dates, body)
        })
    }
}

/// The roles of [`may_connect`], for messages.
pub const CONNECTING_ROLES: &str = "pg_create_subscription (PostgreSQL 16 or later) or pg_read_server_files";

/// Whether the current user may make the server connect to an address of the user's choice.
pub fn may_connect() -> bool {
    // The role is missing before PostgreSQL 16, where its name is reserved.
    let is_subscriber = "SELECT WHERE pg_has_role($1, to_regrole('pg_create_subscription')::oid, 'USAGE')";
    server::may_read_files() || !query(is_subscriber, &[server::current_user().into()], |_| ()).is_empty()
}

/// Parses the names of a source type and a format.
pub fn kinds(source: &str, format: &str) -> Result<(SourceType, Format), OptionError> {
    let unknown = |kind, name, valid| OptionError {
        what: format!("unknown {kind} \"{name}\""),
        hint: format!("Valid {kind}s are {valid}."),
    };
    Ok((
        SourceType::named(source).ok_or_else(|| unknown("source type", source, "file, kafka and s3"))?,
        Format::named(format).ok_or_else(|| unknown("format", format, "json, csv, parquet and avro"))?,
    ))
}

pub fn invalid<T>(error: OptionError) -> T {
    OrochiError::InvalidOption { what: error.what, hint: error.hint }.raise()
}

pub fn checkpoints(pipeline: i64) -> Checkpoints {
    let stored = "SELECT source, position, mark FROM orochi_internal.pipeline_checkpoint WHERE pipeline_id = $1";
    Checkpoints::from_iter(query(stored, &[pipeline.into()], |row| {
        (row.value(1), Checkpoint { position: row.value(2), mark: row.get(3) })
    }))
}

/// What one transaction adds to a source's statistics.
#[derive(Default, Clone, Copy)]
pub struct Counts {
    pub messages: usize,
    pub rows: usize,
    pub rejected: usize,
    pub bytes: usize,
}

pub struct Progress {
    pub source: String,
    pub checkpoint: Checkpoint,
    pub counts: Counts,
}

/// Stores checkpoints. Raises an error unless this process still runs the pipeline and the stored positions are those in `before`.
pub fn advance(pipeline: i64, before: &Checkpoints, progress: &[Progress]) {
    let describe = |Progress { source, checkpoint, counts }: &Progress| {
        serde_json::json!({
            "source": source, "position": checkpoint.position, "mark": checkpoint.mark, "previous": before.get(source).map(|known| known.position),
            "messages": counts.messages, "rows": counts.rows, "rejected": counts.rejected, "bytes": counts.bytes,
        })
    };
    let arguments = [pipeline.into(), pgrx::JsonB(progress.iter().map(describe).collect()).into()];
    if execute("SELECT WHERE orochi_internal.advance_pipeline($1, $2)", &arguments) == 0 {
        superseded(format!("pipeline {pipeline} was stopped or is run by another process"));
    }
}

/// Aborts a batch that conflicts with a concurrent change.
pub fn superseded(what: String) -> ! {
    let sqlstate = PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
    OrochiError::OperationFailed { what, sqlstate, detail: "The current batch was rolled back.".into(), hint: None }
        .raise()
}

/// Stores the end positions that lag is measured against.
pub fn store_ends(pipeline: i64, ends: &std::collections::HashMap<String, i64>) {
    let statement = "INSERT INTO orochi_internal.pipeline_source_end AS e (pipeline_id, source, position) SELECT $1, * FROM unnest($2, $3)
        ON CONFLICT (pipeline_id, source) DO UPDATE SET position = excluded.position WHERE e.position <> excluded.position";
    let (sources, positions): (Vec<&str>, Vec<i64>) = ends.iter().map(|(source, end)| (source.as_str(), *end)).unzip();
    execute(statement, &[pipeline.into(), sources.into(), positions.into()]);
}

//! The SQL functions that create, change and drop mirrors. `schema.sql` declares them.

use super::catalog::{self, Mirror, State, Table, TableState};
use super::preflight::{Patterns, Preflight};
use super::source::{self, Endpoint, Source, slot};
use super::{errors, membership, remote, supervisor};
use crate::audit::{self, Operation};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server::{self, session_settings, shmem};
use crate::pg::transaction::subtransaction;
use pgrx::datum::DatumWithOid;
use pgrx::pg_extern;
use serde::de::IgnoredAny;
use serde_json::json;

const MAX_NAME_BYTES: usize = 63;

type Names = Vec<Option<String>>;

/// Keeps the statement, which may contain a password, out of the log if `body` fails.
fn hiding_statement<R>(body: impl FnOnce() -> R) -> R {
    server::with_setting(c"log_min_error_statement", Some(c"panic"), body)
}

/// Runs `body` with the settings that the source's expressions and type names were printed for.
fn audited(action: &str, name: &str, body: impl FnOnce(&mut Operation)) {
    audit::transactional(action, |operation| {
        let body = || server::with_portable_settings(|| body(operation.object(name)));
        server::with_setting(c"quote_all_identifiers", Some(c"off"), body)
    });
}

/// Calls the function on the mirror's node. There, stops the worker and runs `body`.
fn modify<const N: usize>(
    function: &str,
    name: &str,
    arguments: [DatumWithOid; N],
    body: impl FnOnce(Mirror, &mut Operation),
) {
    server::forbid_if_read_only(c"a change of a mirror");
    if remote::forward::<IgnoredAny, N>(function, name, arguments).is_none() {
        audited(function, name, |operation| {
            let mirror = Mirror::lock(name);
            if mirror.state == State::CutOver && !["drop_mirror", "alter_mirror"].contains(&function) {
                let hint = "Remove it with orochi.drop_mirror().";
                errors::not_ready(format!("cannot change mirror \"{name}\""), "It was cut over.", hint).raise();
            }
            supervisor::restart(&mirror);
            body(mirror, operation);
        });
    }
}

/// Fails unless this database can have a new mirror with this name.
pub fn check_new(name: &str) {
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    } else if !session_settings::equals(c"server_encoding", c"UTF8") {
        let hint = Some("The source may have any encoding.");
        OrochiError::Unsupported { what: "mirrors need a database with encoding UTF8".into(), hint }.raise();
    } else if map::current().or_raise().is_some_and(|map| map.cluster_version < Version::V2) {
        errors::not_ready(
            "cannot create a mirror",
            "The cluster's upgrade is incomplete.",
            "Call orochi.finalize_upgrade().",
        )
        .raise();
    } else if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
        let hint = format!("Use 1 to {MAX_NAME_BYTES} bytes.");
        OrochiError::InvalidOption { what: "invalid mirror name".into(), hint }.raise();
    } else if Mirror::read("name = $1", name.into()).is_some() || remote::host(name).is_some() {
        OrochiError::DuplicateObject { what: format!("mirror \"{name}\" already exists") }.raise();
    }
}

#[pg_extern(sql = false)]
fn create_mirror(
    name: NotNull<&str>,
    connection: NotNull<&str>,
    tables: NotNull<Names>,
    exclude: NotNull<Names>,
    target_schema: Option<&str>,
    publication: Option<&str>,
    allow_unlimited_wal: NotNull<bool>,
) {
    let (name, connection) = (name.0, connection.0);
    let create = |operation: &mut Operation| {
        check_new(name);
        let source = source::without_secrets(connection);
        operation.details(json!({"tables": tables.0}));
        let insert = "INSERT INTO orochi_internal.mirror (name, owner, connection, source, slot, target_schema, publication, table_type)
            VALUES ($1, $2, $3, $4, $5, $6, $7, current_setting('orochi.default_table_type'))";
        let (owner, slot) = (server::current_user(), slot::new_name(name));
        let values = [
            name.into(),
            owner.into(),
            connection.into(),
            source.into(),
            slot.into(),
            target_schema.into(),
            publication.into(),
        ];
        catalog::execute(insert, &values);
        let mirror = Mirror::lock(name);
        let mut preflight = Preflight::connect(&mirror);
        preflight.check_server(allow_unlimited_wal.0);
        preflight.add_tables(&Patterns::parse(&tables.0), &Patterns::parse(&exclude.0));
        supervisor::restart(&mirror);
    };
    hiding_statement(|| {
        server::forbid_if_read_only(c"orochi.create_mirror()");
        audited("create_mirror", name, create);
    });
}

#[pg_extern(sql = false)]
fn alter_mirror(name: NotNull<&str>, connection: NotNull<&str>) {
    let alter = |mirror: Mirror, _: &mut Operation| {
        let source = source::without_secrets(connection.0);
        let endpoint = Endpoint::new(connection.0, mirror.owner);
        let checked = slot::check(&Source::connect(&endpoint), &Source::connect_for_replication(&endpoint), &mirror);
        if let Some(reason) = checked.err().filter(|_| mirror.state != State::CutOver) {
            let hint =
                "Change it back and call orochi.resume_mirror(), or copy all tables again with orochi.resync_mirror().";
            errors::not_ready(format!("mirror \"{}\" cannot continue with this connection", name.0), reason, hint)
                .warn();
        }
        mirror.update("connection = $1, source = $2", &[connection.0.into(), source.into()]);
    };
    hiding_statement(|| modify("alter_mirror", name.0, [connection.0.into()], alter));
}

#[pg_extern(sql = false)]
fn pause_mirror(name: NotNull<&str>) {
    modify("pause_mirror", name.0, [], |mirror, _| {
        mirror.update("state = CASE state WHEN 'failed' THEN state ELSE 'paused' END", &[])
    });
}

#[pg_extern(sql = false)]
fn resume_mirror(name: NotNull<&str>) {
    modify("resume_mirror", name.0, [], |mirror, _| match mirror.applied_lsn {
        None if !mirror.owns_slot => start_over(&mirror),
        _ => mirror.update("state = 'running', error = NULL", &[]),
    });
}

#[pg_extern(sql = false)]
fn add_mirror_tables(name: NotNull<&str>, tables: NotNull<Names>) {
    modify("add_mirror_tables", name.0, [tables.0.clone().into()], |mirror, operation| {
        operation.details(json!({"tables": tables.0}));
        server::as_user(mirror.owner, || {
            Preflight::connect(&mirror).add_tables(&Patterns::parse(&tables.0), &Patterns::default())
        });
    });
}

#[pg_extern(sql = false)]
fn remove_mirror_tables(name: NotNull<&str>, tables: NotNull<Names>) {
    modify("remove_mirror_tables", name.0, [tables.0.clone().into()], |mirror, operation| {
        operation.details(json!({"tables": tables.0}));
        let patterns = Patterns::parse(&tables.0);
        for table in select(&mirror, &patterns, |_| true) {
            membership::release(&table);
            match table.state {
                TableState::Dropped => table.delete(),
                _ => Table { state: TableState::Excluded, target: None, fingerprint: None, problem: None, ..table }
                    .save(),
            }
        }
        patterns.exclude_schemas(&mirror);
    });
}

#[pg_extern(sql = false)]
fn resync_mirror(name: NotNull<&str>, tables: Option<Names>) {
    modify("resync_mirror", name.0, [tables.clone().into()], |mirror, operation| {
        operation.details(json!({"tables": tables}));
        let Some(tables) = &tables else { return start_over(&mirror) };
        if mirror.state == State::Failed {
            let what = format!("cannot resynchronize single tables of mirror \"{}\"", name.0);
            errors::not_ready(what, "All of its tables have missed changes.", "Omit the list of tables.").raise();
        }
        for mut table in select(&mirror, &Patterns::parse(tables), Table::is_mirrored) {
            table.invalidate();
            table.save();
        }
    });
}

fn check_pattern(pattern: Option<&str>) {
    let Some(pattern) = pattern else { OrochiError::NullArgument { argument: "a pattern".into() }.raise() };
    if pattern.replace("\\\\", "").ends_with('\\') {
        let hint = "A LIKE pattern must not end with the escape character.".into();
        OrochiError::InvalidOption { what: format!("invalid pattern \"{pattern}\""), hint }.raise();
    }
}

#[pg_extern(sql = false)]
fn ignore_mirror_definitions(name: NotNull<&str>, patterns: NotNull<Names>) {
    modify("ignore_mirror_definitions", name.0, [patterns.0.clone().into()], |mirror, operation| {
        patterns.0.iter().for_each(|pattern| check_pattern(pattern.as_deref()));
        operation.details(json!({"patterns": patterns.0}));
        mirror.update("ignored_definitions = $1", &[patterns.0.clone().into()]);
    });
}

#[pg_extern(sql = false)]
fn ignore_mirror_definition(name: NotNull<&str>, pattern: NotNull<&str>) {
    modify("ignore_mirror_definition", name.0, [pattern.0.into()], |mirror, operation| {
        check_pattern(Some(pattern.0));
        operation.details(json!({"patterns": [pattern.0]}));
        mirror.update(
            "ignored_definitions = array_append(array_remove(ignored_definitions, $1), $1)",
            &[pattern.0.into()],
        );
    });
}

/// Requests a new copy of all tables, with a new slot.
fn start_over(mirror: &Mirror) {
    let endpoint = Endpoint::new(&mirror.connection, mirror.owner);
    let control = Source::connect(&endpoint);
    if slot::is_foreign(&control, mirror) {
        warn_of_leftovers(mirror, SHARED_SLOT.into());
        mirror.update("slot = $1", &[slot::new_name(&mirror.name).into()]);
    }
    // Without the slot, this may be another database, in which OIDs and column numbers mean nothing.
    let is_same_database = slot::Slot::read(&control, &mirror.slot).is_some();
    for mut table in mirror.tables() {
        if table.is_mirrored() {
            table.invalidate();
        }
        if !is_same_database {
            (table.source_oid, table.definition.version.oid) = (0, 0);
            table.definition.types.clear();
        }
        table.save();
    }
    mirror.update("state = 'running', error = NULL, applied_lsn = NULL, owns_slot = true", &[]);
}

fn select(mirror: &Mirror, patterns: &Patterns, is_eligible: fn(&Table) -> bool) -> Vec<Table> {
    let tables = Vec::from_iter(
        mirror.tables().into_iter().filter(|table| is_eligible(table) && patterns.matches(&table.source)),
    );
    if let Some(name) = patterns.names.iter().find(|name| tables.iter().all(|table| table.source != **name)) {
        let what = format!("mirror \"{}\" has no source table {name}", mirror.name);
        OrochiError::NoSuchObject { what, hint: "orochi.mirror_tables lists its tables." }.raise();
    }
    tables
}

#[pg_extern(sql = false)]
fn drop_mirror(name: NotNull<&str>, force: NotNull<bool>) {
    if !participant::is_active() {
        server::forbid_in_transaction_block(c"orochi.drop_mirror()");
    }
    modify("drop_mirror", name.0, [force.0.into()], |mirror, _| {
        if mirror.state != State::CutOver {
            mirror.tables().iter().for_each(membership::release);
        }
        catalog::execute("DELETE FROM orochi_internal.mirror WHERE mirror_id = $1", &[mirror.mirror_id.into()]);
        if let Err(failure) = subtransaction::attempt(|| clean_up(&mirror)) {
            let detail =
                format!("Could not clean up the source: {}. {}", failure.message, failure.detail.unwrap_or_default());
            if !force.0 {
                let (what, hint) = (
                    format!("could not drop mirror \"{}\"", name.0),
                    Some("If the source is gone, pass force => true."),
                );
                OrochiError::OperationFailed { what, sqlstate: failure.sqlstate, detail, hint }.raise();
            }
            warn_of_leftovers(&mirror, detail);
        }
    });
}

fn clean_up(mirror: &Mirror) {
    match mirror.owns_slot.then(|| Source::connect(&Endpoint::new(&mirror.connection, mirror.owner))) {
        Some(control) if !slot::is_foreign(&control, mirror) => slot::clean_up(&control, mirror),
        None if mirror.state == State::CutOver => {}
        _ => warn_of_leftovers(mirror, SHARED_SLOT.into()),
    }
}

const SHARED_SLOT: &str = "Another copy of this database may be using it.";

fn warn_of_leftovers(mirror: &Mirror, detail: String) {
    let hint = "An unused slot retains WAL. Remove it there with pg_drop_replication_slot(), and drop the publication of the same name.";
    errors::not_ready(format!("replication slot \"{}\" is left on the source", mirror.slot), detail, hint).warn();
}

//! Brings a mirror to a new snapshot of its source. That one step serves schema changes, copies and verification.

use super::apply::Lane;
use super::catalog::{Table, TableState};
use super::schema::diff::{self, Damage};
use super::schema::tables::Migration;
use super::schema::{Definition, inheritance, types};
use super::session::{Session, report_activity};
use super::source::catalog::Selection;
use super::source::{LOCAL_LOCK_TIMEOUT, LastCommit, Snapshot, Source, slot};
use super::target::Target;
use super::{errors, guard, membership, settings};
use crate::pg::server::{self, worker};
use crate::pg::transaction::lock_retry::yielding_to_readers;
use std::time::Duration;

/// A long copy or verification takes new snapshots, so that complete tables keep up, and the source can vacuum and discard WAL.
pub const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(60);

/// What happens to one table on the way to the snapshot.
struct Step {
    /// With the new definition.
    table: Table,
    old: Definition,
    damage: Damage,
    needs_primary_key: bool,
}

/// In one transaction: alters the targets, applies the changes up to a new snapshot, and copies the rows that those do not cover.
pub fn synchronize(session: &mut Session) -> Snapshot {
    session.applier = None;
    publish(session);
    report_activity("waiting for the source's running transactions");
    let snapshot = Snapshot::take(&session.endpoint, &session.control, &session.mirror);
    report_activity("synchronizing");
    let mut steps = plan(session, &snapshot);
    let pins = std::mem::take(&mut session.blocks_source_ddl);
    let may_be_copied =
        |step: &&Step| step.table.state == TableState::Resyncing || step.old.version != step.table.definition.version;
    steps.iter().filter(|step| pins && may_be_copied(step)).for_each(|step| snapshot.pin(&step.table));
    let targets = Vec::from_iter(session.mirrored().filter_map(|table| table.target));
    let limit_lock_waits = || {
        if pins {
            server::set_for_transaction(c"lock_timeout", LOCAL_LOCK_TIMEOUT);
        }
    };
    server::transaction(|| {
        limit_lock_waits();
        steps.iter().for_each(|step| types::follow(&step.old, &step.table.definition, &targets));
    });
    let lanes = Vec::from_iter(steps.iter().filter_map(Step::lane));
    let applier = (!lanes.is_empty()).then(|| session.open_stream(lanes, Some(snapshot.position)));
    server::transaction(|| {
        limit_lock_waits();
        steps.iter_mut().filter(|step| step.damage == Damage::All).for_each(Step::clear);
        yielding_to_readers(|| alter_targets(session, &mut steps));
        if applier.is_none() {
            session.mirror.last_commit = Some(LastCommit { position: snapshot.position, time: None });
        }
        let changes = applier.map_or(0, |mut applier| {
            while applier.position < snapshot.position {
                applier.collect(|_| false);
                applier.flush();
            }
            let needs_copy =
                |step: &&mut Step| applier.lanes.get(&step.table.source_oid).is_some_and(|lane| lane.needs_copy);
            steps.iter_mut().filter(needs_copy).for_each(Step::clear);
            session.mirror.last_commit = applier.last_commit.or(session.mirror.last_commit);
            applier.changes
        });
        steps.iter_mut().for_each(|step| step.finish(session, &snapshot));
        snapshot.unpin_all();
        session.tables = session.mirror.tables();
        inheritance::link(&Vec::from_iter(session.mirrored()));
        label_targets(&session.tables);
        session.checkpoint(snapshot.position, Some(snapshot.taken.elapsed()), changes);
    });
    snapshot
}

fn alter_targets(session: &Session, steps: &mut [Step]) {
    // After a deadlock with readers, another order may succeed.
    steps.sort_by_cached_key(|_| server::random::number());
    let altered = steps.iter().filter(|step| step.old.columns != step.table.definition.columns);
    let altered = Vec::from_iter(altered.filter_map(|step| step.table.target));
    let all = session.tables.iter().filter_map(|table| table.target).collect();
    inheritance::unlink(all, &Vec::from_iter(steps.iter().map(|step| &step.table)), &altered);
    steps.iter_mut().for_each(Step::begin);
}

/// A restore may have omitted the labels.
pub fn label_targets(tables: &[Table]) {
    for table in tables.iter().filter(|table| table.is_mirrored()) {
        guard::set(
            Target::require(table),
            Some(if table.state == TableState::Copying { guard::COPYING } else { guard::READY }),
        );
    }
}

/// Tables must be published before the snapshot that copies them.
fn publish(session: &mut Session) {
    let definitions = Selection::all(&session.mirror, &session.tables).definitions(&session.control);
    session.tables = server::transaction(|| {
        membership::follow(&session.mirror, &definitions);
        session.mirror.tables()
    });
    let is_sound =
        |table: &&Table| definitions.iter().any(|it| it.version.oid == table.source_oid && it.problems.is_empty());
    // A table that has lost its replica identity leaves the publication, so that the source can update it again.
    let sound = Vec::from_iter(session.mirrored().filter(is_sound));
    session.or_stop(slot::publish(&session.control, &session.mirror, &sound));
    definitions
        .iter()
        .filter(|it| session.mirrored().any(|table| table.source_oid == it.version.oid))
        .for_each(|it| require_sound(session, it));
}

fn require_sound(session: &Session, definition: &Definition) {
    let problems =
        Vec::from_iter(definition.problems.iter().cloned().chain(inheritance::problem(definition, &session.tables)));
    if !problems.is_empty() {
        let hint = "Repair the source table, or call orochi.remove_mirror_tables().";
        errors::not_ready(format!("cannot mirror table {}", definition.version.name), problems.join("\n"), hint)
            .raise();
    }
}

fn plan(session: &Session, snapshot: &Snapshot) -> Vec<Step> {
    let selection = Selection {
        oids: session.mirrored().map(|table| table.source_oid).collect(),
        ..Selection::none(&session.mirror)
    };
    let definitions = selection.definitions(&snapshot.reader);
    snapshot.unlock();
    // The functions that print expressions use the latest catalog, not the snapshot.
    let latest = selection.versions(&session.control);
    let step = |table: &Table| {
        let is_usable = |it: &&Definition| {
            (it.version.oid, &it.version.name) == (table.source_oid, &table.source)
                && it.membership.is_some()
                && latest.iter().any(|now| (now.oid, &now.fingerprint) == (it.version.oid, &it.version.fingerprint))
        };
        let new = definitions.iter().find(is_usable).unwrap_or_else(|| errors::schema_changed().raise());
        require_sound(session, new);
        let is_streamed = table.is_streamed() && session.mirror.applied_lsn.is_some();
        let damage = if is_streamed { diff::damage(&table.definition, new) } else { Damage::All };
        let (old, fingerprint) = (table.definition.clone(), Some(new.version.fingerprint.clone()));
        Step {
            table: Table { definition: new.clone(), fingerprint, ..table.clone() },
            old,
            damage,
            needs_primary_key: false,
        }
    };
    session.mirrored().map(step).collect()
}

impl Step {
    fn lane(&self) -> Option<Lane> {
        (self.damage != Damage::All)
            .then(|| Lane::new(self.table.clone(), Some(self.old.clone()), self.damage != Damage::None))
    }

    fn migrate<R>(&self, body: impl FnOnce(Migration) -> R) -> R {
        Target::write(&self.table, |target| {
            body(Migration { target: target.oid, old: &self.old, new: &self.table.definition })
        })
    }

    fn clear(&mut self) {
        Target::write(&self.table, |target| target.delete("true"));
        self.table.invalidate();
        self.damage = Damage::All;
    }

    fn begin(&mut self) {
        self.needs_primary_key = self.migrate(|migration| migration.begin(self.damage == Damage::All));
    }

    fn finish(&mut self, session: &Session, snapshot: &Snapshot) {
        let table = &self.table;
        let copy = |condition: &str| {
            snapshot.read(&session.control, &session.mirror, table, |reader| copy(reader, table, condition))
        };
        if let Damage::Rows(condition) = &self.damage {
            Target::write(table, |target| target.delete(condition));
            copy(&format!("({condition}) AND {}", slice_condition(table, "<=", table.copied_through)));
        } else if table.state == TableState::Resyncing {
            (self.table.rows_copied, self.table.state) = (copy("true"), TableState::Ready);
        }
        if self.old.version != self.table.definition.version || self.old.columns != self.table.definition.columns {
            yielding_to_readers(|| self.migrate(|migration| migration.finish(self.needs_primary_key)));
        }
        self.table.save();
    }
}

fn copy(reader: &Source, table: &Table, condition: &str) -> u64 {
    report_activity(format!("copying {}", table.source));
    Target::write(table, |target| {
        let definition = &table.definition;
        target.require_columns(definition);
        let (columns, source) = (definition.sql_columns(), definition.sql_source());
        reader.run(&format!(
            "COPY (SELECT {columns} FROM {source} WHERE {condition} AND {}) TO STDOUT",
            target.retained()
        ));
        target.copy(definition, |buffer| reader.read_row(buffer))
    })
}

/// Commits slices of the initial copy, until it is complete or the snapshot is too old. The mirror must be at the snapshot.
pub fn continue_copy(session: &mut Session, snapshot: &Snapshot) {
    let started = std::time::Instant::now();
    // Under heavy load, catching up must not take most of the time.
    let duration = MAX_SNAPSHOT_AGE.max(snapshot.taken.elapsed() * 4);
    while let Some(index) = session.tables.iter().position(|table| table.state == TableState::Copying)
        && started.elapsed() < duration
    {
        worker::reload_settings();
        server::transaction(|| {
            let table = &session.tables[index];
            let (end, rows) = snapshot.read(&session.control, &session.mirror, table, |reader| {
                let end = slice_end(reader, table);
                let bounds = [slice_condition(table, ">", table.copied_through), slice_condition(table, "<=", end)];
                (end, copy(reader, table, &bounds.join(" AND ")))
            });
            let table = &mut session.tables[index];
            (table.copied_through, table.rows_copied) = (end, table.rows_copied + rows);
            if end.is_none() {
                table.state = TableState::Ready;
                guard::set(Target::require(table), Some(guard::READY));
            }
            table.save();
            session.measure();
            session.mirror.update("error = NULL", &[]);
        });
    }
}

fn slice_condition(table: &Table, operator: &str, bound: Option<i64>) -> String {
    let found = table.definition.slice_column().zip(bound);
    found.map_or("true".into(), |(column, bound)| format!("{} {operator} '{bound}'::bigint", column.sql()))
}

/// The last key of the next slice, assuming evenly distributed keys. `None` if it takes the rest of the table.
fn slice_end(reader: &Source, table: &Table) -> Option<i64> {
    let (key, source) = (table.definition.slice_column()?.sql(), table.definition.sql_source());
    let query = format!(
        "SELECT json_build_array(min({key}), (SELECT min({key}) FROM {source} WHERE {}), max({key}),
            (SELECT coalesce(sum(pg_table_size(relid)), pg_table_size($1::regclass)) FROM pg_partition_tree($1::regclass))) FROM {source}",
        slice_condition(table, ">", table.copied_through)
    );
    let (first, next, last, bytes): (Option<i64>, Option<i64>, Option<i64>, u64) =
        reader.value(&query, &[&table.source_oid.to_string()]);
    let width = last?.abs_diff(first?) / bytes.div_ceil(settings::copy_slice()).max(1);
    next?.checked_add_unsigned(width).filter(|end| Some(*end) < last)
}

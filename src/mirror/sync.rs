//! Brings a mirror to the current state of its source. That one step serves schema changes, copies and verification.

use super::apply::Lane;
use super::catalog::{Table, TableState};
use super::definitions::{self, Comparison};
use super::schema::diff::{self, Damage};
use super::schema::tables::Migration;
use super::schema::{Definition, inheritance, partitions, types};
use super::session::{Session, report_activity};
use super::source::catalog::Selection;
use super::source::{LOCAL_LOCK_TIMEOUT, LastCommit, Lsn, PendingSnapshot, Snapshot, Source, slot};
use super::target::Target;
use super::{errors, guard, membership, settings, suspension};
use crate::pg::server::{self, owner_code, worker};
use crate::pg::transaction::lock_retry::yielding_to_readers;
use std::time::{Duration, Instant};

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

/// Follows the source's DDL. Returns a snapshot if tables have to be copied, since only that waits for the source's transactions.
pub fn synchronize(session: &mut Session) -> Option<Snapshot> {
    let definitions = publish(session);
    if session.mirror.applied_lsn.is_some() && needing_copy(session, &definitions).is_empty() {
        advance(session, None);
        return None;
    }
    Some(advance_to_snapshot(session, &definitions))
}

/// Like [`synchronize`], but always takes a snapshot.
pub fn to_snapshot(session: &mut Session) -> Snapshot {
    let definitions = publish(session);
    advance_to_snapshot(session, &definitions)
}

fn damage(session: &Session, table: &Table, new: &Definition) -> Damage {
    let is_streamed =
        table.is_streamed() && session.mirror.applied_lsn.is_some() && !session.retry.damaged.contains(&table.table_id);
    if is_streamed { diff::damage(&table.definition, new) } else { Damage::All }
}

/// The tables that need rows from a snapshot, each with whether it can follow the stream until then.
fn needing_copy(session: &Session, definitions: &[Definition]) -> Vec<(Table, bool)> {
    let is_intact = |table: &Table| {
        definitions.iter().any(|it| it.version.oid == table.source_oid && damage(session, table, it) == Damage::None)
    };
    let tables = session.active().map(|table| (table, is_intact(table)));
    tables
        .filter(|(table, is_intact)| table.is_incomplete() || !is_intact)
        .map(|(table, is_intact)| (table.clone(), is_intact))
        .collect()
}

/// While a long transaction on the source delays the snapshot, the tables that do not need it go on.
fn advance_to_snapshot(session: &mut Session, definitions: &[Definition]) -> Snapshot {
    const ACTIVITY: &str = "waiting for the source's running transactions";
    let mut waiting = Vec::from_iter(needing_copy(session, definitions).into_iter().filter(|it| !it.1).map(|it| it.0));
    let limit = waiting.iter().map(suspension::max_wait).max().unwrap_or(Duration::from_secs(1));
    let has_others = session.active().count() > waiting.len();
    let (started, mut is_streaming) = (Instant::now(), false);
    let pending = PendingSnapshot::start(&session.endpoint, &session.control, &session.mirror);
    while !pending.is_ready() {
        report_activity(ACTIVITY);
        if started.elapsed() < limit || !has_others || !pending.is_blocked(&session.control) {
            continue;
        } else if std::mem::replace(&mut is_streaming, true) {
            session.apply_batch(None, Some(&pending));
            continue;
        }
        session.tables = server::transaction(|| {
            let cause = "its copy needs a snapshot, for which the write transactions on the source's server must end.";
            waiting.iter_mut().for_each(|table| suspension::suspend(table, true, cause));
            session.mirror.tables()
        });
        advance(session, None);
    }
    session.applier = None;
    let snapshot = pending.finish(&session.endpoint);
    if Some(snapshot.position) < session.mirror.applied_lsn {
        errors::schema_changed().raise();
    }
    advance(session, Some(&snapshot));
    snapshot
}

/// In one transaction: alters the targets, applies the changes up to the snapshot or to the present, and copies the rows that those do not cover.
fn advance(session: &mut Session, snapshot: Option<&Snapshot>) {
    report_activity("synchronizing");
    let (mut steps, position) = plan(session, snapshot);
    let taken = snapshot.map_or_else(Instant::now, |it| it.taken);
    let pinned = snapshot.filter(|_| std::mem::take(&mut session.retry.blocks_source_ddl));
    for step in steps.iter().filter(|step| step.table.state == TableState::Resyncing || step.is_altered()) {
        pinned.iter().for_each(|snapshot| snapshot.pin(&step.table));
    }
    let targets = Vec::from_iter(session.mirrored().filter_map(|table| table.target));
    server::transaction(|| {
        for Step { old, table, .. } in &steps {
            Target::require(table);
            suspension::with_limited_wait(table, || types::follow(old, &table.definition, &targets));
        }
    });
    let lanes = Vec::from_iter(steps.iter().filter_map(|step| step.lane(snapshot.is_some())));
    let applier = (!lanes.is_empty()).then(|| session.open_stream(lanes, Some(position)));
    server::transaction(|| {
        if pinned.is_some() {
            server::set_for_transaction(c"lock_timeout", LOCAL_LOCK_TIMEOUT);
        }
        let mut comparison = Comparison::of_shared(&session.mirror, &session.tables, &session.control);
        alter_targets(session, &mut steps, comparison.as_mut());
        let (mut last_commit, mut changes) = (Some(LastCommit { position, time: None }), 0);
        if let Some(mut applier) = applier {
            while applier.position < position {
                applier.collect(|_| false);
                applier.flush();
            }
            for step in steps
                .iter_mut()
                .filter(|step| applier.lanes.get(&step.table.source_oid).is_some_and(|lane| lane.needs_copy))
            {
                if snapshot.is_none() {
                    session.retry.damaged.insert(step.table.table_id);
                    errors::schema_changed().raise();
                }
                step.clear();
            }
            (last_commit, changes) = (applier.last_commit.or(session.mirror.last_commit), applier.changes);
        }
        steps.iter_mut().for_each(|step| step.finish(session, snapshot));
        snapshot.into_iter().for_each(Snapshot::unpin_all);
        inheritance::link(&session.mirror.tables().iter().filter(|it| it.is_mirrored()).collect::<Vec<_>>());
        comparison.iter_mut().for_each(|comparison| follow_definitions(comparison, &steps));
        for Step { table, .. } in &steps {
            suspension::blame(table, || table.definition.types.iter().for_each(types::Type::require_order));
        }
        if comparison.as_ref().is_none_or(|it| it.is_blocked) {
            session.retry.compared = None;
        }
        let shared = comparison.map(Comparison::into_shared);
        (session.tables, session.mirror.last_commit) = (session.mirror.tables(), last_commit);
        label_targets(&session.tables);
        shared.iter().for_each(|shared| definitions::store(&session.mirror, shared));
        session.checkpoint(position, Some(taken.elapsed()), changes);
    });
    session.retry.damaged.clear();
}

fn alter_targets(session: &Session, steps: &mut [Step], mut comparison: Option<&mut Comparison>) {
    steps.iter_mut().filter(|step| step.damage == Damage::All).for_each(Step::clear);
    for step in steps.iter().filter(|step| step.is_altered()) {
        suspension::with_limited_wait(&step.table, || {
            let migration =
                Migration { target: Target::require(&step.table), old: &step.old, new: &step.table.definition };
            let (target, columns) = (migration.target, migration.rebuilt_columns());
            comparison.iter_mut().for_each(|it| it.set_aside(target, &columns, migration.has_new_primary_key()));
        });
    }
    yielding_to_readers(|| {
        // After a deadlock with readers, another order may succeed.
        steps.sort_by_cached_key(|_| server::random::number());
        let altered = steps.iter().filter(|step| step.old.columns != step.table.definition.columns);
        let altered = Vec::from_iter(altered.filter_map(|step| step.table.target));
        // A suspended child stays linked, so that its parent cannot be read without its rows.
        let suspended = session.mirrored().filter(|it| steps.iter().all(|step| step.table.table_id != it.table_id));
        let tables = Vec::from_iter(steps.iter().map(|step| &step.table).chain(suspended));
        inheritance::unlink(session.tables.iter().filter_map(|table| table.target).collect(), &tables, &altered);
        steps.iter_mut().filter(|step| step.is_altered()).for_each(|step| step.begin(session));
    });
    if let Some(comparison) = comparison {
        if steps.iter().any(|step| step.old.columns != step.table.definition.columns || step.needs_primary_key) {
            comparison.refresh();
        }
        comparison.relax();
    }
}

fn follow_definitions(comparison: &mut Comparison, steps: &[Step]) {
    let replaced = steps.iter().filter(|step| step.old.version.oid != step.table.source_oid);
    replaced.filter_map(|step| step.table.target).for_each(|target| comparison.reorder(target));
    comparison.reconcile();
    comparison.check_followed(|table| steps.iter().any(|step| step.table.table_id == table.table_id));
}

/// A restore may have omitted the labels.
pub fn label_targets(tables: &[Table]) {
    for (table, target) in tables.iter().filter(|it| it.is_mirrored()).filter_map(|it| Some((it, Target::find(it)?))) {
        guard::set(target, Some(if table.state == TableState::Copying { guard::COPYING } else { guard::READY }));
    }
}

/// Tables must be published before the snapshot that copies them.
fn publish(session: &mut Session) -> Vec<Definition> {
    session.applier = None;
    let definitions =
        Selection::all(&session.mirror, &session.tables).definitions_since(&session.control, &session.tables);
    session.retry.suspensions.release_due();
    session.tables = server::transaction(|| {
        membership::follow(&session.mirror, &definitions, &session.retry.suspensions);
        session.mirror.tables()
    });
    let find = |table: &Table| definitions.iter().find(|it| it.version.oid == table.source_oid);
    // A table that has lost its replica identity leaves the publication, so that the source can update it again.
    let is_sound = |table: &&Table| {
        find(table).is_some_and(|it| {
            it.problems.is_empty() && (it.membership.is_some() || !session.retry.suspensions.holds(table))
        })
    };
    session.or_stop(slot::publish(
        &session.control,
        &session.mirror,
        &Vec::from_iter(session.mirrored().filter(is_sound)),
    ));
    for table in session.active() {
        suspension::blame(table, || find(table).into_iter().for_each(|it| require_sound(session, it)));
    }
    definitions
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

/// Also returns the position at which the steps' definitions are valid.
fn plan(session: &Session, snapshot: Option<&Snapshot>) -> (Vec<Step>, Lsn) {
    let tables = Vec::from_iter(session.active().filter(|table| snapshot.is_some() || table.is_streamed()));
    let selection =
        Selection { oids: tables.iter().map(|table| table.source_oid).collect(), ..Selection::none(&session.mirror) };
    let definitions = selection.definitions_since(snapshot.map_or(&session.control, |it| &it.reader), &session.tables);
    let step = |table: &Table| {
        let is_usable = |it: &&Definition| {
            (it.version.oid, &it.version.name) == (table.source_oid, &table.source) && it.membership.is_some()
        };
        let new = definitions.iter().find(is_usable).unwrap_or_else(|| errors::schema_changed().raise());
        require_sound(session, new);
        let damage = damage(session, table, new);
        if damage != Damage::None && snapshot.is_none() {
            errors::schema_changed().raise();
        }
        let (old, fingerprint) = (table.definition.clone(), Some(new.version.fingerprint.clone()));
        Step {
            table: Table { definition: new.clone(), fingerprint, ..table.clone() },
            old,
            damage,
            needs_primary_key: false,
        }
    };
    let steps = Vec::from_iter(tables.into_iter().map(|table| suspension::blame(table, || step(table))));
    let position = snapshot.map_or_else(|| session.flush_source(), |it| it.position);
    // DDL whose commit is in the WAL, but not visible yet, still holds its lock.
    for step in steps.iter().filter(|step| snapshot.is_none() && step.is_altered()) {
        let lock = format!("SELECT FROM {} LIMIT 0", step.table.definition.sql_source());
        suspension::blame(&step.table, || session.control.run(&lock));
    }
    // The functions that print expressions use the latest catalog, not the snapshot.
    require_current(session, &steps);
    (steps, position)
}

fn require_current(session: &Session, steps: &[Step]) {
    let oids = steps.iter().map(|step| step.table.source_oid).collect();
    let latest = Selection { oids, ..Selection::none(&session.mirror) }.versions(&session.control);
    for Step { table, .. } in steps {
        if !latest.iter().any(|now| now.oid == table.source_oid && Some(&now.fingerprint) == table.fingerprint.as_ref())
        {
            suspension::blame(table, || errors::schema_changed().raise());
        }
    }
}

impl Step {
    fn is_altered(&self) -> bool {
        let (old, new) = (&self.old, &self.table.definition);
        old.version != new.version || old.columns != new.columns || old.tree != new.tree
    }

    fn lane(&self, has_snapshot: bool) -> Option<Lane> {
        let earlier = (has_snapshot || self.is_altered()).then(|| self.old.clone());
        (self.damage != Damage::All).then(|| Lane::new(self.table.clone(), earlier, self.damage != Damage::None))
    }

    fn migrate<R>(&self, body: impl FnOnce(Migration) -> R) -> R {
        Target::write(&self.table, |target| {
            body(Migration { target: target.oid, old: &self.old, new: &self.table.definition })
        })
    }

    fn clear(&mut self) {
        Target::write(&self.table, |target| target.delete(&self.table.definition, "true"));
        self.table.invalidate();
        self.damage = Damage::All;
    }

    fn begin(&mut self, session: &Session) {
        self.needs_primary_key = self.migrate(|migration| migration.begin(self.damage == Damage::All));
        let (table, target) = (&self.table, Target::require(&self.table));
        let clear = || {
            if let Damage::Rows(condition) = &self.damage {
                Target::write(table, |target| target.delete(&table.definition, condition));
            }
        };
        let follow = || partitions::follow(&session.mirror, target, &self.old, &table.definition, clear);
        suspension::with_limited_wait(table, || owner_code::confine_table(target, follow));
    }

    fn finish(&mut self, session: &Session, snapshot: Option<&Snapshot>) {
        let table = &self.table;
        let copy = |condition: &str| {
            snapshot.map_or(0, |it| {
                it.read(&session.control, &session.mirror, table, |reader| copy(reader, table, condition))
            })
        };
        if let Damage::Rows(condition) = &self.damage {
            Target::write(table, |target| target.delete(&table.definition, condition));
            copy(&format!("({condition}) AND {}", slice_condition(table, "<=", table.copied_through)));
        } else if table.state == TableState::Resyncing {
            (self.table.rows_copied, self.table.state) = (copy("true"), TableState::Ready);
        }
        if self.is_altered() {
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
    let started = Instant::now();
    // Under heavy load, catching up must not take most of the time.
    let duration = MAX_SNAPSHOT_AGE.max(snapshot.taken.elapsed() * 4);
    while let Some(index) = session
        .tables
        .iter()
        .position(|table| table.state == TableState::Copying && !session.retry.suspensions.holds(table))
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
                session.retry.suspensions.remove(table);
                guard::set(Target::require(table), Some(guard::READY));
            }
            table.save();
            session.measure();
            session.clear_error();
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

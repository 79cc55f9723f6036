//! Which source tables a mirror has, as they are created, renamed, replaced and dropped.

use super::catalog::{Mirror, Table, TableState};
use super::schema::{Definition, Version, tables, types};
use super::suspension::Suspensions;
use super::target::Target;
use super::{errors, guard, local, suspension};
use crate::cluster::ddl::call_propagation;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::PgSqlErrorCode;
use std::collections::{BTreeSet, HashMap};

const NOT_A_TABLE: &str = "It is a partition, or not a table.";
const FOREIGN_TABLE: &str = "Another role owns a local table of this name.";

/// Whether the source's tables are as the catalog has recorded them. Those that wait for a copy get their definition with it.
pub fn is_current(tables: &[Table], versions: &[Version]) -> bool {
    let (waiting, others): (Vec<_>, Vec<_>) =
        tables.iter().partition(|it| it.state == TableState::Copying && !it.is_streamed());
    let recorded =
        others.iter().filter_map(|table| Some((table.source_oid, (&table.source, table.fingerprint.as_ref()?))));
    let recorded: HashMap<_, _> = recorded.collect();
    let is_waiting = |version: &Version| {
        !recorded.contains_key(&version.oid)
            && waiting.iter().any(|it| it.source_oid == version.oid || it.source == version.name)
    };
    recorded == versions.iter().filter(|it| !is_waiting(it)).map(|it| (it.oid, (&it.name, &it.fingerprint))).collect()
}

/// Whether a table was skipped because a local partition or view, which is gone now, had its name.
pub fn has_freed_name(mirror: &Mirror, tables: &[Table]) -> bool {
    let was_taken = |problem: &String| problem.contains(NOT_A_TABLE) || problem == FOREIGN_TABLE;
    let mut skipped =
        tables.iter().filter(|it| it.state == TableState::Skipped && it.problem.as_ref().is_some_and(was_taken));
    skipped.any(|it| mirror.local_name(&it.source).local_relation().is_none())
}

/// Binds the mirror's tables to the source's. A name counts more than an OID, so that a table can be replaced by a new one.
pub fn follow(mirror: &Mirror, definitions: &[Definition], suspensions: &Suspensions) {
    let mut unbound = Vec::from_iter(definitions);
    let mut bind =
        |matches: &dyn Fn(&Version) -> bool| Some(unbound.remove(unbound.iter().position(|it| matches(&it.version))?));
    let tables = mirror.tables();
    let excluded = Vec::from_iter(tables.iter().filter(|it| it.state == TableState::Excluded).cloned());
    let by_name = Vec::from_iter(tables.iter().map(|table| bind(&|version| version.name == table.source)));
    for (table, found) in tables.into_iter().zip(by_name) {
        match found.or_else(|| bind(&|version| version.oid == table.source_oid)) {
            Some(_) if suspensions.holds(&table) => {}
            Some(definition) => rebind(mirror, table, definition, &excluded),
            None if table.state == TableState::Skipped => table.delete(),
            None => {
                let state = if table.is_mirrored() { TableState::Dropped } else { table.state };
                // If this fails, the table that it blocks reports the cause.
                if let Some(target) = Target::find(&table) {
                    let detach = || Target::write(&table, |_| tables::detach_row_types(target));
                    _ = subtransaction::attempt(|| server::with_setting(c"lock_timeout", Some(c"100ms"), detach));
                    suspension::take_culprit();
                }
                Table { state, source_oid: 0, fingerprint: None, ..table }.save();
            }
        }
    }
    for definition in unbound {
        let Version { oid, name, .. } = &definition.version;
        let had_its_rows =
            |it: &Table| it.source_oid == *oid || it.definition.tree.iter().any(|member| member.oid == *oid);
        let state = if excluded.iter().any(had_its_rows) { TableState::Excluded } else { TableState::Skipped };
        rebind(mirror, mirror.add_table(name, *oid, state), definition, &excluded);
    }
}

/// A partition that was created and detached between two looks at the source has left no other trace.
fn may_be_detached_from(parent: &Definition, table: &Definition) -> bool {
    let [one, other] =
        [parent, table].map(|it| BTreeSet::from_iter(it.columns.iter().map(|it| (&it.name, it.type_oid))));
    parent.is_partitioned && one == other
}

fn rebind(mirror: &Mirror, mut table: Table, definition: &Definition, excluded: &[Table]) {
    let Version { oid, name, fingerprint, .. } = &definition.version;
    if table.target.is_some() {
        if table.source_oid != *oid {
            table.invalidate();
        } else if table.source != *name {
            suspension::with_limited_wait(&table, || {
                tables::rename(Target::require(&table), &mirror.local_name(&table.source), &mirror.local_name(name))
            });
            table.fingerprint = None;
        } else {
            return;
        }
    } else {
        (table.fingerprint, table.definition) = (Some(fingerprint.clone()), definition.clone());
    }
    (table.source, table.source_oid) = (name.clone(), *oid);
    if table.state == TableState::Skipped {
        // Whoever can create a local table must not get the source's rows by that.
        let is_foreign = "SELECT relowner <> $2 FROM pg_class WHERE oid = to_regclass($1)";
        table.problem = match local::holds(is_foreign, &[mirror.local_name(name).sql().into(), mirror.owner.into()]) {
            true => Some(FOREIGN_TABLE.into()),
            false if excluded.iter().any(|it| may_be_detached_from(&it.definition, definition)) => {
                Some("It has the columns of an excluded table, and may have been its partition.".into())
            }
            false => Some(adopt(mirror, &mut table, definition).join(" ")).filter(|problem| !problem.is_empty()),
        };
    }
    table.save();
}

/// Gives a table its target, or returns all reasons why it cannot have one.
pub fn adopt(mirror: &Mirror, table: &mut Table, definition: &Definition) -> Vec<String> {
    let mut problems = definition.problems.clone();
    let provide = || guard::unprotected(|| provide_target(mirror, definition));
    let provided = match problems.is_empty() {
        true => subtransaction::attempt(provide),
        false => subtransaction::probe(|| server::with_setting(c"lock_timeout", None, provide)),
    };
    match provided {
        Ok(target) if problems.is_empty() => {
            (table.target, table.state, table.definition) = (Some(target), TableState::Copying, definition.clone());
            table.invalidate();
        }
        Ok(_) => {}
        Err(failure) if failure.sqlstate == PgSqlErrorCode::ERRCODE_T_R_DEADLOCK_DETECTED => {
            failure.raise_as(format!("could not add table {}", table.source))
        }
        Err(failure) => {
            let detail = failure.detail.map_or(String::new(), |detail| format!(" {detail}"));
            problems.push(format!("Table {}: {}.{detail}", table.source, failure.message));
        }
    }
    problems
}

fn provide_target(mirror: &Mirror, definition: &Definition) -> Oid {
    let name = mirror.local_name(&definition.version.name);
    server::begin_writing();
    types::provide_extensions(definition);
    types::follow(&Definition::default(), definition, &[]);
    if name.local_relation().is_none() {
        let table_type = std::ffi::CString::new(mirror.table_type.as_str()).ok();
        let create = || tables::create(mirror, &name, definition);
        server::with_setting(c"orochi.default_table_type", table_type.as_deref(), create);
    }
    let target = name.local_relation().unwrap_or_default();
    call_propagation::lock_ddl(target);
    let obstacle = "SELECT CASE WHEN relkind NOT IN ('r', 'p') OR relispartition THEN $2
        WHEN relpersistence <> 'p' THEN 'It is unlogged, so a crash would empty it.'
        WHEN oid IN (SELECT srrelid FROM pg_subscription_rel) THEN 'A subscription writes to it.'
        WHEN relforcerowsecurity AND row_security_active(oid) THEN 'It has FORCE ROW LEVEL SECURITY.' END FROM pg_class WHERE oid = $1";
    let mut obstacles = Vec::from_iter(local::value::<String>(obstacle, &[target.into(), NOT_A_TABLE.into()]));
    if obstacles.is_empty() {
        spi::run(&format!("LOCK TABLE {} IN SHARE ROW EXCLUSIVE MODE", name.sql()));
        obstacles = tables::mismatches(target, definition);
        if guard::get(target).is_some() {
            obstacles.push("It is already mirrored.".into());
        } else if local::holds(&format!("EXISTS (SELECT FROM {})", name.sql()), &[]) {
            obstacles.push("It is not empty.".into());
        }
    }
    if !obstacles.is_empty() {
        errors::not_ready(
            format!("local table {name} cannot be its target"),
            obstacles.join(" "),
            "Drop or rename it.",
        )
        .raise();
    }
    guard::set(target, Some(guard::COPYING));
    target
}

/// Makes a target an ordinary table.
pub fn release(table: &Table) {
    let Some(target) = Target::find(table) else { return };
    if guard::get(target).as_deref() == Some(guard::COPYING) {
        pgrx::warning!("the copy of table {} is incomplete", table.source);
    }
    guard::set(target, None);
}

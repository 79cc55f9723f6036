//! Which source tables a mirror has, as they are created, renamed, replaced and dropped.

use super::catalog::{Mirror, Table, TableState};
use super::schema::{Definition, Version, tables, types};
use super::target::Target;
use super::{errors, guard, local};
use crate::cluster::tables::call_propagation;
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode;
use std::collections::HashMap;

/// Whether the source's tables are as the catalog has recorded them.
pub fn is_current(tables: &[Table], versions: &[Version]) -> bool {
    let recorded =
        tables.iter().filter_map(|table| Some((table.source_oid, (&table.source, table.fingerprint.as_ref()?))));
    let found = versions.iter().map(|version| (version.oid, (&version.name, &version.fingerprint)));
    recorded.collect::<HashMap<_, _>>() == found.collect()
}

/// Binds the mirror's tables to the source's. A name counts more than an OID, so that a table can be replaced by a new one.
pub fn follow(mirror: &Mirror, definitions: &[Definition]) {
    let mut unbound = Vec::from_iter(definitions);
    let mut bind =
        |matches: &dyn Fn(&Version) -> bool| Some(unbound.remove(unbound.iter().position(|it| matches(&it.version))?));
    let tables = mirror.tables();
    let excluded = Vec::from_iter(tables.iter().filter(|it| it.state == TableState::Excluded).map(|it| it.source_oid));
    let by_name = Vec::from_iter(tables.iter().map(|table| bind(&|version| version.name == table.source)));
    for (table, found) in tables.into_iter().zip(by_name) {
        match found.or_else(|| bind(&|version| version.oid == table.source_oid)) {
            Some(definition) => rebind(mirror, table, definition),
            None if table.state == TableState::Skipped => table.delete(),
            None => {
                let state = if table.is_mirrored() { TableState::Dropped } else { table.state };
                Table { state, source_oid: 0, fingerprint: None, ..table }.save();
            }
        }
    }
    for definition in unbound {
        let Version { oid, name, .. } = &definition.version;
        let state = if excluded.contains(oid) { TableState::Excluded } else { TableState::Skipped };
        rebind(mirror, mirror.add_table(name, *oid, state), definition);
    }
}

fn rebind(mirror: &Mirror, mut table: Table, definition: &Definition) {
    let Version { oid, name, fingerprint, .. } = &definition.version;
    if table.target.is_some() {
        if table.source_oid != *oid {
            table.invalidate();
        } else if table.source != *name {
            tables::rename(Target::require(&table), &mirror.local_name(&table.source), &mirror.local_name(name));
            table.fingerprint = None;
        } else {
            return;
        }
    } else {
        table.fingerprint = Some(fingerprint.clone());
    }
    (table.source, table.source_oid) = (name.clone(), *oid);
    if table.state == TableState::Skipped {
        // Whoever can create a local table must not get the source's rows by that.
        let is_foreign = "SELECT relowner <> $2 FROM pg_class WHERE oid = to_regclass($1)";
        table.problem = match local::holds(is_foreign, &[mirror.local_name(name).sql().into(), mirror.owner.into()]) {
            true => Some("Another role owns a local table of this name.".into()),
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
    types::follow(&Definition::default(), definition, &[]);
    if name.local_relation().is_none() {
        let table_type = std::ffi::CString::new(mirror.table_type.as_str()).ok();
        server::with_setting(c"orochi.default_table_type", table_type.as_deref(), || tables::create(&name, definition));
    }
    let target = name.local_relation().unwrap_or_default();
    call_propagation::lock_ddl(target);
    let obstacle = "SELECT CASE WHEN relkind NOT IN ('r', 'p') OR relispartition THEN 'It is a partition, or not a table.'
        WHEN relpersistence <> 'p' THEN 'It is unlogged, so a crash would empty it.'
        WHEN oid IN (SELECT srrelid FROM pg_subscription_rel) THEN 'A subscription writes to it.'
        WHEN relforcerowsecurity AND row_security_active(oid) THEN 'It has FORCE ROW LEVEL SECURITY.' END FROM pg_class WHERE oid = $1";
    let mut obstacles = Vec::from_iter(local::value::<String>(obstacle, &[target.into()]));
    if obstacles.is_empty() {
        local::run(&format!("LOCK TABLE {} IN SHARE ROW EXCLUSIVE MODE", name.sql()));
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

//! Foreign keys between a table that has been converted and one that is still local, so that tables can be converted in any order.
//!
//! A *pending* key exists only on the local table's node and cannot be checked. It stays valid, because triggers on both tables refuse
//! the writes that would need a check. They are named `Orochi_pending_<constraint OID>_<node>_<event>`, which sorts before the key's own
//! triggers. A key from a local table to a reference table works as it is, and an empty local table is left to [`super::waiting`].

use super::obstacles;
use crate::cluster::ddl::ddl_propagation::{self, AllNodes, here};
use crate::cluster::ddl::{SYSTEM, TARGET, key};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::partitioning::moving;
use crate::pg::catalog::constraints;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::prelude::*;
use pgrx::spi::{quote_identifier, quote_literal};

const FUNCTION: &str = "orochi_internal.pending_foreign_key";

/// Finds the trigger function, which an extension that is not yet updated lacks.
const FIND_FUNCTION: &str = "SELECT oid FROM pg_proc WHERE proname = 'pending_foreign_key' AND pronamespace = to_regnamespace('orochi_internal')";

/// The foreign keys between table `$1` and others.
const KEYS: &str = "SELECT oid FROM pg_constraint WHERE $1 IN (conrelid, confrelid) AND confrelid NOT IN (0, conrelid) AND conparentid = 0 ORDER BY oid";

#[derive(Clone, Copy)]
struct ForeignKey {
    oid: Oid,
    referencing: Oid,
    referenced: Oid,
}

fn is_local(table: Oid) -> bool {
    Distribution::of(table).is_none()
}

fn name(table: Oid) -> String {
    OpenRel::table(table, LockMode::AccessShare).rel().sql_name()
}

/// The other table of a key may belong to another role.
fn as_owner_of<R>(table: Oid, body: impl FnOnce() -> R) -> R {
    let owner = OpenRel::table(table, LockMode::AccessShare).rel().owner();
    if server::owns(table) { owner_code::confine(owner, body) } else { server::as_user(owner, body) }
}

impl ForeignKey {
    /// `None` if it has been dropped.
    fn get(oid: Oid) -> Option<Self> {
        Some(Self { oid, referencing: constraints::table(oid)?, referenced: constraints::referenced_table(oid)? })
    }

    fn other_than(self, table: Oid) -> Oid {
        if table == self.referencing { self.referenced } else { self.referencing }
    }

    /// Creates the triggers. `staying` is the table that is local after the conversion.
    fn suspend(self, staying: Oid, nodes: &AllNodes) {
        const IS_CHANGED: &str = "SELECT format('NOT record_image_eq(ROW(%s), ROW(%s))', string_agg('OLD.' || quote_ident(attname), ', '), string_agg('NEW.' || quote_ident(attname), ', '))
            FROM pg_constraint k JOIN pg_attribute ON attrelid = $2 AND attnum = ANY (CASE $2 WHEN conrelid THEN conkey ELSE confkey END) WHERE k.oid = $1";
        let (constraint, node) = (constraints::name(self.oid).unwrap_or_default(), nodes.map.me);
        if spi::column::<Oid>(FIND_FUNCTION, &[]).is_empty() {
            let what = format!("foreign key \"{constraint}\" links the table with local table {}", name(staying));
            OrochiError::Unsupported { what, hint: Some("Run ALTER EXTENSION orochi UPDATE on every node.") }.raise();
        }
        let call = format!("{FUNCTION}({}, {}, {node})", quote_literal(constraint), quote_literal(name(staying)));
        let events = [
            (self.referencing, "insert"),
            (self.referencing, "update"),
            (self.referenced, "delete"),
            (self.referenced, "update"),
        ];
        // TRUNCATE ... CASCADE of a local table would reach only this node's shards.
        for (table, event) in events.into_iter().chain((staying == self.referenced).then_some((staying, "truncate"))) {
            let rows = match event {
                "truncate" => String::new(),
                "update" => format!(
                    "FOR EACH ROW WHEN ({})",
                    spi::one::<String>(IS_CHANGED, &[self.oid.into(), table.into()]).unwrap_or_default()
                ),
                _ => "FOR EACH ROW".into(),
            };
            let trigger = format!("\"Orochi_pending_{}_{node}_{event}\"", self.oid.to_u32());
            let create =
                format!("CREATE TRIGGER {trigger} AFTER {event} ON {} {rows} EXECUTE FUNCTION {call}", name(table));
            as_owner_of(table, || here(|| spi::run(&create)));
            if !is_local(table) {
                as_owner_of(table, || nodes.run(&create, SYSTEM)).or_raise();
            }
        }
    }

    /// Adds the key on the other nodes, which have just got the referenced table.
    fn propagate(self, nodes: &AllNodes) {
        const ADD: &str = "SELECT format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L',
            conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')) FROM pg_constraint WHERE oid = $1";
        obstacles::check_foreign_keys(self.referencing, key::number(self.referencing), &TARGET);
        let add = spi::one::<String>(ADD, &[self.oid.into()]).unwrap_or_default();
        as_owner_of(self.referencing, || nodes.run(&add, SYSTEM).or_raise());
    }
}

/// A trigger for a pending key of this node.
struct Guard {
    table: Oid,
    trigger: String,
    key: Option<ForeignKey>,
}

impl Guard {
    fn all() -> Vec<Self> {
        let Ok(Some(map)) = map::current() else { return Vec::new() };
        let query = format!(
            "SELECT tgrelid, tgname::text FROM pg_depend d JOIN pg_trigger t ON t.oid = d.objid WHERE d.refclassid = 'pg_proc'::regclass
                AND d.refobjid = ({FIND_FUNCTION}) AND d.classid = 'pg_trigger'::regclass AND tgparentid = 0 AND split_part(tgname, '_', 4) = $1"
        );
        let read = |row: &spi::Row| {
            let trigger: String = row.value(2);
            let key = trigger.split('_').nth(2).and_then(|oid| ForeignKey::get(oid.parse::<u32>().ok()?.into()));
            Some(Self { table: row.value(1), trigger, key })
        };
        server::with_system_names(|| spi::rows(&query, &[map.me.to_string().into()], read))
    }

    fn remove(&self) {
        let statement = format!("DROP TRIGGER {} ON {}", quote_identifier(&self.trigger), name(self.table));
        let run = || spi::run(&statement);
        as_owner_of(self.table, || if is_local(self.table) { here(run) } else { run() })
    }
}

fn has_rows(table: Oid) -> bool {
    drop(OpenRel::table(table, LockMode::ShareRowExclusive));
    partition::family(table, LockMode::ShareRowExclusive);
    partition::leaves(table).into_iter().any(moving::has_rows)
}

/// Calls `convert` for each of these locked tables. It makes them distributed ones if `gets_shards`, or else reference tables.
pub fn around(tables: &[Oid], nodes: Option<&AllNodes>, gets_shards: bool, convert: impl Fn(Oid)) {
    let Some(nodes) = nodes else { return tables.iter().copied().for_each(convert) };
    let mut missing = Vec::new();
    for &table in tables {
        Guard::all().iter().filter(|guard| guard.table == table).for_each(Guard::remove);
        let keys = spi::column::<Oid>(KEYS, &[table.into()]).into_iter().filter_map(ForeignKey::get);
        let (pending, completed): (Vec<_>, Vec<_>) = keys.partition(|key| is_local(key.other_than(table)));
        for key in pending.iter().filter(|key| key.referencing == table || gets_shards && has_rows(key.referencing)) {
            key.suspend(key.other_than(table), nodes);
        }
        convert(table);
        missing.extend(completed.into_iter().filter(|key| key.referenced == table));
    }
    // The other nodes validate them, for which they need all partitions.
    missing.iter().for_each(|key| key.propagate(nodes));
    remove_obsolete()
}

/// Calls `make_local` for these locked tables. Their keys from and to the tables that stay distributed become pending.
pub fn around_undistribution(tables: &[Oid], nodes: Option<&AllNodes>, make_local: impl FnOnce()) {
    const OTHER_NODE: &str = "SELECT node FROM pg_trigger, split_part(tgname, '_', 4) node
        WHERE tgrelid = $1 AND starts_with(tgname::text, 'Orochi_pending_') AND node <> $2";
    let Some(nodes) = nodes else { return make_local() };
    let mut pending = Vec::new();
    for &table in tables {
        if let Some(node) = spi::one::<String>(OTHER_NODE, &[table.into(), nodes.map.me.to_string().into()]) {
            let what = format!("a foreign key links table {} with a local table of node {node}", name(table));
            OrochiError::Unsupported { what, hint: Some("Convert the table on that node.") }.raise();
        }
        for key in spi::column::<Oid>(KEYS, &[table.into()]).into_iter().filter_map(ForeignKey::get) {
            let other = key.other_than(table);
            if is_local(other) || tables.contains(&other) {
                continue;
            }
            if other == key.referencing {
                let constraint = quote_identifier(constraints::name(key.oid).unwrap_or_default());
                let drop = format!("ALTER TABLE {} DROP CONSTRAINT {constraint}", name(other));
                as_owner_of(other, || nodes.run(&drop, SYSTEM)).or_raise();
            }
            if other == key.referencing || Distribution::of(other) != Some(Distribution::Reference) {
                pending.push((key, table));
            }
        }
    }
    make_local();
    pending.into_iter().for_each(|(key, table)| key.suspend(table, nodes));
    remove_obsolete()
}

/// Drops the triggers of keys that are gone or no longer pending.
pub fn remove_obsolete() {
    let is_obsolete = |guard: &&Guard| {
        guard.key.is_none_or(|key| is_local(key.referencing) == is_local(key.referenced))
            && (is_local(guard.table) || !ddl_propagation::is_here())
    };
    Guard::all().iter().filter(is_obsolete).for_each(Guard::remove)
}

/// The names of the tables that pending keys link with a table or its partitions.
fn awaited_by(table: Oid) -> Option<String> {
    let members = partition::family(table, LockMode::NoLock);
    let guards = Guard::all().into_iter().filter(|guard| members.contains(&guard.table));
    let names: std::collections::BTreeSet<_> =
        guards.filter_map(|guard| Some(name(guard.key?.other_than(guard.table)))).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

/// Whether a table has pending keys on any node.
pub fn exist(table: Oid) -> bool {
    const GUARDS: &str =
        "SELECT oid FROM pg_trigger WHERE tgrelid = $1 AND starts_with(tgname::text, 'Orochi_pending_')";
    server::with_system_names(|| spi::one::<Oid>(GUARDS, &[table.into()])).is_some()
}

/// Tells the user which tables have to follow one that was converted.
pub fn report(table: Oid) {
    if let Some(others) = awaited_by(table) {
        let (kind, remedy) = if is_local(table) { ("distributed", "local") } else { ("local", "distributed") };
        pgrx::warning!(
            "writes that need a foreign key check between {} and these {kind} tables fail until they are {remedy} too: {others}",
            name(table)
        );
    }
}

/// Raises an error if a table has pending keys.
pub fn forbid(table: Oid) {
    let Some(others) = awaited_by(table) else { return };
    let what = format!("foreign keys link table {} with local tables: {others}", name(table));
    OrochiError::Unsupported { what, hint: Some("Distribute those first, or drop the foreign keys.") }.raise()
}

extension_sql_file!("pending_keys.sql", name = "pending_keys", requires = ["waiting_tables"]);

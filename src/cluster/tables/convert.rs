//! Making a table a distributed one, in place.

use super::ddl_propagation::AllNodes;
use super::elsewhere::Elsewhere;
use super::key::Key;
use super::{AIM, shard, storage, waiting};
use crate::cluster::definition::Distribution;
use crate::partitioning::convert::{drop_default_parameter, partition_table};
use crate::partitioning::moving::{self, Parts};
use crate::partitioning::obstacles;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::HashKey;
use crate::pg::repartition::Strategy;
use crate::pg::{OpenRel, Rel, operator_schemas, server};
use pgrx::pg_sys::{self, Oid};
use pgrx::{Spi, spi};

/// Makes a table one that is partitioned by hash, on all nodes if there are several. The caller has checked permissions, and locked it with ACCESS EXCLUSIVE.
pub fn convert(
    table: Oid,
    key: &Key,
    (shards, group): (u32, String),
    nodes: Option<&AllNodes>,
) -> Result<(), spi::Error> {
    waiting::release(table)?;
    drop_default_parameter(table)?;
    obstacles::check_all(&obstacles::KINDS, table, key.column, &AIM)?;
    let restore = set_aside(table)?;
    obstacles::check(table, key.column, &AIM)?;
    let elsewhere = nodes.map(|nodes| Elsewhere::plan(nodes, table, key.column, (shards, &group))).transpose()?;
    let before = partition_table(table, Strategy::Hash, key.column, c"orochi.create_distributed_table")?;
    Distribution::Hash { shards, group }.set(table);
    // SAFETY: within a function that is not read-only.
    unsafe { pg_sys::CommandCounterIncrement() };
    if nodes.is_some() {
        super::obstacles::check_foreign_keys(table, key.column, &AIM)?;
        waiting::guard()?;
    }
    let method = if before.is_columnar { "columnar" } else { "heap" };
    let is_here = |number| elsewhere.as_ref().is_none_or(|elsewhere| elsewhere.is_here(number));
    let mut parts = Vec::new();
    for number in 0..shards {
        let part = match (is_here(number), &before.rows) {
            // Rows for other nodes are put together first.
            (false, Some(_)) => shard::create(table, method, number),
            (false, None) => pg_sys::InvalidOid,
            (true, _) => {
                let part = shard::create(table, method, number);
                shard::attach(table, part, shards, number)?;
                part
            }
        };
        parts.push(part);
    }
    if let Some(rows) = before.rows {
        let open = OpenRel::table(table, pg_sys::NoLock);
        moving::move_rows(rows.open(), open.rel().owner(), &Shards::new(open.rel(), &parts));
        drop(open);
        rows.discard();
    }
    elsewhere.iter().try_for_each(|elsewhere| elsewhere.make(table, method, &parts))?;
    restore.iter().try_for_each(|statements| server::with_portable_settings(|| Spi::run(statements)))
}

/// Removes what cannot be converted in place, and returns the statements that restore it: storage parameters, NOT VALID constraints,
/// and exclusion constraints, which partitioned tables support since PostgreSQL 17.
fn set_aside(table: Oid) -> Result<Option<String>, spi::Error> {
    let query = format!(
        "SELECT string_agg(format('ALTER TABLE %s %s;', $1, remove), ''), string_agg(format('ALTER TABLE %s %s;', $1, restore), '') FROM (
            SELECT format('RESET (%s)', names), format('SET (%s)', settings) FROM ({}) p (settings, names)
            UNION ALL SELECT format('DROP CONSTRAINT %I', conname),
                format('ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %1$I ON %3$s IS %4$L', conname, pg_get_constraintdef(oid), $1, obj_description(oid, 'pg_constraint'))
            FROM pg_constraint WHERE conrelid = to_regclass($1) AND conparentid = 0 AND (NOT convalidated AND (contype = 'f' OR NOT connoinherit)
                OR contype = 'x' AND current_setting('server_version_num')::int >= 170000)
        ) changes (remove, restore)",
        storage::PARAMETERS
    );
    let name = OpenRel::table(table, pg_sys::NoLock).rel().sql_name();
    server::with_portable_settings(|| {
        let (remove, restore) = Spi::get_two_with_args::<String, String>(&query, &[name.into()])?;
        let restore = restore.map(|statements| operator_schemas::wrap(table, statements));
        remove.iter().try_for_each(|statements| Spi::run(statements)).map(|()| restore)
    })
}

/// The shards of a table by their remainders.
struct Shards<'a> {
    table: Oid,
    key: HashKey<'a>,
    parts: &'a [Oid],
}

impl<'a> Shards<'a> {
    fn new(table: Rel, parts: &'a [Oid]) -> Self {
        let missing = || OrochiError::Internal("the table has no hash key".into());
        Self { table: table.oid(), key: HashKey::of(table).ok_or_else(missing).or_raise(), parts }
    }
}

impl Parts for Shards<'_> {
    fn table(&self) -> Oid {
        self.table
    }

    fn column(&self) -> pg_sys::AttrNumber {
        self.key.column()
    }

    fn number(&self, value: Option<pg_sys::Datum>) -> Option<i64> {
        Some(i64::from(self.key.remainder(value, self.parts.len() as u32)))
    }

    fn find(&self, number: i64) -> (Oid, i64, i64) {
        (self.parts[number as usize], number, number)
    }

    fn refuse(&self, _is_alive: bool) -> ! {
        OrochiError::Internal("a row has no shard".into()).raise()
    }
}

//! Converts a local table to a distributed table in place.

use super::remote_table::RemoteTable;
use super::{dependents, hypertable, pending_keys, shard, waiting};
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::group::GroupRequest;
use crate::cluster::ddl::recreate::{attachments, grantors};
use crate::cluster::ddl::replication::Handover;
use crate::cluster::ddl::unsharded::{self, Rows};
use crate::cluster::ddl::utility::storage;
use crate::cluster::ddl::{SYSTEM, TARGET, here, key};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::sequences;
use crate::partitioning::convert::{drop_default_parameter, partition_table};
use crate::partitioning::moving::{self, Parts};
use crate::partitioning::obstacles::{self, Obstacle};
use crate::partitioning::parts::{self, Conversion};
use crate::partitioning::sys::repartition::Strategy;
use crate::pg::catalog::{label, operator_schemas};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{AttrNumber, Datum, Oid};
use crate::pg::server::owner_code;
use crate::pg::server::shmem;
use crate::pg::{LockMode, OpenRel, server, spi};
use std::ffi::CStr;

pub const FUNCTION: &CStr = c"orochi.create_distributed_table";

/// How a table is to be distributed.
pub struct Layout<'a> {
    /// `None` for a single-shard table.
    pub column: Option<&'a str>,
    pub shards: u32,
    pub group: String,
    pub is_unsharded: bool,
    /// `None` on a single server.
    pub nodes: Option<&'a AllNodes>,
}

impl Layout<'_> {
    /// The number of the distribution column, which differs between partitions; 0 without one.
    pub fn column_in(&self, table: Oid) -> AttrNumber {
        self.column.map_or(0, |name| OpenRel::table(table, LockMode::NoLock).rel().column_number(name))
    }

    pub fn distribution(&self) -> Distribution {
        Distribution::Hash { shards: self.shards, group: self.group.clone() }
    }

    /// The label on a node that has the rows of an unsharded table, or on another.
    pub fn label(&self, rows: Rows) -> String {
        if self.is_unsharded { rows.label(&self.group) } else { self.distribution().to_string() }
    }
}

/// Obstacles for the table that the user has named.
pub const NOT_STANDALONE: Obstacle = Obstacle {
    query: "SELECT relname::text FROM pg_class c WHERE oid = $1 AND $2 >= 0
        AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid OR inhparent = c.oid AND c.relkind <> 'p')",
    problem: "is a partition, or takes part in inheritance",
    hint: "Distribute the partitioned parent, or use a plain table.",
};

/// Obstacles for a partitioned table, at any level.
pub(super) const PARTITIONED: [Obstacle; 2] = [
    Obstacle {
        query: "SELECT relname::text FROM pg_class c JOIN pg_partitioned_table p ON p.partrelid = c.oid
            WHERE c.oid = $1 AND $2 >= 0 AND (p.partstrat = 'h' OR c.relpersistence <> 'p')",
        problem: "is hash-partitioned, temporary or unlogged",
        hint: "Use a logged table that is partitioned by range or list, or not at all.",
    },
    Obstacle {
        query: "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = $1 AND $2 >= 0 AND (inhdetachpending OR EXISTS (
            SELECT FROM pg_seclabel l JOIN pg_partitioned_table p ON p.partrelid = l.objoid WHERE l.objoid = inhrelid AND l.provider = 'orochi_hypertable'))",
        problem: "is a partition that is a hypertable or is being detached",
        hint: "Detach it first.",
    },
];

/// Locks a table of the current user's that is about to be converted.
pub fn lock_local(table: Oid) {
    let open = OpenRel::owned(table, LockMode::AccessExclusive);
    if Distribution::of(table).is_some() {
        OrochiError::DuplicateObject { what: format!("table \"{}\" is already distributed", open.rel().name()) }
            .raise();
    }
}

/// Distributes a local table of the current user's.
pub fn distribute(table: Oid, column: Option<&str>, request: &GroupRequest, nodes: Option<&AllNodes>) {
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    lock_local(table);
    let family = column.map(|name| key::family(OpenRel::table(table, LockMode::NoLock).rel(), name));
    let (shards, group) = request.group(table, family);
    let is_unsharded = column.is_none()
        && unsharded::are_supported()
        && !hypertable::is(table)
        && request.table.filter(|_| request.is_partition).is_none_or(unsharded::is);
    if !is_unsharded || partition::topmost(table).is_some() {
        obstacles::check_all([&NOT_STANDALONE], table, 0, &TARGET);
    }
    let layout = Layout { column, shards, group, is_unsharded, nodes };
    with_hook(table, || convert(table, &layout))
}

/// Runs a change of distribution, confined to the table's owner.
pub fn with_hook(table: Oid, convert: impl Fn()) {
    run_confined(Conversion::Distribution, table, convert)
}

/// The same for any kind of conversion.
pub fn run_confined(kind: Conversion, table: Oid, convert: impl Fn()) {
    owner_code::confine_table(table, || parts::around_conversion(kind, table, &mut &convert));
}

/// Distributes a locked table, and then each of its partitions.
pub fn convert(table: Oid, layout: &Layout) {
    let (mut members, is_hypertable) = (partition::family(table, LockMode::AccessExclusive), hypertable::is(table));
    if is_hypertable {
        members.truncate(1);
    } else if layout.is_unsharded {
        members = unsharded::hierarchy(table);
    }
    let handover = Handover::begin(&members).or_raise();
    // Partitions may have different owners.
    let prepare = |member: &Oid| owner_code::confine_table(*member, || prepare(*member, layout));
    let restore: Vec<_> = here(|| members.iter().map(prepare).collect());
    pending_keys::around(&members, layout.nodes, true, |member| {
        let _scratch = ScratchContext::enter();
        owner_code::confine_table(member, || match is_partitioned(member) {
            _ if layout.is_unsharded => unsharded::distribute(member, layout),
            true if is_hypertable => hypertable::convert(member, layout),
            true => convert_parent(member, layout),
            false => convert_leaf(member, layout),
        })
    });
    for (member, statements) in members.iter().zip(&restore) {
        let run = || statements.iter().for_each(|sql| spi::run(sql));
        owner_code::confine_table(*member, || server::with_portable_settings(run));
    }
    if let Some(nodes) = layout.nodes {
        nodes.run(&attachments::statements(&members), SYSTEM).or_raise();
        grantors::restore_on_others(members.iter().copied().flat_map(sequences::ddl::used_by).collect());
    }
    handover.finish().or_raise();
    waiting::guard();
    dependents::share(&members)
}

/// A crash empties unlogged tables on one node only, which would leave a part of a table, or copies that differ.
pub fn make_logged(table: Oid) {
    const UNLOGGED: &str =
        "SELECT oid::regclass::text FROM pg_class WHERE oid = $1 AND relkind = 'r' AND relpersistence = 'u'";
    let Some(name) = spi::one::<String>(UNLOGGED, &[table.into()]) else { return };
    pgrx::notice!("making unlogged table {name} logged, so that a crash of one node cannot empty a part of it");
    spi::run(&format!("ALTER TABLE {name} SET LOGGED"))
}

pub(super) fn is_partitioned(table: Oid) -> bool {
    OpenRel::table(table, LockMode::NoLock).rel().is_partitioned()
}

/// Checks a table before any rows move. Returns the result of [`set_aside`].
fn prepare(table: Oid, layout: &Layout) -> Option<String> {
    if layout.is_unsharded {
        unsharded::prepare(table);
        return None;
    }
    lock_local(table);
    waiting::release(table);
    drop_default_parameter(table);
    make_logged(table);
    let [ordinary, _, method] = &obstacles::KINDS;
    obstacles::check_all(
        if is_partitioned(table) { PARTITIONED.each_ref() } else { [ordinary, method] },
        table,
        1,
        &TARGET,
    );
    let restore = set_aside(table);
    obstacles::check_definition(table, layout.column_in(table), &TARGET);
    restore
}

/// A range- or list-partitioned table keeps its partition key, and has no shards of its own.
fn convert_parent(table: Oid, layout: &Layout) {
    if layout.column.is_some() {
        label::set(table, layout.column_in(table).into(), definition::PROVIDER, Some(definition::KEY));
    }
    RemoteTable::create(table, layout).finish();
}

fn convert_leaf(table: Oid, layout: &Layout) {
    let before = partition_table(table, Strategy::Hash, layout.column_in(table), FUNCTION);
    let elsewhere = RemoteTable::create(table, layout);
    let method = if before.is_columnar { "columnar" } else { "heap" };
    let mut parts = Vec::new();
    for number in 0..layout.shards {
        // Rows for other nodes are collected here first.
        let is_here = elsewhere.link(number).is_none();
        let part = if is_here || before.rows.is_some() { shard::create(table, method, number) } else { Oid::INVALID };
        if is_here {
            shard::attach(table, part, layout.shards, number);
        }
        parts.push(part);
    }
    if let Some(rows) = before.rows {
        split_rows(rows.open(), table, layout.column_in(table), &parts);
        rows.discard();
    }
    (0..).zip(parts).for_each(|(number, part)| elsewhere.create_shard(number, method, part));
    elsewhere.finish();
}

/// Copies the rows of `source` into one table for each shard of `table`. `column` is the distribution column of `source`.
pub fn split_rows(source: OpenRel, table: Oid, column: AttrNumber, parts: &[Oid]) {
    let open = OpenRel::table(table, LockMode::NoLock);
    let key =
        HashKey::of(open.rel()).ok_or_else(|| OrochiError::Internal("the table has no hash key".into())).or_raise();
    moving::move_rows(source, open.rel().owner(), &Shards { table, key, column, parts });
}

/// Removes what cannot be converted in place, and returns the statements that restore it: storage parameters, NOT VALID checks,
/// and exclusion constraints, which partitioned tables support since PostgreSQL 17.
fn set_aside(table: Oid) -> Option<String> {
    let query = format!(
        "SELECT string_agg(format('ALTER TABLE %s %s;', $1, remove), ''), string_agg(format('ALTER TABLE %s %s;', $1, restore), '') FROM (
            SELECT format('RESET (%s)', names), format('SET (%s)', settings) FROM ({}) p (settings, names)
                WHERE (SELECT relkind FROM pg_class WHERE oid = to_regclass($1)) = 'r'
            UNION ALL SELECT format('DROP CONSTRAINT %I', conname),
                format('ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %1$I ON %3$s IS %4$L', conname, pg_get_constraintdef(oid), $1, obj_description(oid, 'pg_constraint'))
            FROM pg_constraint WHERE conrelid = to_regclass($1) AND conparentid = 0 AND (NOT convalidated AND contype <> 'f' AND NOT connoinherit
                OR contype = 'x' AND current_setting('server_version_num')::int >= 170000)
        ) changes (remove, restore)",
        storage::PARAMETERS
    );
    let name = OpenRel::table(table, LockMode::NoLock).rel().sql_name();
    server::with_portable_settings(|| {
        let [remove, restore] = spi::execute_first(&query, &[name.into()], |row| [row.get::<String>(1), row.get(2)]);
        let restore = restore.map(|statements| operator_schemas::wrap(table, statements));
        remove.iter().for_each(|statements| spi::run(statements));
        restore
    })
}

/// The shards of a table by their remainders.
struct Shards<'a> {
    table: Oid,
    key: HashKey<'a>,
    column: AttrNumber,
    parts: &'a [Oid],
}

impl Parts for Shards<'_> {
    fn table(&self) -> Oid {
        self.table
    }

    fn column(&self) -> AttrNumber {
        self.column
    }

    fn number(&self, value: Option<Datum>) -> Option<i64> {
        Some(i64::from(self.key.remainder(value, self.parts.len() as u32)))
    }

    fn find(&self, number: i64) -> (Oid, i64, i64) {
        (self.parts[number as usize], number, number)
    }

    fn refuse(&self, _is_alive: bool) -> ! {
        OrochiError::Internal("a row has no shard".into()).raise()
    }
}

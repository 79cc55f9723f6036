//! Converts between the two forms of a single-shard table: unsharded, and hash-partitioned by a constant into one shard.
//!
//! Each node converts its own copy in place, so the table keeps its OID, views and foreign keys, and no row crosses the network.

use super::Rows;
use super::request::Request;
use crate::cluster::ddl::conversion::distribute::split_rows;
use crate::cluster::ddl::conversion::obstacles::OBJECT_OF_PARTITION;
use crate::cluster::ddl::conversion::{hypertable, obstacles as cluster_obstacles, shard};
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::ddl::replication::subscriptions;
use crate::cluster::ddl::utility::storage as parameters;
use crate::cluster::ddl::{call_propagation, key};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::moves::relocation;
use crate::columnar::write::write_buffer;
use crate::partitioning::convert::partition_table;
use crate::partitioning::obstacles::{self, ConversionTarget, Obstacle};
use crate::partitioning::sys::attach::loaded;
use crate::partitioning::sys::repartition::{Strategy, storage};
use crate::partitioning::sys::stand_in::StandIn;
use crate::pg::catalog::{Catalog, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::pg_extern;
use std::ffi::CStr;

const UPGRADE: &CStr = c"orochi.upgrade_single_shard_table()";
const TARGET: ConversionTarget = ConversionTarget { table: "an ordinary table", column: "a column" };
pub const OBJECT_OF_SHARD: Obstacle = Obstacle {
    query: OBJECT_OF_PARTITION,
    problem: "is an index, constraint, trigger or trigger state of a single shard",
    hint: "Drop it, or apply it to the whole table.",
};

/// Gives an unsharded table the shard that a hypertable needs for its chunks. Does nothing to other tables.
pub fn add_shard(table: Oid, time_column: AttrNumber, aim: &ConversionTarget) {
    if !super::is(table) {
        return;
    }
    let (nodes, restore) = (AllNodes::begin().or_raise(), parameters::set_aside(table));
    obstacles::check(table, time_column, aim);
    Request::AddShard.run_everywhere(table, nodes.as_ref());
    if nodes.is_some() {
        cluster_obstacles::check(table, 0, aim);
    }
    restore.iter().for_each(|sql| spi::run(sql))
}

pub(super) fn add_shard_here(table: Oid) {
    let (rows, distribution) =
        super::rows(table).zip(Distribution::of(table)).ok_or_else(|| wrong_kind(table)).or_raise();
    obstacles::check_all(&obstacles::KINDS, table, 1, &TARGET);
    let before = partition_table(table, Strategy::Hash, 0, c"orochi.create_hypertable");
    distribution.set(table);
    subscriptions::check_tables(&[table]).or_raise();
    if rows == Rows::Here {
        let part = shard::create(table, if before.is_columnar { "columnar" } else { "heap" }, 0);
        shard::attach(table, part, 1, 0);
        before.rows.iter().for_each(|rows| split_rows(rows.open(), table, 0, &[part]));
    }
    before.rows.into_iter().for_each(StandIn::discard);
}

fn wrong_kind(table: Oid) -> OrochiError {
    OrochiError::WrongObject {
        what: format!("table {} is not a single-shard table, or is a hypertable", relations::sql_name(table)),
    }
}

/// The group of a single-shard table that can do without its shard.
fn group_of(table: Oid) -> String {
    match Distribution::of(table) {
        Some(Distribution::Hash { group, .. }) if key::number(table) == 0 && !hypertable::is(table) => group,
        _ => wrong_kind(table).raise(),
    }
}

pub(super) fn remove_shard_here(table: Oid, is_columnar: bool) {
    let group = group_of(table);
    crate::cluster::metadata::placement::check_copy(table, None).or_raise();
    let is_owner =
        crate::cluster::metadata::map::current().or_raise().is_none_or(|map| super::owner(table).or_raise() == map.me);
    if definition::has_own_shards(table) {
        obstacles::check_all([&OBJECT_OF_SHARD], table, 0, &TARGET);
        absorb_shards(table, is_columnar, None, UPGRADE);
    }
    definition::set_label(table, Some(&Rows::here_if(is_owner).label(&group)));
}

/// Drops the foreign keys that PostgreSQL has derived for a referenced partition, without checking rows.
pub fn drop_derived_keys(partition: Oid) {
    const QUERY: &str = "SELECT oid FROM pg_constraint WHERE confrelid = $1 AND conparentid <> 0";
    spi::column(QUERY, &[partition.into()]).into_iter().for_each(loaded::drop_derived_key);
}

/// Drops this node's shards and chunks of a locked table.
pub fn drop_shards(table: Oid) {
    for part in partition::below(table).into_iter().rev() {
        drop_derived_keys(part);
        loaded::drop_object(Catalog::Relation.oid(), part);
    }
}

/// Makes a locked table an ordinary one with these storage parameters, and the rows of this node's shards. Errors name `function`.
pub fn absorb_shards(table: Oid, is_columnar: bool, parameters: Option<&str>, function: &CStr) {
    let mut rows = Vec::new();
    for shard in partition::leaves(table) {
        write_buffer::flush_table(OpenRel::table(shard, LockMode::AccessExclusive).rel());
        rows.push(StandIn::take_rows(shard, function));
    }
    drop_shards(table);
    let method = spi::column::<Oid>(
        "SELECT oid FROM pg_am WHERE amname = $1",
        &[if is_columnar { "columnar" } else { "heap" }.into()],
    );
    storage::unpartition(table, method.first().copied().unwrap_or_default(), function);
    if let Some(parameters) = parameters {
        spi::run(&format!("ALTER TABLE {} SET ({parameters})", relations::sql_name(table)));
    }
    for rows in rows {
        relocation::copy_locally(rows.open().rel(), table).or_raise();
        rows.discard();
    }
}

/// Makes a single-shard table of version 0.3.0 an unsharded one, with the table of which it is a partition and all partitions of that.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.upgrade_single_shard_table(table_name regclass) RETURNS boolean
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.upgrade_single_shard_table(regclass) IS 'converts a single-shard table of version 0.3.0 to an ordinary table; false if it already is one';
"#)]
fn upgrade_single_shard_table(table_name: RegClass) -> bool {
    server::forbid_if_read_only(UPGRADE);
    server::require_owner_of(table_name.0);
    if !super::are_supported() {
        let what = "cannot convert a single-shard table during an upgrade".into();
        OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") }.raise();
    }
    let nodes = AllNodes::begin().or_raise();
    drop(OpenRel::owned(table_name.0, LockMode::AccessExclusive));
    group_of(table_name.0);
    let is_needed = !super::is(table_name.0);
    if is_needed {
        server::with_system_names(|| upgrade(table_name.0, nodes.as_ref()));
    }
    is_needed
}

fn upgrade(table: Oid, nodes: Option<&AllNodes>) {
    let tables = super::hierarchy(table);
    super::lock_everywhere(&tables, nodes);
    for table in tables.into_iter().rev() {
        let restore = if definition::has_own_shards(table) { parameters::set_aside(table) } else { None };
        Request::RemoveShard { is_columnar: call_propagation::has_columnar_shards(table) }.run_everywhere(table, nodes);
        restore.iter().for_each(|sql| spi::run(sql));
        nodes.map_or(Ok(()), |nodes| table_ddl::compare(nodes, table)).or_raise();
    }
}

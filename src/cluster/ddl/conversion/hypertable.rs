//! Distributes an existing hypertable in place, so that its views, policies and pipelines stay attached.
//!
//! Each chunk is split into one for every shard, with the same bounds, access method and creation time.

use super::distribute::{FUNCTION, Layout, split_rows};
use super::remote_table::{RemoteTable, hand_over};
use super::shard;
use crate::cluster::ddl::ddl_propagation::run_on;
use crate::cluster::ddl::unsharded::reshape;
use crate::cluster::ddl::{SYSTEM, TARGET};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::participant;
use crate::cluster::transport::codec::Encoder;
use crate::columnar::am;
use crate::partitioning::obstacles::{self, Obstacle};
use crate::partitioning::part;
use crate::partitioning::sys::repartition::{self, Strategy};
use crate::partitioning::sys::stand_in;
use crate::pg::catalog::{self, label};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::memory::ScratchContext;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, compat, server, spi};
use pgrx::prelude::*;
use pgrx::spi::quote_literal;

/// What would be lost with the old chunks.
const OBSTACLES: [Obstacle; 2] = [
    Obstacle {
        query: "SELECT c.relname::text FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid LEFT JOIN pg_am a ON a.oid = c.relam
            WHERE i.inhparent = $1 AND $2 >= 0 AND (c.relkind <> 'r' OR a.amname NOT IN ('heap', 'columnar') OR pg_get_expr(c.relpartbound, 0) = 'DEFAULT')",
        problem: "is a default partition, or a chunk that is not a heap or columnar table",
        hint: "Detach it, and insert its rows afterwards.",
    },
    Obstacle {
        query: super::obstacles::OBJECT_OF_PARTITION,
        problem: "is an index, constraint, trigger or trigger state of a single chunk",
        hint: "Drop it, or apply it to the whole hypertable.",
    },
];

pub fn is(table: Oid) -> bool {
    label::get(table, 0, label::HYPERTABLE).is_some()
        && OpenRel::table(table, LockMode::AccessShare).rel().is_partitioned()
}

/// The lower and upper bound of a chunk as text; `None` where it is unbounded.
type Bounds<'a> = [Option<&'a str>; 2];

/// The table and its chunks must be locked.
pub fn convert(table: Oid, layout: &Layout) {
    obstacles::check_all(&OBSTACLES, table, 0, &TARGET);
    let open = OpenRel::table(table, LockMode::NoLock);
    let name = open.rel().sql_name();
    let missing = || OrochiError::Internal(format!("hypertable {name} has no time column"));
    let time = partition::range_column(open.rel()).ok_or_else(missing).or_raise();
    let mut encoder = Encoder::new(open.rel().column_type(time));
    // SAFETY: bounds have the type of the time column, and are valid while the table is open.
    let mut text = |bound| unsafe { encoder.encode(bound) }.to_string_lossy().into_owned();
    let ranges = partition::ranges(open.rel()).into_iter();
    let chunks: Vec<_> = server::with_portable_text(|| {
        ranges.map(|range| (range.partition, [range.first, range.next].map(|bound| bound.map(&mut text)))).collect()
    });
    drop(open);
    for (chunk, _) in &chunks {
        let _scratch = ScratchContext::enter();
        reshape::drop_derived_keys(*chunk);
        let chunk = OpenRel::table(*chunk, LockMode::NoLock).rel().sql_name();
        ddl::execute(&format!("ALTER TABLE {name} DETACH PARTITION {chunk}"));
    }
    repartition::replace_key(table, Strategy::Hash, layout.column_in(table), FUNCTION);
    label::set(table, time.into(), label::HYPERTABLE, Some("time"));
    let elsewhere = RemoteTable::create(table, layout);
    for number in 0..layout.shards {
        match elsewhere.link(number) {
            Some(_) => elsewhere.create_shard(number, "heap", Oid::INVALID),
            None => shard::attach(table, shard::create(table, "heap", number), layout.shards, number),
        }
    }
    let by_time = format!("SELECT orochi_internal.partition_shards({}, false);", quote_literal(&name));
    spi::run(&by_time);
    if let Some(nodes) = layout.nodes {
        nodes.run(&(by_time + &policies(table)), SYSTEM).or_raise();
    }
    for (chunk, [first, next]) in &chunks {
        split_chunk(table, *chunk, [first.as_deref(), next.as_deref()], layout, &elsewhere);
    }
    elsewhere.finish();
}

fn split_chunk(table: Oid, chunk: Oid, bounds: Bounds, layout: &Layout, elsewhere: &RemoteTable) {
    let _scratch = ScratchContext::enter();
    let source = OpenRel::table(chunk, LockMode::NoLock);
    let method = if am::is_columnar(source.rel()) { "columnar" } else { "heap" };
    let (name, stem) = (source.rel().name(), OpenRel::table(table, LockMode::NoLock).rel().name() + "_");
    let suffix = name.strip_prefix(&stem).unwrap_or(&name);
    let created_at = label::get(chunk, 0, label::HYPERTABLE);
    let parts: Vec<_> = (0..layout.shards).map(|shard| create(table, shard, method, suffix)).collect();
    split_rows(source, table, layout.column_in(chunk), &parts);
    stand_in::drop_table(chunk);
    for (shard, part) in (0..).zip(parts) {
        let Some(link) = elsewhere.link(shard) else {
            label::set(part, 0, label::HYPERTABLE, created_at.as_deref());
            attach(table, shard, part, bounds);
            continue;
        };
        let created = elsewhere.call(link, "create_shard_chunk($1, $2, $3, $4)", shard, &[Some(method), Some(suffix)]);
        hand_over(part, &created, link);
        if let Some(text) = &created_at {
            let statement =
                format!("SECURITY LABEL FOR orochi_hypertable ON TABLE {created} IS {}", quote_literal(text));
            run_on(link, &statement, SYSTEM).or_raise();
        }
        elsewhere.call(link, "attach_shard_chunk($1, $2, $3, $4, $5)", shard, &[Some(&created), bounds[0], bounds[1]]);
    }
}

/// The statements that give another node the compression, retention and tiering jobs of a hypertable.
pub fn policies(table: Oid) -> String {
    const QUERY: &str = "SELECT string_agg(format('SELECT orochi.alter_job(orochi.add_job(%L, %L, %L, %L, scheduled => %L, fixed_schedule => %L, timezone => %L),
            max_runtime => %L, max_retries => %L, retry_period => %L);', proc, schedule_interval, config || jsonb_build_object('hypertable', hypertable::text),
            initial_start, scheduled, fixed_schedule, timezone, max_runtime, max_retries, retry_period), '' ORDER BY job_id)
        FROM orochi_internal.job WHERE hypertable = $1";
    server::as_superuser(|| server::with_portable_text(|| spi::one::<String>(QUERY, &[table.into()])))
        .unwrap_or_default()
}

fn create(table: Oid, shard: u32, method: &str, suffix: &str) -> Oid {
    /// PostgreSQL shortens only the stem of a generated name.
    const MAX_SUFFIX_BYTES: usize = 32;
    let _scratch = ScratchContext::enter();
    let open = OpenRel::owned(table, LockMode::ShareUpdateExclusive);
    let suffix = (suffix.len().saturating_sub(MAX_SUFFIX_BYTES)..=suffix.len()).find_map(|start| suffix.get(start..));
    part::create(
        open.rel(),
        &open.rel().c_name(),
        &format!("shard_{shard}_{}", suffix.unwrap_or_default()),
        Some(method),
    )
}

fn attach(table: Oid, shard: u32, chunk: Oid, bounds: Bounds) {
    let _scratch = ScratchContext::enter();
    let lock = LockMode::ShareUpdateExclusive;
    let open = OpenRel::owned(table, lock);
    let parent = match Distribution::of(table) {
        Some(Distribution::Hash { shards, .. }) => partition::by_remainder(open.rel(), shard, shards),
        _ => None,
    };
    // The bounds are parsed as a superuser, so their type must have no user-defined code.
    let parent = parent.map(|parent| OpenRel::owned(parent, lock)).filter(|parent| {
        partition::range_column(parent.rel()).is_some_and(|time| catalog::is_builtin(parent.rel().column_type(time)))
    });
    let Some(parent) = parent else {
        let what = format!("this node has no shard {shard} of \"{}\" that is partitioned by time", open.rel().name());
        OrochiError::WrongObject { what }.raise()
    };
    if am::is_columnar(OpenRel::owned(chunk, LockMode::AccessExclusive).rel()) {
        // Full and sorted stripes, as compress_chunk() leaves them.
        compat::rewrite(chunk);
    }
    part::attach(parent.rel(), chunk, &range(bounds))
}

/// What follows FOR VALUES.
pub fn range([first, next]: Bounds) -> String {
    let (first, next) = (first.map_or("MINVALUE".into(), quote_literal), next.map_or("MAXVALUE".into(), quote_literal));
    format!("FROM ({first}) TO ({next})")
}

/// Creates an empty table that can become a chunk in a shard, for a node that has its rows.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.create_shard_chunk(table_name regclass, shard int, access_method text, suffix text) RETURNS regclass
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn create_shard_chunk(table_name: RegClass, shard: i32, access_method: &str, suffix: &str) -> RegClass {
    server::forbid_if_read_only(c"orochi_internal.create_shard_chunk()");
    participant::require_coordinator("function create_shard_chunk").or_raise();
    RegClass(server::with_system_names(|| create(table_name.0, shard.unsigned_abs(), access_method, suffix)))
}

/// Attaches such a table.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.attach_shard_chunk(table_name regclass, shard int, chunk regclass, range_start text, range_end text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn attach_shard_chunk(
    table_name: RegClass,
    shard: NotNull<i32>,
    chunk: RegClass,
    range_start: Option<&str>,
    range_end: Option<&str>,
) {
    server::forbid_if_read_only(c"orochi_internal.attach_shard_chunk()");
    participant::require_coordinator("function attach_shard_chunk").or_raise();
    server::with_system_names(|| attach(table_name.0, shard.0.unsigned_abs(), chunk.0, [range_start, range_end]));
}

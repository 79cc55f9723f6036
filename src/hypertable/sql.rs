//! SQL functions of hypertables.

use super::convert::{self, Conversion};
use super::definition::{Definition, Options};
use super::interval::Unit;
use super::interval_argument::{self, HOUR, Length};
use super::key::Kind;
use crate::cluster::ddl::{call_propagation, part_schema};
use crate::hypertable::settings;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::server::{self, owner_code, shmem};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, Rel, spi};
use pgrx::FromDatum;
use pgrx::datum::{DatumWithOid, Interval as SqlInterval};
use pgrx::prelude::*;

/// Decides which types a time column may have.
type KindOf = fn(Oid) -> Option<Kind>;

/// The number and kind of the column that is to be the time column.
fn time_column(table: Rel, name: &str, kind_of: KindOf) -> Result<(AttrNumber, Kind), OrochiError> {
    let column = table.column_number(name);
    let kind = kind_of(table.column_type(column)).ok_or_else(|| {
        let what = format!("column \"{name}\" cannot be the time column of a hypertable");
        let hint = "Use a column of type timestamptz, timestamp, date, smallint, integer, bigint or uuid (version 7).";
        OrochiError::Unsupported { what, hint: Some(hint) }
    })?;
    Ok((column, kind))
}

/// A required argument. It has a default only so that its name from version 0.1.0 also works.
fn required<T>(name: &str, value: Option<T>) -> T {
    let what = || OrochiError::InvalidOption {
        what: format!("{name} must not be null"),
        hint: "Specify a value for this argument.".into(),
    };
    value.ok_or_else(what).or_raise()
}

/// The argument positions of `create_hypertable`. Those of version 0.1.0 come first.
mod position {
    pub const COLUMN: usize = 1;
    pub const INTERVAL: usize = 2;
    pub const DEFAULT_INDEXES: usize = 3;
    pub const IF_NOT_EXISTS: usize = 4;
    pub const MIGRATE: usize = 5;
    /// TimescaleDB's space partitioning: the column and the number of partitions.
    pub const SPACE: [usize; 2] = [6, 7];
    /// Table and column by the names that 0.1.0 has for them.
    pub const OLD: [usize; 2] = [8, 9];
}

/// The name of the time column, and the length of chunks that `by_range` may have given with it.
fn column(call: Frame) -> (String, Option<Length>) {
    let given = call.given(position::COLUMN);
    if let (Some(value), false) = (given.value, [BuiltinType::Text.oid(), Oid::INVALID].contains(&given.r#type)) {
        // SAFETY: the call reports this type for the value, and outlives the query below.
        let range = unsafe { DatumWithOid::new(value, given.r#type) };
        let query = "SELECT ($1).column_name::text, ($1).length, ($1).number";
        let (name, length, number) =
            spi::execute_first(query, &[range], |row| (row.get(1), row.get::<SqlInterval>(2), row.get(3)));
        return (required("column_name", name), number.map(Length::Number).or(length.map(Length::from)));
    }
    // SAFETY: the first position has been checked to be text, and the second is declared as text.
    let text = |position| call.value(position).and_then(|value| unsafe { String::from_datum(value, false) });
    (required("time_column_name", text(position::COLUMN).or_else(|| text(position::OLD[1]))), None)
}

fn create(call: Frame, kind_of: KindOf) -> bool {
    server::forbid_if_read_only(c"orochi.create_hypertable()");
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    let table = required("relation", call.relation(0).or_else(|| call.relation(position::OLD[0])));
    let (column, range) = column(call);
    if position::SPACE.iter().any(|position| call.value(*position).is_some()) {
        let hint = "Omit partitioning_column and number_partitions. Use the columnar option segment_by to cluster rows by a column, or call orochi.create_distributed_table() first to shard the table.";
        OrochiError::Unsupported {
            what: "space partitioning of hypertables is not supported".into(),
            hint: Some(hint),
        }
        .raise();
    }
    call_propagation::lock_ddl(table);
    let open = OpenRel::owned(table, LockMode::AccessExclusive);
    if Definition::of(open.rel()).is_some() {
        if !call.flag(position::IF_NOT_EXISTS, false) {
            OrochiError::DuplicateObject { what: format!("table \"{}\" is already a hypertable", open.rel().name()) }
                .raise();
        }
        pgrx::notice!("table \"{}\" is already a hypertable, skipping", open.rel().name());
        return false;
    }
    let (column, kind) = time_column(open.rel(), &column, kind_of).or_raise();
    drop(open);
    let default = || match kind.unit() {
        Unit::Number => Err(interval_argument::needs_number()),
        _ => Ok(Length::Number(i64::from(settings::chunk_time_interval_hours()) * HOUR)),
    };
    let length = Length::of(call.given(position::INTERVAL), kind).or_raise().or(range);
    let is_default_interval =
        length.is_none() && settings::chunk_time_interval_hours() == settings::DEFAULT_INTERVAL_HOURS;
    let length = length.map_or_else(default, Ok).or_raise();
    let interval = length.interval(kind).or_raise();
    let (default_index, migrate) = (call.flag(position::DEFAULT_INDEXES, true), call.flag(position::MIGRATE, false));
    let wanted = Conversion { column, kind, interval, is_default_interval, default_index, migrate };
    server::with_system_names(|| owner_code::confine_table(table, || convert::convert(table, &wanted)));
    part_schema::apply_default(table);
    true
}

/// Converts a table to a hypertable, whose chunks are created on demand. Returns false if it already is one.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.create_hypertable(relation regclass DEFAULT NULL, time_column_name text DEFAULT NULL, chunk_time_interval "any" DEFAULT NULL,
    create_default_indexes boolean DEFAULT true, if_not_exists boolean DEFAULT false, migrate_data boolean DEFAULT false,
    partitioning_column text DEFAULT NULL, number_partitions integer DEFAULT NULL, table_name regclass DEFAULT NULL, time_column text DEFAULT NULL)
RETURNS boolean VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, text, "any", boolean, boolean, boolean, text, integer, regclass, text) IS
    'converts a table to a hypertable, which is partitioned by time into automatically created chunks';
"#)]
fn create_hypertable(call: Frame) -> bool {
    create(call, Kind::of)
}

/// What 0.1.0 called if the interval was a number.
#[pg_extern(sql = false)]
fn create_hypertable_number(call: Frame) -> bool {
    create(call, Kind::of)
}

/// For the `timescaledb` alias, whose `time_partitioning_func` says that a string column holds CUIDs.
#[pg_extern(sql = false)]
fn create_cuid_hypertable(call: Frame) -> bool {
    create(call, Kind::of_column)
}

/// Partitions the shards that this node has of a table by time, for the node that makes it a hypertable.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.partition_shards(hypertable regclass, migrate_data boolean) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn partition_shards(hypertable: RegClass, migrate_data: bool) {
    server::forbid_if_read_only(c"orochi_internal.partition_shards()");
    drop(OpenRel::owned(hypertable.0, LockMode::AccessExclusive));
    server::with_system_names(|| {
        owner_code::confine_table(hypertable.0, || convert::convert_shards(hypertable.0, migrate_data))
    });
}

fn set_interval(call: Frame) {
    server::forbid_if_read_only(c"orochi.set_chunk_time_interval()");
    let table = required("hypertable", call.relation(0));
    let (open, found) = convert::open_hypertable(table, LockMode::ShareUpdateExclusive);
    let kind = found.column.kind;
    let length = required("chunk_time_interval", Length::of(call.given(1), kind).or_raise());
    let interval = length.interval(kind).or_raise();
    Options { interval, is_default_interval: false, ..found.options }.set(open.rel());
}

/// Sets the interval of new chunks. Existing chunks do not change.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.set_chunk_time_interval(hypertable regclass, chunk_time_interval "any")
RETURNS void VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.set_chunk_time_interval(regclass, "any") IS 'sets the time interval of new chunks of a hypertable';
"#)]
fn set_chunk_time_interval(call: Frame) {
    set_interval(call);
}

/// What 0.1.0 called if the interval was a number.
#[pg_extern(sql = false)]
fn set_chunk_time_interval_number(call: Frame) {
    set_interval(call);
}

/// Sets the access method of new chunks, such as `columnar`; NULL for that of the hypertable or, before PostgreSQL 17, the default. Chunks that are there stay as they are.
#[pg_extern(volatile, parallel_unsafe)]
fn set_chunk_access_method(hypertable: RegClass, access_method: Option<&str>) {
    server::forbid_if_read_only(c"orochi.set_chunk_access_method()");
    let (open, found) = convert::open_hypertable(hypertable.0, LockMode::ShareUpdateExclusive);
    super::access_method::set(open.rel(), found.options, access_method);
}

/// Sets the function that gives policies the current time of an integer time column.
#[pg_extern(volatile, parallel_unsafe)]
fn set_integer_now_func(hypertable: RegClass, integer_now_func: &str, replace_if_exists: default!(bool, false)) {
    server::forbid_if_read_only(c"orochi.set_integer_now_func()");
    let (open, found) = convert::open_hypertable(hypertable.0, LockMode::ShareUpdateExclusive);
    let name = open.rel().name();
    if found.column.kind.unit() != Unit::Number {
        OrochiError::WrongObject { what: format!("hypertable \"{name}\" does not have an integer time column") }
            .raise();
    }
    if found.options.now.is_some() && !replace_if_exists {
        let what = format!("hypertable \"{name}\" already has an integer_now function");
        OrochiError::DuplicateObject { what }.raise();
    }
    let query = "SELECT format('%I.%I', n.nspname, p.proname) FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
        WHERE p.oid = to_regprocedure($1 || '()')::oid AND p.provolatile <> 'v' AND p.prorettype = ANY ('{smallint, integer, bigint}'::regtype[]) UNION ALL SELECT NULL LIMIT 1";
    let function = spi::execute_one::<String>(query, &[integer_now_func.into()]);
    let Some(function) = function.filter(|function| !function.contains([',', '='])) else {
        OrochiError::NoSuchObject {
            what: format!("function {integer_now_func}() does not exist"),
            hint: "The function must take no arguments, be STABLE, and return the current time as a smallint, integer or bigint in the units of the time column.",
        }
        .raise()
    };
    Options { now: Some(function), ..found.options }.set(open.rel());
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.set_integer_now_func(regclass, text, bool) IS 'sets the function that returns the current time for a hypertable with an integer time column';
COMMENT ON FUNCTION orochi.set_chunk_access_method(regclass, text) IS 'sets the access method of new chunks of a hypertable';

CREATE TYPE orochi.time_range AS (column_name name, length interval, number bigint);
COMMENT ON TYPE orochi.time_range IS 'time dimension that by_range builds for create_hypertable';
CREATE FUNCTION orochi.by_range(column_name name, partition_interval interval DEFAULT NULL) RETURNS orochi.time_range
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN ROW(column_name, partition_interval, NULL)::orochi.time_range;
CREATE FUNCTION orochi.by_range(column_name name, partition_interval bigint) RETURNS orochi.time_range
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN ROW(column_name, NULL, partition_interval)::orochi.time_range;
COMMENT ON FUNCTION orochi.by_range(name, interval) IS 'specifies the time column and chunk interval of a hypertable';
COMMENT ON FUNCTION orochi.by_range(name, bigint) IS 'specifies the time column and integer chunk interval of a hypertable';
CREATE FUNCTION orochi.create_hypertable(relation regclass, dimension orochi.time_range, chunk_time_interval "any" DEFAULT NULL,
    create_default_indexes boolean DEFAULT true, if_not_exists boolean DEFAULT false, migrate_data boolean DEFAULT false)
RETURNS boolean VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'create_hypertable_wrapper';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, orochi.time_range, "any", boolean, boolean, boolean) IS
    'converts a table to a hypertable, with a time dimension from by_range';

-- The partitions of a hypertable, or those of its shards.
CREATE FUNCTION orochi_internal.chunks_of(hypertable oid) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT i.inhrelid FROM pg_catalog.pg_partitioned_table p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.partrelid
        WHERE p.partrelid = hypertable AND p.partstrat = 'r'
    UNION ALL
    SELECT i.inhrelid FROM pg_catalog.pg_partitioned_table p JOIN pg_catalog.pg_inherits s ON s.inhparent = p.partrelid JOIN pg_catalog.pg_inherits i ON i.inhparent = s.inhrelid
        WHERE p.partrelid = hypertable AND p.partstrat = 'h';
END;

CREATE VIEW orochi.hypertables AS
    SELECT c.oid::regclass AS hypertable, a.attname AS time_column, a.atttypid::regtype AS time_type,
        CASE WHEN l.value ~ 'months' THEN l.value::interval::text
            WHEN a.atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype)
                THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000000))::text
            WHEN a.atttypid = 'uuid'::regtype THEN justify_hours(make_interval(secs => l.value::numeric::float8 / 1000))::text
            WHEN a.atttypid = 'date'::regtype THEN make_interval(days => l.value::int)::text
            ELSE l.value END AS chunk_time_interval,
        l.method AS chunk_access_method, l.now AS integer_now_func,
        (SELECT count(*) FROM orochi_internal.chunks_of(c.oid)) + (SELECT count(*) FROM orochi_internal.remote_chunks(c.oid)) AS chunks
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'r' THEN p.partattrs[0] ELSE (SELECT min(s.objsubid) FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid > 0 AND s.provider = 'orochi_hypertable') END
    JOIN LATERAL (SELECT substring(s.label FROM 'chunk_time_interval=([^,]*)') AS value, substring(s.label FROM 'chunk_access_method=([^,]*)') AS method, substring(s.label FROM 'integer_now_func=([^,]*)') AS now
        FROM pg_catalog.pg_seclabel s
        WHERE s.objoid = c.oid AND s.classoid = 'pg_catalog.pg_class'::regclass AND s.objsubid = 0 AND s.provider = 'orochi_hypertable') l ON true;
COMMENT ON VIEW orochi.hypertables IS 'hypertables of the database';

CREATE VIEW orochi.local_chunks AS
    SELECT h.hypertable, c.oid::regclass AS chunk, trim(both '''' from b.range[1]) AS range_start, trim(both '''' from b.range[2]) AS range_end,
        m.amname AS access_method, timestamptz '2000-01-01 00:00+00' + substr(l.label, 12)::bigint * interval '1 microsecond' AS created_at
    FROM orochi.hypertables h
    CROSS JOIN LATERAL orochi_internal.chunks_of(h.hypertable) i
    JOIN pg_catalog.pg_class c ON c.oid = i
    LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam
    LEFT JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        AND l.provider = 'orochi_hypertable' AND l.label LIKE 'created_at=%'
    CROSS JOIN LATERAL (SELECT regexp_match(pg_get_expr(c.relpartbound, c.oid), E'FROM \\((.*)\\) TO \\((.*)\\)') AS range) b;
COMMENT ON VIEW orochi.local_chunks IS 'the chunks of hypertables that this node has';

CREATE VIEW orochi.chunks AS
    TABLE orochi.local_chunks
    UNION ALL
    SELECT h.hypertable, orochi_internal.remote_chunk(r ->> 'chunk'), r ->> 'range_start', r ->> 'range_end', (r ->> 'access_method')::name,
        (r ->> 'created_at')::timestamptz
    FROM orochi.hypertables h CROSS JOIN LATERAL orochi_internal.remote_chunks(h.hypertable) r;
COMMENT ON VIEW orochi.chunks IS 'chunks of hypertables with their time ranges (start inclusive, end exclusive)';
GRANT SELECT ON orochi.hypertables, orochi.local_chunks, orochi.chunks TO PUBLIC;
"#,
    name = "hypertables",
    requires = [create_hypertable, set_chunk_access_method, set_integer_now_func, remote_chunks, remote_chunk]
);

//! `time_bucket`: the start of the bucket that contains a value.
//!
//! Variants without a time zone are SQL functions that the planner inlines to `date_bin`, which is indexable and
//! vectorized (`execution/expression/bins.rs`). This module implements what `date_bin` lacks: months, time zones and
//! dates.

use super::buckets::Buckets;
use super::grid::Grid;
use crate::hypertable::interval::Unit;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::types::time_zone::Zone;
use pgrx::datum::{Date, Interval as SqlInterval, Timestamp};
use pgrx::prelude::*;

fn invalid(what: &str, hint: &str) -> OrochiError {
    OrochiError::InvalidOption { what: what.into(), hint: hint.into() }
}

fn too_early() -> OrochiError {
    invalid("start of the time bucket is out of range for the time type", "Use another origin.")
}

fn months(bucket_width: SqlInterval, ts: Timestamp, origin: Timestamp, offset: Option<&SqlInterval>) -> Timestamp {
    let buckets = Buckets::new(Unit::Microsecond, &bucket_width, Some(origin.into()), offset).or_raise();
    if !ts.is_finite() {
        return ts;
    }
    let found = buckets.first(ts.into()).and_then(|found| Timestamp::try_from(found).ok());
    found.ok_or_else(too_early).or_raise()
}

/// Rounds a timestamp down to a multiple of months, counted from an origin. `time_bucket` calls it for intervals that have months.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.time_bucket_months(bucket_width interval, ts timestamp, origin timestamp) RETURNS timestamp
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn time_bucket_months(bucket_width: SqlInterval, ts: Timestamp, origin: Timestamp) -> Timestamp {
    months(bucket_width, ts, origin, None)
}

/// The variant with an offset.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.time_bucket_months(bucket_width interval, ts timestamp, origin timestamp, "offset" interval) RETURNS timestamp
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn time_bucket_months_later(
    bucket_width: SqlInterval,
    ts: Timestamp,
    origin: Timestamp,
    offset: SqlInterval,
) -> Timestamp {
    months(bucket_width, ts, origin, Some(&offset))
}

/// The start of a bucket in the local time of a zone.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, timezone text, origin timestamptz DEFAULT NULL, "offset" interval DEFAULT NULL)
    RETURNS timestamptz LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn time_bucket_zone(
    bucket_width: Option<SqlInterval>,
    ts: Option<TimestampWithTimeZone>,
    timezone: Option<&str>,
    origin: Option<TimestampWithTimeZone>,
    offset: Option<SqlInterval>,
) -> Option<TimestampWithTimeZone> {
    let (bucket_width, ts, zone) = (bucket_width?, ts?, Zone::new(timezone?));
    let shown = |moment: i64| moment.saturating_add(if moment == i64::MAX { 0 } else { zone.offset(moment) });
    let origin = origin.map(|origin| shown(origin.into()));
    let buckets = Buckets::new(Unit::Microsecond, &bucket_width, origin, offset.as_ref()).or_raise();
    if !ts.is_finite() {
        return Some(ts);
    }
    let found = Grid { buckets, zone: Some(zone) }.floor(ts.into());
    let found = found.and_then(|found| TimestampWithTimeZone::try_from(found).ok());
    Some(found.ok_or_else(too_early).or_raise())
}

/// The first day of the bucket of a date.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.time_bucket_date(bucket_width interval, ts date, origin date, "offset" interval) RETURNS date
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn time_bucket_date(
    bucket_width: Option<SqlInterval>,
    ts: Option<Date>,
    origin: Option<Date>,
    offset: Option<SqlInterval>,
) -> Option<Date> {
    let (bucket_width, ts) = (bucket_width?, ts?);
    let day = |date: Date| match i64::from(date.to_pg_epoch_days()) {
        day if date.is_finite() => day,
        day => day.signum() * i64::MAX,
    };
    let buckets = Buckets::new(Unit::Day, &bucket_width, origin.map(day), offset.as_ref()).or_raise();
    if !ts.is_finite() {
        return Some(ts);
    }
    let found = buckets.first(day(ts)).and_then(|found| Date::try_from(i32::try_from(found).ok()?).ok());
    Some(found.ok_or_else(too_early).or_raise())
}

/// Rounds a number down to a multiple of another one, counted from an offset.
fn multiple(bucket_width: i64, number: i64, offset: i64) -> i64 {
    Buckets::of_integers(bucket_width, offset).or_raise().first(number).unwrap_or_else(|| too_small())
}

fn too_small() -> ! {
    invalid("start of the time bucket is out of range for the integer type", "Use another offset.").raise()
}

/// The first number of the bucket of a `bigint`: the greatest multiple of the width, counted from the offset, that is not above it.
#[pg_extern(immutable, parallel_safe, strict, name = "time_bucket")]
fn time_bucket_bigint(bucket_width: i64, ts: i64, offset: default!(i64, "0")) -> i64 {
    multiple(bucket_width, ts, offset)
}

/// The variant for `integer`.
#[pg_extern(immutable, parallel_safe, strict, name = "time_bucket")]
fn time_bucket_integer(bucket_width: i32, ts: i32, offset: default!(i32, "0")) -> i32 {
    i32::try_from(multiple(bucket_width.into(), ts.into(), offset.into())).unwrap_or_else(|_| too_small())
}

/// The variant for `smallint`.
#[pg_extern(immutable, parallel_safe, strict, name = "time_bucket")]
fn time_bucket_smallint(bucket_width: i16, ts: i16, offset: default!(i16, "0")) -> i16 {
    i16::try_from(multiple(bucket_width.into(), ts.into(), offset.into())).unwrap_or_else(|_| too_small())
}

// STRICT would prevent inlining. Without an origin, weeks start on Monday and months count from January 2000.
// Plain 'UTC' is an abbreviation, which a session's zone such as 'UTC+8' redefines from PostgreSQL 18 on.
extension_sql!(
    r#"
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamp, origin timestamp) RETURNS timestamp
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, origin)
        ELSE orochi_internal.time_bucket_months(bucket_width, ts, origin) END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamp) RETURNS timestamp
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, timestamp '2000-01-03')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts, timestamp '2000-01-01') END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamp, "offset" interval) RETURNS timestamp
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, timestamp '2000-01-03' + "offset")
        ELSE orochi_internal.time_bucket_months(bucket_width, ts, timestamp '2000-01-01', "offset") END;

CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, origin timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, origin)
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', origin AT TIME ZONE 'Etc/UTC') AT TIME ZONE 'Etc/UTC' END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0' THEN date_bin(bucket_width, ts, timestamptz '2000-01-03 00:00+00')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', timestamp '2000-01-01') AT TIME ZONE 'Etc/UTC' END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts timestamptz, "offset" interval) RETURNS timestamptz
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN date_trunc('month', bucket_width) = interval '0'
            THEN date_bin(bucket_width, ts, (timestamp '2000-01-03' + "offset") AT TIME ZONE 'Etc/UTC')
        ELSE orochi_internal.time_bucket_months(bucket_width, ts AT TIME ZONE 'Etc/UTC', timestamp '2000-01-01', "offset") AT TIME ZONE 'Etc/UTC' END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts date, origin date) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN origin IS NOT NULL THEN orochi_internal.time_bucket_date(bucket_width, ts, origin, NULL) END;
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts date) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN orochi_internal.time_bucket_date(bucket_width, ts, NULL, NULL);
CREATE FUNCTION orochi.time_bucket(bucket_width interval, ts date, "offset" interval) RETURNS date
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN "offset" IS NOT NULL THEN orochi_internal.time_bucket_date(bucket_width, ts, NULL, "offset") END;

DO $$
DECLARE
    bucket regprocedure;
BEGIN
    FOR bucket IN SELECT p.oid FROM pg_catalog.pg_proc p WHERE p.proname = 'time_bucket' AND p.pronamespace = 'orochi'::regnamespace LOOP
        EXECUTE format('COMMENT ON FUNCTION %s IS %L', bucket, 'start of the bucket that contains a timestamp, date or integer');
    END LOOP;
END $$;
"#,
    name = "time_bucket",
    requires = [
        time_bucket_months,
        time_bucket_months_later,
        time_bucket_zone,
        time_bucket_date,
        time_bucket_bigint,
        time_bucket_integer,
        time_bucket_smallint
    ]
);

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn numbers_below_the_offset_round_down_too() {
        assert_eq!([multiple(10, -1, 0), multiple(10, 9, 0), multiple(10, 12, 3), multiple(10, 2, 3)], [-10, 0, 3, -7]);
    }
}

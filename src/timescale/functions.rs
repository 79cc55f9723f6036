//! C functions of the alias. Only C functions can take `"any"`, and other argument types would make calls ambiguous
//! when both the alias's schema and `orochi` are on the search path.

use crate::hypertable::key::Kind;
use crate::pg::fmgr::frame::Frame;
use crate::pg::spi;
use pgrx::datum::Internal;
use pgrx::prelude::*;

const CREATE_ARGUMENTS: usize = 15;
const CREATE: &str = "SELECT _timescaledb_internal.create_hypertable($1, $2, $3, $4, $5, $6, $7::pg_catalog.text,
    $8, $9, $10, $11, $12, $13, $14, $15)";
const DROP_ARGUMENTS: [&str; 6] =
    ["relation", "older_than", "newer_than", "verbose", "created_before", "created_after"];

#[pg_extern(sql = false)]
fn timescale_create_hypertable(frame: Frame) -> Internal {
    let arguments: [_; CREATE_ARGUMENTS] = std::array::from_fn(|number| frame.spi_argument(number));
    let row = spi::execute_one::<PgHeapTuple<AllocatedByRust>>(CREATE, &arguments);
    Internal::from(row.and_then(PgHeapTuple::into_composite_datum))
}

/// Passes on all arguments but untyped nulls, because `orochi.drop_chunks` rejects a limit that was computed as null.
#[pg_extern(sql = false)]
fn timescale_drop_chunks(frame: Frame) -> SetOfIterator<'static, String> {
    let numbers = 0..DROP_ARGUMENTS.len();
    let arguments: Vec<_> = numbers.clone().map(|number| frame.spi_argument(number)).collect();
    let passed: Vec<_> = numbers
        .filter(|number| frame.value(*number).is_some() || frame.given(*number).is_null_of_a_type())
        .map(|number| format!("{} => ${}", DROP_ARGUMENTS[number], number + 1))
        .collect();
    let query = format!("SELECT ARRAY(SELECT orochi.drop_chunks({}))", passed.join(", "));
    let names = spi::execute_one::<Vec<String>>(&query, &arguments);
    SetOfIterator::new(names.unwrap_or_default())
}

/// The time by which a hypertable partitions a version 7 UUID; null for other versions.
#[pg_extern(sql = false)]
fn timescale_uuid_timestamp(uuid: pgrx::Uuid) -> Option<TimestampWithTimeZone> {
    let tick = (uuid[6] >> 4 == 7).then(|| Kind::Uuid.received(uuid.as_bytes()))?;
    Kind::Uuid.bucket_tick(tick).try_into().ok()
}

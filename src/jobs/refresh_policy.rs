//! `add_continuous_aggregate_policy`, whose offsets can have any type. The rest is in `refresh_policy.sql`.

use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::Frame;
use crate::pg::{server, spi};
use pgrx::datum::DatumWithOid;
use pgrx::prelude::*;

const ARGUMENTS: usize = 11;
const INCLUDE_TIERED_DATA: usize = 7;

const ADD: &str = "SELECT orochi_internal.add_refresh_policy($1,
    jsonb_build_object('start_offset', orochi_internal.literal_age($2::text), 'end_offset', orochi_internal.literal_age($3::text))
        || jsonb_strip_nulls(jsonb_build_object('buckets_per_batch', $9, 'max_batches_per_execution', $10, 'refresh_newest_first', $11)), $4, $5, $6, $7)";

#[pg_extern(sql = false)]
fn add_continuous_aggregate_policy(call: Frame) -> Option<i32> {
    server::forbid_if_read_only(c"orochi.add_continuous_aggregate_policy()");
    if !call.flag(INCLUDE_TIERED_DATA, true) {
        let what = "a continuous aggregate cannot exclude tiered data".into();
        OrochiError::Unsupported {
            what,
            hint: Some("Omit include_tiered_data. Cold chunks are read only for stale buckets."),
        }
        .raise();
    }
    let arguments: [DatumWithOid; ARGUMENTS] = std::array::from_fn(|number| call.spi_argument(number));
    server::with_portable_settings(|| spi::execute_one(ADD, &arguments))
}

extension_sql_file!("refresh_policy.sql", name = "refresh_policy", requires = ["policies", "continuous_aggregates"]);

//! The chunk interval of a hypertable for which nobody has chosen one.
//!
//! Every shard has its own chunks, so the default grows with the shard count. A distributed hypertable then has as many chunks as
//! a local one, of the same size.

use super::definition::{Definition, Options};
use super::interval::Interval;
use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::parts::{self, Conversion};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server};

/// Retention, compression and tiering wait for the end of a chunk.
const MAX_DAYS: u32 = 32;

/// The factor by which sharding lengthens a hypertable's chunks; 1 if its interval was chosen.
pub fn scale(table: Oid) -> i64 {
    let Definition { options, .. } = Definition::required(OpenRel::table(table, LockMode::AccessShare).rel());
    match Distribution::of(table) {
        Some(Distribution::Hash { shards, .. }) if options.is_default_interval => shards.clamp(1, MAX_DAYS).into(),
        _ => 1,
    }
}

/// Adapts a default interval to the current distribution of an exclusively locked hypertable.
pub fn update(table: Oid) {
    let open = OpenRel::table(table, LockMode::NoLock);
    let Some(Definition { column, options }) = Definition::of(open.rel()) else { return };
    let Some((day, _)) = column.kind.unit().days().filter(|_| options.is_default_interval) else { return };
    let days = scale(table);
    let interval = Interval::Ticks(day * days);
    if interval != options.interval {
        if days > 1 {
            pgrx::notice!("new chunks of distributed hypertable \"{}\" will cover {days} days", open.rel().name());
        }
        Options { interval, ..options }.set(open.rel());
        server::next_command();
    }
}

pub fn around_conversion(kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
    convert();
    if kind == Conversion::Distribution && parts::is_hypertable(table) {
        server::next_command();
        update(table);
    }
}

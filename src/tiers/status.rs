//! `tier_status`: the storage tier of each chunk.

use super::{Tier, as_catalog_owner, tables_of};
use crate::columnar::store::Store;
use crate::columnar::{am, stripe};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::prelude::*;

/// Where the stripes of a table are.
pub struct Placement {
    pub tier: Tier,
    pub stripes: u32,
    pub cold_stripes: u32,
    pub cold_bytes: u64,
}

impl Placement {
    /// Counts committed stripes and those of this transaction.
    pub fn of(table: Oid) -> Self {
        let open = OpenRel::table(table, LockMode::AccessShare);
        let mut placement = Self { tier: Tier::Hot, stripes: 0, cold_stripes: 0, cold_bytes: 0 };
        if am::is_columnar(open.rel()) {
            placement.tier = Tier::Warm;
            let store = Store::open(open.rel());
            let stripes = store.map(|store| stripe::list(&store, LatestMvcc::take().snap()).or_raise());
            for described in stripes.unwrap_or_default() {
                placement.stripes += 1;
                if let Some(cold) = described.meta.cold {
                    placement.cold_stripes += 1;
                    placement.cold_bytes += cold.len;
                    placement.tier = if cold.frozen { Tier::Frozen } else { Tier::Cold };
                }
            }
        }
        open.unlock(LockMode::AccessShare);
        placement
    }
}

/// The chunks of a table, or the table if it has none, with their tiers.
#[pg_extern(volatile, parallel_restricted)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn tier_status(
    table_name: RegClass,
) -> TableIterator<
    'static,
    (
        name!(chunk, RegClass),
        name!(tier, &'static str),
        name!(stripes, i32),
        name!(cold_stripes, i32),
        name!(cold_bytes, i64),
        name!(local_bytes, Option<i64>),
        name!(moved_at, Option<TimestampWithTimeZone>),
    ),
> {
    let row = |table: Oid| {
        let placement = Placement::of(table);
        let size = spi::one("SELECT pg_catalog.pg_total_relation_size($1)", &[table.into()]);
        let moved = "SELECT max(moved_at) FROM orochi_internal.tier_transition WHERE chunk = $1";
        (
            RegClass(table),
            placement.tier.name(),
            placement.stripes as i32,
            placement.cold_stripes as i32,
            placement.cold_bytes as i64,
            size,
            as_catalog_owner(|| spi::one(moved, &[table.into()])),
        )
    };
    TableIterator::new(tables_of(table_name.0, "tier_status").into_iter().map(row).collect::<Vec<_>>())
}

extension_sql!(
    "COMMENT ON FUNCTION orochi.tier_status(regclass) IS 'storage tier of each chunk of a table, with its local and object store sizes';",
    name = "tier_status_comment",
    requires = [tier_status]
);

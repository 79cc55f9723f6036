//! Statistics of the distribution column. A node analyses only its own shards, and every other shard has other values.

use super::table_scope;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::pg::catalog::statistic;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, RangeTblEntry};

/// Scales the number of distinct values to the whole table. Returns false for other columns.
///
/// # Safety
/// The arguments must be those of `get_relation_stats_hook`, for a partitioned table.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn describe_key(
    root: *mut pg_sys::PlannerInfo,
    entry: *mut RangeTblEntry,
    column: i16,
    variable: *mut pg_sys::VariableStatData,
) -> bool {
    // SAFETY: modifies a copy of the catalog row, which the planner frees through `freefunc`.
    unsafe {
        let Some(scale) = scale(Ref::of(entry), column) else { return false };
        let cache = pg_sys::SysCacheIdentifier::STATRELATTINH as i32;
        let row = pg_sys::SearchSysCacheCopy(cache, (*entry).relid.into(), column.into(), true.into(), 0.into());
        if row.is_null() {
            return false;
        }
        // A negative number is a fraction of the rows, which are scaled already.
        let distinct = &mut (*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_statistic>(row)).stadistinct;
        *distinct = distinct.max(*distinct * scale);
        (*variable).statsTuple = row;
        (*variable).freefunc = Some(statistic::free);
        (*variable).acl_ok = statistic::may_see_values(root, entry, column);
        true
    }
}

fn scale(entry: Ref<RangeTblEntry>, column: i16) -> Option<f32> {
    let map = map::current().ok()??;
    DistributionKey::of(entry.relid).filter(|key| key.column == column && !table_scope::is_local(entry))?;
    let Distribution::Hash { shards, group } = Distribution::of(entry.relid)? else { return None };
    let local = map.groups.get(&group)?.iter().filter(|node| **node == map.me).count();
    (local > 0).then(|| shards as f32 / local as f32)
}

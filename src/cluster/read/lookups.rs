//! Rows of a distributed table that are looked up for each row of a join, by an index. So a join with few rows does not fetch the whole table.

use super::conditions::{self, Writer};
use super::planning::{self, KEY_COST, ROW_COST};
use crate::cluster::place;
use crate::pg::Rel;
use crate::pg::compat::pointers;
use crate::pg::partition::HashKey;
use pgrx::pg_sys::*;

/// How the shards of a table lie.
pub struct Shares {
    /// So many are here.
    pub here: f64,
    /// This node has one of so many parts of the rows.
    pub parts: f64,
}

/// A path for each way in which PostgreSQL would look up the rows that are here.
///
/// # Safety
/// `rel` must be the relation of the table, with the paths of its partitions, and `root` be planning it.
pub unsafe fn paths(root: *mut PlannerInfo, rel: *mut RelOptInfo, table: Rel, shares: &Shares) -> Vec<*mut CustomPath> {
    // SAFETY: the caller's promise; paths with parameters say which conditions those are for.
    unsafe {
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        let is_plain = (*rel).reloptkind == RelOptKind::RELOPT_BASEREL
            && (*rel).lateral_relids.is_null()
            && (*entry).tablesample.is_null();
        if !is_plain || !planning::only_reads(root) {
            return Vec::new();
        }
        let path = |local: *mut Path| {
            let needs = (*local).param_info.as_mut()?;
            let writer = Writer::new(root, rel, table.oid()).with_outer(needs.ppi_req_outer);
            let joining = conditions::real(needs.ppi_clauses);
            if joining.is_empty() || !joining.iter().all(|condition| writer.allows(rel, *condition)) {
                return None;
            }
            let (rows, cost) = match demanded(&writer, table, rel, &joining) {
                Some(_) => (needs.ppi_rows, (*local).total_cost / shares.here.max(1.0) + KEY_COST * seq_page_cost),
                None => (needs.ppi_rows * shares.parts, (*local).total_cost + shares.parts * KEY_COST * seq_page_cost),
            };
            let path =
                planning::custom_path(rel, (*rel).reltarget, Some(local), rows.min((*rel).rows), planning::methods());
            (*path).path.param_info = needs;
            ((*path).path.startup_cost, (*path).path.total_cost) = (cost, cost + rows * ROW_COST * cpu_tuple_cost);
            Some(path)
        };
        pointers::<Path>((*rel).pathlist).into_iter().filter_map(path).collect()
    }
}

/// Whether a path is a nested loop that looks up rows so.
///
/// # Safety
/// `path` must be valid.
pub unsafe fn is_loop(path: *mut Path) -> bool {
    // SAFETY: the caller's promise; each path has the type that its tag says.
    unsafe {
        if (*path).type_ != NodeTag::T_NestPath {
            return false;
        }
        let mut inner = (*path.cast::<JoinPath>()).innerjoinpath;
        if (*inner).type_ == NodeTag::T_MemoizePath {
            inner = (*inner.cast::<MemoizePath>()).subpath;
        }
        let is_ours =
            (*inner).type_ == NodeTag::T_CustomPath && (*inner.cast::<CustomPath>()).methods == planning::methods();
        is_ours && !(*inner).param_info.is_null()
    }
}

/// The value that conditions demand of the distribution column; one that is known before the query starts, if there is any.
///
/// # Safety
/// `conditions` must be those of `rel`, which is the table's, and for which `writer` writes.
pub unsafe fn demanded(
    writer: &Writer,
    table: Rel,
    rel: *mut RelOptInfo,
    conditions: &[*mut RestrictInfo],
) -> Option<*mut Node> {
    // SAFETY: the caller's promise.
    unsafe {
        place::demanded(table, (*rel).relid, conditions).or_else(|| {
            let key = HashKey::of(table)?;
            conditions.iter().find_map(|condition| {
                place::equal_to_any(&key, (*rel).relid, (**condition).clause.cast(), |value| writer.is_given(value))
            })
        })
    }
}

//! A lower bound for the estimated size of a join of large inputs.
//!
//! Correlated clauses often multiply to an estimate of one row, and every later join becomes a nested loop. Index lookups
//! in columnar tables are expensive, so that error costs far more than a needless hash join would.

use crate::execution::batch_path::batch_source;
use crate::pg::node::{JoinKind, Ref, nodes};
use crate::pg::pg_sys::{JoinType, RelOptInfo};

const LARGE_INPUT: f64 = 1000.0;
/// PostgreSQL expects every row of an anti join to match if the inner side has as many keys, whatever its filters.
const MIN_UNMATCHED: f64 = 0.05;

/// Raises the row estimate of a join and of its paths.
///
/// # Safety
/// The arguments must be those of `set_join_pathlist_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn apply(
    join: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: JoinType::Type,
) {
    // SAFETY: the hook receives three relations of the query that is being planned.
    let [join, outer, inner] = [join, outer, inner].map(|rel| unsafe { Ref::of(rel) });
    let smaller = outer.rows.min(inner.rows);
    let bound = if JoinKind::of(kind) == JoinKind::Anti { outer.rows * MIN_UNMATCHED } else { smaller.sqrt() }.round();
    let is_vectorized = || batch_source(nodes!(outer.pathlist)).is_some();
    if smaller < LARGE_INPUT || join.rows < 1.0 || join.rows >= bound || !is_vectorized() {
        return;
    }
    super::set_rows(join, bound);
}

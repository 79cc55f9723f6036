//! One walk over a statement that is about to be planned, for the references that need more than PostgreSQL does with them.

use crate::cluster::metadata::map;
use crate::cluster::session::storage;
use crate::hypertable::continuous::row_security;
use crate::partitioning::positions;
use crate::pg::catalog::RelKind;
use crate::pg::error::OrRaise;
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{Ref, View};
use crate::pg::pg_sys::Query;
use pgrx::pg_guard;

/// Returns whether the plan is valid only for the current role.
#[pg_guard]
pub extern "C-unwind" fn adapt(statement: Ref<Query>) -> bool {
    let is_cluster = !map::is_absent();
    let mut has_partitions = false;
    let mut uses_ctid = false;
    let mut depends_on_role = false;
    statement.node().walk(|node| match node.view() {
        View::Query(query) => {
            let has = |kind| query.entries().any(|entry| entry.relation_kind() == kind);
            if has(RelKind::PARTITIONED_TABLE) {
                has_partitions = true;
                positions::include_parts(query);
            }
            if has(RelKind::VIEW) {
                depends_on_role |= row_security::check_readers(query).or_raise();
            }
        }
        View::Var(column) => uses_ctid |= column.varattno == SystemColumn::Ctid.number(),
        // A cluster redirects these calls after pushdown.
        View::FuncExpr(call) if !is_cluster => storage::redirect_relation_size(call),
        _ => {}
    });
    if has_partitions && uses_ctid {
        positions::compare_parts_too(statement, is_cluster).or_raise();
    }
    depends_on_role
}

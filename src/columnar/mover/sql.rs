//! SQL functions for manual compaction.

use super::{Effort, begin, compactor, step};
use crate::columnar::am;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;

/// Begins a compaction, and builds stripes in parallel if CPUs are idle. Returns the goal for the following steps: the
/// virtual block after the existing rows.
#[pg_extern(volatile, parallel_unsafe)]
fn columnar_compact_goal(table_name: RegClass) -> i64 {
    let table = open(table_name, c"orochi.columnar_compact_goal()");
    if let Err(failure) = compactor::prefill(table.rel()) {
        failure.raise_as(format!("could not compact table \"{}\"", table.rel().name()));
    }
    begin(table.rel()).into()
}

/// Runs one compaction step; true if work may remain. A goal limits it to earlier virtual blocks, so that it ends
/// during concurrent writes. Moved rows stay locked until the transaction ends.
#[pg_extern(volatile, parallel_unsafe)]
fn columnar_compact_step(table_name: RegClass, goal: default!(Option<i64>, "NULL")) -> bool {
    let table = open(table_name, c"orochi.columnar_compact_step()");
    let goal = goal.map(|goal| u32::try_from(goal.max(0)).unwrap_or(u32::MAX));
    step(table.rel(), Effort::Thorough, goal)
}

/// Opens a columnar table whose rows the current user may move.
fn open(table_name: RegClass, what: &'static std::ffi::CStr) -> OpenRel {
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    crate::pg::server::forbid_if_read_only(what);
    let table = OpenRel::owned(table_name.0, LockMode::ShareUpdateExclusive);
    crate::pg::catalog::whole_table::require(table_name.0, "columnar_compact");
    if !am::is_columnar(table.rel()) {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", table.rel().name()) }.raise();
    }
    table
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.columnar_compact_goal(regclass) IS
    'starts compacting a columnar table and returns the goal to pass to columnar_compact_step';
COMMENT ON FUNCTION orochi.columnar_compact_step(regclass, bigint) IS
    'runs one compaction step on a columnar table; returns true if more work may remain';
CREATE PROCEDURE orochi.columnar_compact(table_name regclass) LANGUAGE plpgsql AS $$
DECLARE
    goal bigint := orochi.columnar_compact_goal(table_name);
BEGIN
    -- Losing the commit of a step in a crash loses the stripe and brings back the rows it took, so nobody has to wait for it.
    PERFORM set_config('synchronous_commit', 'off', true);
    WHILE orochi.columnar_compact_step(table_name, goal) LOOP
        COMMIT;
        PERFORM set_config('synchronous_commit', 'off', true);
    END LOOP;
    COMMIT;
END
$$;
COMMENT ON PROCEDURE orochi.columnar_compact(regclass) IS
    'compacts a columnar table into full stripes, in short transactions';
"#,
    name = "columnar_compact",
    requires = [columnar_compact_goal, columnar_compact_step]
);

//! When a statement trigger replaces a row trigger, PostgreSQL leaves the row trigger firing on partitions.

use crate::partitioning::convert::oids;
use crate::pg::error::{done, error_fields};
use crate::pg::node::{Ref, field, parse_tree};
use crate::pg::partition::attach::loaded;
use crate::pg::{pg_sys, server};

/// The parts' copies of triggers that are not row triggers on table `$1`.
const OBSOLETE: &str = "SELECT copy.oid FROM pg_trigger own JOIN pg_trigger copy ON copy.tgparentid = own.oid WHERE own.tgrelid = $1 AND own.tgtype & 1 = 0";

/// # Safety
/// `statement` must be the utility hook's, and have been executed.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn after_create(statement: *mut pg_sys::CreateTrigStmt) {
    // SAFETY: the parse tree lives until the hook returns.
    let statement = unsafe { Ref::of(statement) };
    if statement.replace
        && !statement.row
        && let Some(table) = parse_tree::relation(field!(statement.relation)).filter(|table| super::has_parts(*table))
    {
        error_fields::keep(|| {
            for trigger in done(server::with_system_names(|| oids(OBSOLETE, &[table.into()]))) {
                loaded::drop_derived(pg_sys::TriggerRelationId, trigger);
            }
        });
    }
}

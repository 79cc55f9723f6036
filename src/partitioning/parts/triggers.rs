//! When a statement trigger replaces a row trigger, PostgreSQL leaves the row trigger firing on partitions.

use crate::partitioning::sys::attach::loaded;
use crate::pg::catalog::Catalog;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{field, parse_tree};
use crate::pg::{server, spi};

/// The parts' copies of triggers that are not row triggers on table `$1`.
const OBSOLETE: &str = "SELECT copy.oid FROM pg_trigger own JOIN pg_trigger copy ON copy.tgparentid = own.oid WHERE own.tgrelid = $1 AND own.tgtype & 1 = 0";

#[pgrx::pg_guard]
pub extern "C-unwind" fn after_create(statement: UtilityPlan) {
    if let Utility::CreateTrigger(statement) = statement.node().utility()
        && statement.replace
        && !statement.row
        && let Some(table) = parse_tree::relation(field!(statement.relation)).filter(|table| super::has_parts(*table))
    {
        for trigger in server::with_system_names(|| spi::column(OBSOLETE, &[table.into()])) {
            loaded::drop_derived(Catalog::Trigger.oid(), trigger);
        }
    }
}

//! Keeps the copies of a single-counter sequence [parked](sequence_home) when a statement rewrites them.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::run_on;
use crate::cluster::ddl::utility::named;
use crate::cluster::sequences::calls::not_redirected;
use crate::cluster::sequences::{ddl, home};
use crate::cluster::transport;
use crate::pg::catalog::relations;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::compat::locks;
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{field, nodes, parse_tree, set};
use crate::pg::{OpenRel, server};
use pgrx::pg_guard;

/// The statement to execute instead. A parked copy is restarted, because its position need not fit the new range.
#[pg_guard]
pub extern "C-unwind" fn before_alter(statement: UtilityPlan) -> UtilityPlan {
    let Utility::AlterSequence(alter) = statement.node().copy().utility() else { return statement };
    let restarts = nodes!(alter.options).option(c"restart").is_some();
    let sequence = named::relation(field!(alter.sequence));
    if !restarts && home::remote_node_of(sequence).is_some() {
        // ADD COLUMN sets the owner after it has filled the rows. Parking the copy again would hide that from the check at commit.
        if OpenRel::again(sequence).is_some_and(|open| open.rel().is_new_in_transaction()) && !home::is_parked(sequence)
        {
            not_redirected(sequence).raise();
        }
        set!(alter, options = nodes!(alter.options).append(parse_tree::new_option(c"restart", None)));
    }
    statement.with_node(alter)
}

#[pg_guard]
pub extern "C-unwind" fn after_alter(statement: UtilityPlan) {
    let Utility::AlterSequence(alter) = statement.node().utility() else { return };
    server::next_command();
    let sequence = named::relation(field!(alter.sequence));
    if home::remote_node_of(sequence).is_some() {
        home::park(sequence);
    }
}

/// After TRUNCATE ... RESTART IDENTITY, which may have cascaded to any table.
#[pg_guard]
pub extern "C-unwind" fn after_restart_identity() {
    for (sequence, home) in home::all() {
        if locks::holds_row_exclusive(sequence)
            && home::remote_node_of(sequence).is_some()
            && !crate::pg::access::sequence::state(sequence).is_called
        {
            home::park(sequence);
            // The home does not truncate a local table of this node.
            if ddl::owning_column(sequence).is_none() {
                let restart = format!("ALTER SEQUENCE {} RESTART", relations::sql_name(sequence));
                transport::to(home).and_then(|link| run_on(&link, &restart, SYSTEM)).or_raise();
            }
        }
    }
}

//! Refuses subscriptions to tables that have rows on other nodes. Apply workers bypass the planner, and write only their own node.

use crate::cluster::metadata::stream;
use crate::partitioning::parts::{FollowUp, Stage};
use crate::pg::catalog::{relations::sql_name, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::subscription;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{NodeTag, Oid};
use pgrx::PgSqlErrorCode;
use std::collections::HashSet;

/// The tables are known only once the statement has asked the publisher.
pub(super) fn follow(statement: NodeRef, work: &mut FollowUp) {
    if matches!(statement.tag(), NodeTag::T_CreateSubscriptionStmt | NodeTag::T_AlterSubscriptionStmt) {
        let before: HashSet<_> = subscription::tables().into_iter().collect();
        work.after(Stage::ThisNode, move || {
            let checked = refuse(|pair @ [_, table]| !before.contains(&pair) && stream::spans_other_nodes(table));
            checked.inspect_err(|_| statement.cast().into_iter().for_each(subscription::drop_new_slot)).or_raise();
        });
    }
}

/// After a conversion of these tables.
pub fn check_tables(tables: &[Oid]) -> Result<(), OrochiError> {
    refuse(|[_, table]| tables.contains(&table) && stream::spans_other_nodes(table))
}

/// Before a conversion of these tables. It would drop them on their owner, and so from the subscriptions there.
pub(super) fn check_owner(tables: &[Oid]) -> Result<(), OrochiError> {
    const QUERY: &str =
        "SELECT to_json(subname)::text FROM pg_subscription s JOIN pg_subscription_rel ON srsubid = s.oid";
    let Some(map) = stream::cluster() else { return Ok(()) };
    for &table in tables.iter().filter(|table| unsharded::is_remote(**table)) {
        let query = format!("{QUERY} WHERE srrelid = to_regclass({})", pgrx::spi::quote_literal(sql_name(table)));
        for node in stream::nodes_of(&map, table) {
            if let Some(name) = super::ask::<String>(&map, node, &query)?.pop() {
                return Err(refusal(&name, table));
            }
        }
    }
    Ok(())
}

/// Before these tables move to another node.
pub fn check_departure(tables: &[Oid]) -> Result<(), OrochiError> {
    refuse(|[_, table]| tables.contains(&table))
}

pub fn check_before_second_node() -> Result<(), OrochiError> {
    refuse(|[_, table]| !unsharded::is(table) && stream::is_shared(table))
}

fn refuse(is_affected: impl Fn([Oid; 2]) -> bool) -> Result<(), OrochiError> {
    let Some([subscription, table]) = subscription::tables().into_iter().find(|pair| is_affected(*pair)) else {
        return Ok(());
    };
    Err(refusal(&subscription::name(subscription), table))
}

fn refusal(subscription: &str, table: Oid) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!(
            "table {} cannot be in subscription \"{subscription}\" and have rows on other nodes",
            sql_name(table)
        ),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "A subscription writes only to its own node.".into(),
        hint: Some(stream::SUBSCRIPTION_HINT),
    }
}

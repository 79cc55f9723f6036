//! REFRESH of a single-shard materialized view. It runs on the owner; other nodes only record whether the view is populated.

use super::request::Request;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::utility::maintenance::{self, FOR_ONE};
use crate::cluster::metadata::placement;
use crate::cluster::transport;
use crate::partitioning::parts::statements::Next;
use crate::pg::catalog::relations;
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{Ref, field, parse_tree};
use crate::pg::pg_sys::{Oid, RefreshMatViewStmt};
use crate::pg::{LockMode, OpenRel, server};

/// Executes the statement if it is for such a view; true if it is done.
#[pgrx::pg_guard]
pub extern "C-unwind" fn refresh(statement: UtilityPlan, origin: Origin, next: &Next) -> bool {
    let Utility::Refresh(refresh) = statement.node().utility() else { return false };
    let is_forwarded = maintenance::is_for_one(origin);
    let is_ours = |view: &Oid| super::is(*view) && super::keyword(*view) != "TABLE";
    let Some(view) = parse_tree::relation(field!(refresh.relation)).filter(is_ours) else { return false };
    server::forbid_if_read_only(c"REFRESH MATERIALIZED VIEW");
    let changes_state =
        || !is_forwarded && relations::class(view).is_some_and(|class| class.relispopulated == refresh.skipData);
    // The DDL lock precedes table locks.
    if changes_state() {
        drop(AllNodes::begin().or_raise());
    }
    // On the owner, a weaker lock first would deadlock with another REFRESH.
    let is_remote = super::is_remote(view);
    if is_remote {
        drop(OpenRel::table(view, LockMode::AccessShare));
    }
    let changes_state = changes_state();
    if is_remote && super::is_remote(view) {
        forward(view, refresh).or_raise();
    } else {
        next.run(statement);
        placement::require_rows_here(view).or_raise();
    }
    if changes_state {
        let (nodes, owner) = (AllNodes::begin().or_raise(), OpenRel::table(view, LockMode::NoLock).rel().owner());
        server::as_user(owner, || Request::SetPopulated(!refresh.skipData).run_everywhere(view, nodes.as_ref()));
    }
    true
}

fn forward(view: Oid, refresh: Ref<RefreshMatViewStmt>) -> Result<(), OrochiError> {
    let concurrently = if refresh.concurrent { "CONCURRENTLY " } else { "" };
    let data = if refresh.skipData { " WITH NO DATA" } else { "" };
    let text = format!("{FOR_ONE}REFRESH MATERIALIZED VIEW {concurrently}{}{data}", relations::sql_name(view));
    let reply = transport::to(super::owner(view)?)?.query_for_client(&text)?;
    while reply.next()?.is_some() {}
    Ok(())
}

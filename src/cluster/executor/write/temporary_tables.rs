//! Refuses a write whose triggers would look for one of the client's temporary tables on another node.

use super::target::UserTriggers;
use crate::cluster::planner::function_effects::{Body, Effects};
use crate::pg::catalog::{self, lookup, relations};
use crate::pg::error::OrochiError;
use crate::pg::node::Command;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{discard, function_language};
use crate::pg::session_state::CatalogCache;
use crate::pg::statement::triggers::Trigger;
use crate::pg::{LockMode, OpenRel, Rel};
use pgrx::PgSqlErrorCode;

/// Call before a write runs on another node.
pub fn check(table: Rel) -> Result<(), OrochiError> {
    if !discard::has_temporary_schema() {
        return Ok(());
    }
    let mut functions = row_trigger_functions(table);
    for referencing in UserTriggers::of(table).cascades_to {
        functions.extend(row_trigger_functions(OpenRel::table(referencing, LockMode::AccessShare).rel()));
    }
    let Some(temporary) = functions.into_iter().find_map(temporary_relation_of) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("cannot run the triggers of table {} on another node", relations::sql_name(table.oid())),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!("They name temporary relation {}, which only this node has.", relations::sql_name(temporary)),
        hint: Some("Pass the information in a custom setting, or in a distributed table."),
    })
}

/// Those of the triggers, and all that they may call.
fn row_trigger_functions(table: Rel) -> Vec<Oid> {
    let mut found = Vec::new();
    for (trigger, _) in Trigger::per_row_of(table, &[Command::Insert, Command::Update, Command::Delete]) {
        if catalog::is_user_defined(trigger.tgfoid) {
            found.push(trigger.tgfoid);
            found.extend(&Effects::of(trigger.tgfoid).callees);
        }
    }
    found
}

fn temporary_relation_of(function: Oid) -> Option<Oid> {
    thread_local!(static CACHE: CatalogCache<Option<Oid>> = const { CatalogCache::for_functions() });
    CatalogCache::get(&CACHE, function, || {
        if function_language::is_compiled(function) {
            return None;
        }
        let names = Body::parse(function).possible_relation_names();
        let mut named = names.iter().flat_map(|name| lookup::relations_named(name));
        named.find(|relation| lookup::is_own_temporary_schema(lookup::relation_schema(*relation)))
    })
}

//! Keeps programs working that run a statement on the coordinator, and repeat it with `run_on_nodes`.
//!
//! Version 0.3.0 required that for the statements of [`Scope::Repeatable`]. A node that gets one through `run_on_nodes` does not
//! propagate it, and accepts that the work is done. It accepts that for propagated statements too, because the two calls may come
//! in either order. `health()` reports definitions that differ.

use super::classification::{self, Scope};
use crate::cluster::ddl::ddl_propagation;
use crate::cluster::participant;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::pg_sys::NodeTag;
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::{self, ERRCODE_DUPLICATE_OBJECT, ERRCODE_UNDEFINED_OBJECT, ERRCODE_UNIQUE_VIOLATION};
use pgrx::pg_guard;

/// Whether the current statement has come through `run_on_nodes`.
pub fn is_addressed_to_node() -> bool {
    participant::is_active() && !participant::is_internal() && !participant::is_for_client()
}

/// The errors that mean that such a statement has run before.
fn errors_when_done(tag: NodeTag) -> &'static [PgSqlErrorCode] {
    use NodeTag::*;
    match tag {
        T_DropStmt => &[ERRCODE_UNDEFINED_OBJECT],
        T_AlterOpFamilyStmt
        | T_AlterTSConfigurationStmt
        | T_CreateAmStmt
        | T_CreateCastStmt
        | T_CreateConversionStmt
        | T_CreateFdwStmt
        | T_CreateOpClassStmt
        | T_CreateOpFamilyStmt
        | T_CreatePLangStmt
        | T_CreatePublicationStmt
        | T_CreateTransformStmt
        | T_DefineStmt => &[ERRCODE_DUPLICATE_OBJECT, ERRCODE_UNIQUE_VIOLATION],
        _ => &[],
    }
}

/// Whether a statement has to run through [`execute`].
#[pg_guard]
pub extern "C-unwind" fn may_be_done(statement: UtilityPlan) -> bool {
    (is_addressed_to_node() || ddl_propagation::is_for_user())
        && !server::in_extension_script()
        && !errors_when_done(statement.tag()).is_empty()
        && matches!(classification::of(statement.node()), Scope::Repeatable | Scope::Publication)
}

pub fn execute(tag: NodeTag, statement: &dyn Fn()) {
    if let Err(failure) = subtransaction::catch_any(errors_when_done(tag), statement) {
        pgrx::notice!("skipping a statement that has already run on this node: {}", failure.message);
    }
}

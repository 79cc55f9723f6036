//! Runs a table owner's code as that owner, in a security-restricted operation, while another role converts or copies the table.
//!
//! The operation itself keeps the caller's privileges: the owner may lack those to create or read the table. PostgreSQL reaches
//! the owner's code in two ways:
//!
//! - Constant folding can happen wherever a definition is loaded, and calls only immutable functions. Within [`confine`], each
//!   call of a user-defined function switches to the owner and back ([`calls`]).
//! - Constraints can also call built-in functions such as `query_to_xml`, whose calls no hook sees. Within [`statement`], the first
//!   one that is not immutable switches to the owner for the rest of the statement.
//!
//! The confinement accompanies each statement to other nodes, as part of the session's state.

mod calls;

pub use calls::{divert, intercepts};

use super::identity::CurrentUser;
use crate::catalog::object_access::Listener;
use crate::catalog::relations;
use crate::error::{OrRaise, OrochiError};
use crate::pg_sys::{self, NodeTag, Oid};
use crate::session_state::Scoped;
use std::cell::Cell;
use std::ffi::c_int;

const RESTRICTED: c_int = pg_sys::SECURITY_RESTRICTED_OPERATION as c_int;

#[derive(Clone, Copy)]
struct Scope {
    /// Invalid on a participant that lacks the role.
    owner: Oid,
    caller: Oid,
    /// Expressions are the owner's, rather than those of Orochi's catalog queries.
    in_statement: bool,
}

thread_local! {
    static SCOPE: Cell<Option<Scope>> = const { Cell::new(None) };
    static ADOPTED: Cell<Option<Listener>> = const { Cell::new(None) };
}

impl Scope {
    fn new(owner: Oid) -> Self {
        Self { owner, caller: super::current_user(), in_statement: false }
    }

    fn current() -> Option<Self> {
        SCOPE.get()
    }

    /// The current scope, unless something like an index build has already switched to a table's owner.
    fn unswitched() -> Option<Self> {
        Self::current().filter(|scope| {
            let user = CurrentUser::get();
            let is_privileged = user.role == scope.caller || user.role.to_u32() == pg_sys::BOOTSTRAP_SUPERUSERID;
            user.context & RESTRICTED == 0 || is_privileged && user.role != scope.owner
        })
    }

    fn switch_to_owner(self) {
        if self.owner == Oid::INVALID {
            let what = "the owner of a copied object does not exist on this node".into();
            OrochiError::NoSuchObject { what, hint: "Create the role on every node." }.raise();
        }
        restrict(self.owner);
    }
}

fn restrict(role: Oid) {
    CurrentUser { role, context: CurrentUser::get().context | RESTRICTED }.set();
}

fn with_scope<R>(scope: Option<Scope>, body: impl FnOnce() -> R) -> R {
    let _scope = Scoped::set(&SCOPE, scope);
    body()
}

/// Undoes the changes of `body` to the current user and to settings. After an error, the abort does.
fn preserving_session<R>(body: impl FnOnce() -> R) -> R {
    // SAFETY: within a transaction, whose abort closes the level.
    let (user, level) = (CurrentUser::get(), unsafe { pg_sys::NewGUCNestLevel() });
    let result = body();
    // SAFETY: `body` has closed the levels that it opened.
    unsafe { pg_sys::AtEOXact_GUC(false, level) };
    user.set();
    result
}

/// Runs an operation on objects of `owner`, whose privileges the current user must have. It must not commit.
pub fn confine<R>(owner: Oid, body: impl FnOnce() -> R) -> R {
    let _listener = Scope::current().is_none().then(calls::listen);
    with_scope(Some(Scope::new(owner)), body)
}

/// [`confine`] for the owner of a table.
pub fn confine_table<R>(table: Oid, body: impl FnOnce() -> R) -> R {
    confine(relations::class(table).ok_or(OrochiError::NoSuchRelation { oid: table }).or_raise().relowner, body)
}

/// Whether an operation is confined. Raises nothing.
pub fn is_confined() -> bool {
    Scope::current().is_some()
}

/// The role to which code is confined, unless it is already in effect.
pub fn pending_owner() -> Option<Oid> {
    Scope::unswitched().map(|scope| scope.owner)
}

/// Applies the coordinator's [`pending_owner`] until the next call. Only between statements.
pub fn adopt(owner: Option<Oid>) {
    ADOPTED.set(owner.map(|_| calls::listen()));
    SCOPE.set(owner.map(Scope::new));
}

/// Runs one statement of a confined operation that may evaluate the owner's expressions.
fn statement<R>(body: impl FnOnce() -> R) -> R {
    let Some(scope) = Scope::current() else { return body() };
    calls::intercept_range_functions();
    preserving_session(|| with_scope(Some(Scope { in_statement: true, ..scope }), body))
}

/// A [`statement`] that is security-restricted throughout, so it cannot leave deferred triggers to fire as the caller. Required
/// for INSERT, UPDATE and DELETE in a confined operation.
pub fn restricted_statement<R>(body: impl FnOnce() -> R) -> R {
    statement(|| {
        if is_confined() {
            restrict(super::current_user());
        }
        body()
    })
}

/// Calls `execute`, which passes a utility statement to PostgreSQL.
pub fn utility_statement(tag: NodeTag, execute: impl FnOnce()) {
    use NodeTag::*;
    match tag {
        T_CopyStmt => restricted_statement(execute),
        // These have only Orochi's expressions, or switch to the owner by themselves.
        T_DoStmt | T_VariableSetStmt | T_CreateTableAsStmt | T_DeclareCursorStmt | T_FetchStmt | T_VacuumStmt => {
            execute()
        }
        _ => statement(execute),
    }
}

/// Runs Orochi's own queries in the middle of a [`statement`].
pub fn outside_statement<R>(body: impl FnOnce() -> R) -> R {
    match Scope::current() {
        Some(scope) => with_scope(Some(Scope { in_statement: false, ..scope }), body),
        None => body(),
    }
}

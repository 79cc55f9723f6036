//! Keeps superuser privileges during ATTACH PARTITION only until a function is about to run.
//!
//! PostgreSQL checks privileges again when it clones triggers and indexes to a partition: EXECUTE on the trigger function, USAGE on
//! the schema of an operator class. They were checked when the table was defined, and its owner may lack them. But the same statement
//! also folds constants in user-defined expressions, which must not happen as superuser. Two hooks cover every way into such code,
//! evaluation and inlining, and switch to the owner first. Index builds switch by themselves.

use crate::pg::pg_sys::{self, ObjectAccessType, Oid};
use crate::pg::{LockMode, OpenRel, Rel, compat, server};
use std::cell::Cell;
use std::ffi::{c_int, c_void};

/// Marks the security context of a SECURITY DEFINER function.
const DEFINER: c_int = pg_sys::SECURITY_LOCAL_USERID_CHANGE as c_int;

#[derive(Clone, Copy)]
struct State {
    owner: Oid,
    previous_access: pg_sys::object_access_hook_type,
    previous_lookup: pg_sys::needs_fmgr_hook_type,
}

thread_local! {
    static STATE: Cell<Option<State>> = const { Cell::new(None) };
}

/// Folds the expressions of a table's indexes as its owner. They stay cached while the returned indexes are open, so cloning them
/// evaluates nothing and does not trip the guard before the triggers are cloned.
pub fn fold_index_expressions(table: Rel, owner: Oid) -> Vec<OpenRel> {
    let fold = |index| {
        let index = OpenRel::index(index, LockMode::AccessShare);
        // SAFETY: the index is open; the result is left to the current memory context.
        unsafe { pg_sys::BuildIndexInfo(index.rel().raw()) };
        index
    };
    server::as_user(owner, || table.index_oids().into_iter().map(fold).collect())
}

/// The hooks are installed while this lives. Its creator restores the user and the security context.
pub struct OwnerGuard {
    /// An index expression may cause another partition to be attached.
    outer: Option<State>,
}

impl OwnerGuard {
    /// Raises no error.
    pub fn install(owner: Oid) -> Self {
        let (outer, (user, context)) = (STATE.get(), identity());
        // SAFETY: variables of this single-threaded process; `drop` restores the hooks.
        let hooks = unsafe {
            pg_sys::SetUserIdAndSecContext(user, context & !DEFINER | pg_sys::SECURITY_RESTRICTED_OPERATION as c_int);
            outer.unwrap_or_else(|| State {
                owner,
                previous_access: std::ptr::replace(&raw mut pg_sys::object_access_hook, Some(on_access)),
                previous_lookup: std::ptr::replace(&raw mut pg_sys::needs_fmgr_hook, Some(on_lookup)),
            })
        };
        STATE.set(Some(State { owner, ..hooks }));
        Self { outer }
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        if let (Some(state), None) = (STATE.replace(self.outer), self.outer) {
            // SAFETY: variables of this single-threaded process.
            unsafe {
                (pg_sys::object_access_hook, pg_sys::needs_fmgr_hook) = (state.previous_access, state.previous_lookup)
            };
        }
    }
}

fn identity() -> (Oid, c_int) {
    let (mut user, mut context) = (pg_sys::InvalidOid, 0);
    // SAFETY: writes to the two locals.
    unsafe { pg_sys::GetUserIdAndSecContext(&mut user, &mut context) };
    (user, context)
}

fn switch_to_owner(owner: Oid, function: Oid) {
    let (user, context) = identity();
    if user.to_u32() == pg_sys::BOOTSTRAP_SUPERUSERID && context & DEFINER == 0 {
        // SAFETY: both hooks run within a transaction, whose abort restores the user.
        unsafe {
            pg_sys::SetUserIdAndSecContext(owner, context);
            // PostgreSQL has just made this check for the superuser.
            compat::check_execute(function, pg_sys::ObjectType::OBJECT_FUNCTION);
        }
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn on_access(
    access: ObjectAccessType::Type,
    class: Oid,
    object: Oid,
    part: c_int,
    argument: *mut c_void,
) {
    let Some(state) = STATE.get() else { return };
    if access == ObjectAccessType::OAT_FUNCTION_EXECUTE {
        switch_to_owner(state.owner, object);
    }
    if let Some(previous) = state.previous_access {
        // SAFETY: PostgreSQL's own arguments; this frame owns nothing that an ERROR could leak.
        unsafe { previous(access, class, object, part, argument) };
    }
}

/// PostgreSQL asks this before it inlines or looks up a function that is not built in.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn on_lookup(function: Oid) -> bool {
    let Some(state) = STATE.get() else { return false };
    // A compiled function, such as an access method's handler, is never inlined, and `on_access` sees it in expressions.
    if !server::function_language::is_compiled(function) {
        switch_to_owner(state.owner, function);
    }
    // SAFETY: PostgreSQL's own argument; this frame owns nothing that an ERROR could leak.
    state.previous_lookup.is_some_and(|previous| unsafe { previous(function) })
}

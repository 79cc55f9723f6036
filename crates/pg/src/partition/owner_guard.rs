//! Keeps superuser privileges during ATTACH PARTITION only until a function is about to run.
//!
//! PostgreSQL checks privileges again when it clones triggers and indexes to a partition: EXECUTE on the trigger function, USAGE on
//! the schema of an operator class. They were checked when the table was defined, and its owner may lack them. But the same statement
//! also folds constants in user-defined expressions, which must not happen as superuser. Two hooks cover every way into such code,
//! evaluation and inlining, and switch to the owner first. Index builds switch by themselves.

use crate::catalog::object_access::Listener;
use crate::pg_sys::{self, Oid};
use crate::session_state::Scoped;
use crate::{LockMode, OpenRel, Rel, compat, server};
use std::cell::Cell;
use std::ffi::c_int;

/// Marks the security context of a SECURITY DEFINER function.
const DEFINER: c_int = pg_sys::SECURITY_LOCAL_USERID_CHANGE as c_int;

thread_local! {
    static OWNER: Cell<Option<Oid>> = const { Cell::new(None) };
}

/// Folds the expressions of a table's indexes as its owner. They stay cached while the returned indexes are open, so cloning them
/// evaluates nothing and does not trip the guard before the triggers are cloned.
pub(crate) fn fold_index_expressions(table: Rel, owner: Oid) -> Vec<OpenRel> {
    let fold = |index| {
        let index = OpenRel::index(index, LockMode::AccessShare);
        // SAFETY: the index is open; the result is left to the current memory context.
        unsafe { pg_sys::BuildIndexInfo(index.rel().raw()) };
        index
    };
    server::as_user(owner, || table.index_oids().into_iter().map(fold).collect())
}

/// Function calls switch to the owner while this lives. Its creator restores the user and the security context.
pub struct OwnerGuard {
    /// An index expression may cause another partition to be attached.
    _owner: Scoped<Cell<Option<Oid>>>,
    _listener: Listener,
}

impl OwnerGuard {
    // PRIVATE: [session] Relies on two hooks to see every function that ATTACH PARTITION evaluates or inlines, and
    // drops superuser privileges there.
    // Check: `ExecInitFunc`, `inline_function`, `fmgr_info_cxt_security`.
    /// Raises no error.
    pub fn install(owner: Oid) -> Self {
        let (user, context) = identity();
        let context = context & !DEFINER | pg_sys::SECURITY_RESTRICTED_OPERATION as c_int;
        // SAFETY: assigns two variables of this process.
        unsafe { pg_sys::SetUserIdAndSecContext(user, context) };
        Self { _owner: Scoped::set(&OWNER, Some(owner)), _listener: Listener::dropping_privileges(switch_to_owner) }
    }
}

pub fn is_active() -> bool {
    OWNER.get().is_some()
}

fn identity() -> (Oid, c_int) {
    let (mut user, mut context) = (pg_sys::InvalidOid, 0);
    // SAFETY: writes to the two locals.
    unsafe { pg_sys::GetUserIdAndSecContext(&mut user, &mut context) };
    (user, context)
}

fn switch_to_owner(function: Oid) {
    let Some(owner) = OWNER.get() else { return };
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

/// PostgreSQL is about to inline or look up a function that is not built in.
#[pgrx::pg_guard]
pub extern "C-unwind" fn on_lookup(function: Oid) {
    // A compiled function, such as an access method's handler, is never inlined, and the listener sees it in expressions.
    if !server::function_language::is_compiled(function) {
        switch_to_owner(function);
    }
}

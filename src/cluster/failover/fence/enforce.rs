//! Where the fence is checked: at login, when a statement starts, and before a commit.

use super::{IS_ADMITTED, MESSAGE, Mode, check, closure, explain, is_closed, sessions};
use crate::monitor::other_backups;
use crate::pg::catalog::{self, Catalog, lookup};
use crate::pg::compat::workers::Port;
use crate::pg::error::OrRaise;
use crate::pg::node::Ref;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::{self, backend, process};
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::transaction::ids::Xid;
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::ffi::{CStr, c_int};
use std::sync::OnceLock;

/// Applications that may log in to a fenced server. Their statements are fenced like any other.
pub const ADMITTED_APPLICATIONS: [&CStr; 2] = [sessions::RAFT_APPLICATION, c"orochi admin"];

type AuthenticationHook = Option<unsafe extern "C-unwind" fn(*const Port, c_int)>;

unsafe extern "C" {
    static mut ClientAuthentication_hook: AuthenticationHook;
}

static PREVIOUS: OnceLock<AuthenticationHook> = OnceLock::new();

pub(super) fn register() {
    if server::preloading() {
        // SAFETY: the postmaster is single-threaded, and the library is never unloaded.
        unsafe {
            PREVIOUS.get_or_init(|| ClientAuthentication_hook);
            ClientAuthentication_hook = Some(after_authentication);
        }
        callbacks::register(at_transaction_event);
    }
}

unsafe extern "C-unwind" fn after_authentication(port: *const Port, status: c_int) {
    // SAFETY: PostgreSQL passes this backend's port, which lives as long as the process.
    unsafe {
        if let Some(Some(previous)) = PREVIOUS.get() {
            previous(port, status);
        }
        if status != 0 {
            return;
        }
        if backend::is_wal_sender() { other_backups::after_login(port) } else { check_login(port) }
    }
}

/// On SQLSTATE 57P03, libpq tries the next host of the connection string.
///
/// # Safety
/// `port` must be this backend's.
#[pg_guard]
unsafe extern "C-unwind" fn check_login(port: *const Port) {
    // SAFETY: the port lives as long as the process.
    let port = unsafe { &*port };
    sessions::reserve_slots(port);
    if port.user_name() == sessions::PARTICIPANT_ROLE {
        // It can be defined only once, and a participant needs its client's.
        crate::pg::compat::session::system_user::set(None);
    }
    if port.application_name() == sessions::PARTICIPANT_APPLICATION {
        server::login_defaults::save_server_values();
    }
    if !is_closed() {
        return;
    }
    let must_admit = || closure().is_none_or(|(mode, _)| matches!(mode, Mode::Probation | Mode::Detached));
    if port.is_unix_socket() || ADMITTED_APPLICATIONS.contains(&port.application_name()) || must_admit() {
        return;
    }
    if check().is_err() && !must_admit() {
        let (detail, hint) = explain(closure().map_or(Mode::Unconfirmed, |(mode, _)| mode));
        let report = ErrorReport::new(PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW, MESSAGE, "orochi");
        report.set_detail(detail).set_hint(hint).report(PgLogLevel::FATAL);
    }
}

extern "C-unwind" fn at_transaction_event(event: Event) {
    if !event.is_before_end() {
        IS_ADMITTED.set(false);
    } else if is_closed() {
        check_commit();
    }
}

#[pg_guard]
extern "C-unwind" fn check_commit() {
    // An exiting backend commits only to drop its temporary tables.
    if Xid::top_if_assigned().is_some() && !backend::is_exiting() {
        check().or_raise();
    }
}

/// Call if [`is_closed`].
#[pg_guard]
pub extern "C-unwind" fn check_copy() {
    check().or_raise();
}

/// Call if [`is_closed`]. System catalogs stay readable, and for clients Orochi's own tables too, so that `health()` works.
///
/// # Safety
/// `plan` must be about to be executed.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_plan(plan: *const pg_sys::PlannedStmt, serves_other_node: bool) {
    let is_client = super::is_client() && !serves_other_node;
    let is_ours = |table| {
        [c"orochi", c"orochi_internal"].map(lookup::schema).contains(&Some(lookup::relation_schema(table)))
            && catalog::is_extension_member(Catalog::Relation.object(table))
    };
    let is_fenced = |table: Oid| catalog::is_user_defined(table) && !(is_client && is_ours(table));
    // SAFETY: a plan that is about to be executed is well-formed, and is only read here.
    let mut tables = unsafe { Ref::of(plan.cast_mut()) }.entries().map(|entry| entry.relid);
    if !process::is_parallel_worker() && tables.any(is_fenced) {
        check().or_raise();
    }
}

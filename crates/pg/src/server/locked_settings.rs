//! Settings that SQL must not change in a backend that serves another node.

use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};

use crate::compat::workers::find_setting;
use crate::pg_sys::{self, GucSource, GucStringCheckHook, config_string};

/// SET SESSION AUTHORIZATION could reach the login role, and another encoding would change how the coordinator's literals are read.
const LOCKED: [&CStr; 2] = [c"session_authorization", c"client_encoding"];

thread_local! {
    static ORIGINAL_CHECKS: [Cell<GucStringCheckHook>; 2] = const { [Cell::new(None), Cell::new(None)] };
}

// PRIVATE: [session] Wraps two check hooks on a participant, and removes the assign hook of `application_name`.
// Check: What those hooks do: `check_session_authorization`, `check_client_encoding`, `assign_application_name`.
/// Locks the settings for the life of the process, and keeps `application_name` in `pg_stat_activity` as it is. Call it once.
pub fn lock() {
    let checks: [GucStringCheckHook; 2] = [Some(check::<0>), Some(check::<1>)];
    // SAFETY: all three are built-in string settings, whose records are private to this process.
    unsafe {
        for (index, check) in checks.into_iter().enumerate() {
            let original = std::mem::replace(&mut (*find(LOCKED[index])).check_hook, check);
            ORIGINAL_CHECKS.with(|all| all[index].set(original));
        }
        (*find(c"application_name")).assign_hook = None;
    }
}

fn find(name: &CStr) -> *mut config_string {
    let found = find_setting(name);
    assert!(!found.is_null(), "setting {name:?} does not exist");
    found.cast()
}

/// Unguarded: it owns nothing.
unsafe extern "C-unwind" fn check<const INDEX: usize>(
    value: *mut *mut c_char,
    extra: *mut *mut c_void,
    source: GucSource::Type,
) -> bool {
    // SAFETY: the name of an encoding is never null, and its lookup raises nothing. PostgreSQL only reads the
    // message, and the original hook gets the arguments unchanged.
    unsafe {
        // Many extension scripts begin by setting the encoding that is in use already.
        let is_unchanged = LOCKED[INDEX] == c"client_encoding"
            && pg_sys::pg_valid_client_encoding(*value) == pg_sys::pg_get_client_encoding();
        if source == GucSource::PGC_S_SESSION && !is_unchanged {
            pg_sys::GUC_check_errcode(PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE as c_int);
            pg_sys::GUC_check_errdetail_string =
                c"The parameter cannot be changed on a connection between nodes.".as_ptr().cast_mut();
            return false;
        }
        ORIGINAL_CHECKS.with(|all| all[INDEX].get()).is_none_or(|original| original(value, extra, source))
    }
}

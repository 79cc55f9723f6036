//! The roles of a session, and adopting those of another one as a parallel worker does.

use super::session_settings;
use crate::pg_sys::{self, GucContext, GucSource, Oid};
use std::ffi::{CStr, CString, c_int};

/// `current_user`, and the flags that say whether it comes from SECURITY DEFINER or a security-restricted operation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct CurrentUser {
    pub role: Oid,
    pub context: c_int,
}

impl CurrentUser {
    pub fn get() -> Self {
        let mut user = Self::default();
        // SAFETY: copies two variables of this process.
        unsafe { pg_sys::GetUserIdAndSecContext(&mut user.role, &mut user.context) };
        user
    }

    pub fn set(self) {
        // SAFETY: assigns two variables of this process, which transaction abort restores.
        unsafe { pg_sys::SetUserIdAndSecContext(self.role, self.context) };
    }

    /// Clears the flags, as PostgreSQL requires between transactions and while `role` changes. Returns the previous state.
    pub fn clear_context() -> Self {
        let user = Self::get();
        if user.context != 0 {
            Self { context: 0, ..user }.set();
        }
        user
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Identity {
    pub session_user: Oid,
    /// That of SET ROLE, or `InvalidOid`.
    pub role: Oid,
    pub current: CurrentUser,
}

impl Identity {
    pub fn get() -> Self {
        // SAFETY: both are initialized once the process is connected to a database.
        let (session_user, role) = unsafe { (pg_sys::GetSessionUserId(), pg_sys::GetCurrentRoleId()) };
        Self { session_user, role, current: CurrentUser::get() }
    }

    /// Assumes the identity without any permission check. RESET ROLE and RESET SESSION AUTHORIZATION then return to it.
    pub fn adopt(self) {
        let before = Self::get();
        if before == self {
            return;
        }
        if (before.session_user, before.role) != (self.session_user, self.role) {
            CurrentUser::clear_context();
            // SAFETY: within a transaction, and the security context is clear.
            unsafe {
                pg_sys::SetSessionAuthorization(self.session_user, pg_sys::superuser_arg(self.session_user));
                record(c"session_authorization", self.session_user);
                pg_sys::SetCurrentRoleId(self.role, self.role != Oid::INVALID && pg_sys::superuser_arg(self.role));
                record(c"role", self.role);
            }
        }
        self.current.set();
    }
}

// PRIVATE: [session] Poses as a parallel worker through `InitializingParallelWorker`, to adopt the client's roles.
// Check: `check_session_authorization`, `check_role`.
/// Makes the setting, and its reset value, agree with a role that is already in effect.
fn record(setting: &CStr, role: Oid) {
    struct Unchecked;
    impl Drop for Unchecked {
        fn drop(&mut self) {
            // SAFETY: only the main thread uses the flag.
            unsafe { pg_sys::InitializingParallelWorker = false };
        }
    }
    let name = CString::new(role_name(role).unwrap_or_else(|| "none".into())).unwrap_or_default();
    let _unchecked = Unchecked;
    // SAFETY: the strings are copied. With the flag set, the check hooks of both settings accept the role in effect.
    unsafe {
        pg_sys::InitializingParallelWorker = true;
        pg_sys::SetConfigOption(setting.as_ptr(), name.as_ptr(), GucContext::PGC_SUSET, GucSource::PGC_S_OVERRIDE);
    }
    // A value from SET outranks the override.
    if !session_settings::equals(setting, &name) {
        session_settings::set(setting, None, true);
    }
}

/// `None` for `InvalidOid`. Raises an error if the role has been dropped.
pub fn role_name(role: Oid) -> Option<String> {
    // SAFETY: a catalog lookup that returns a terminated copy.
    let name = || unsafe { CStr::from_ptr(pg_sys::GetUserNameFromId(role, false)) };
    (role != Oid::INVALID).then(|| name().to_string_lossy().into_owned())
}

/// The inverse of [`role_name`]. Raises an error if there is no such role.
pub fn role_oid(name: Option<&str>) -> Oid {
    let name = name.map(|name| CString::new(name).unwrap_or_default());
    // SAFETY: a catalog lookup by a terminated name.
    name.map_or(Oid::INVALID, |name| unsafe { pg_sys::get_role_oid(name.as_ptr(), false) })
}

//! Version differences in the background worker and shared memory APIs.

use std::ffi::{CStr, c_int};
use std::net::SocketAddr;

use crate::ffi::headers::SockAddr;
use crate::pg_sys;

pub use crate::ffi::headers::Port;

/// A backend's status entry, by its index from 1; null if there is none.
///
/// # Safety
/// Within a transaction, whose memory the result is in.
pub(crate) unsafe fn session_status(place: c_int) -> *const pg_sys::PgBackendStatus {
    // SAFETY: the transaction owns the status snapshot, and the function checks the index. `LocalPgBackendStatus` begins with a `PgBackendStatus`.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::pgstat_fetch_stat_local_beentry(place).cast();
        #[cfg(not(feature = "pg15"))]
        return pg_sys::pgstat_get_local_beentry_by_index(place).cast();
    }
}

/// A handler of a signal that takes the signal's number.
pub type SignalHandler = unsafe extern "C-unwind" fn(c_int);

/// Installs a signal handler as PostgreSQL does.
///
/// # Safety
/// The handler must be safe to run at any point of the process.
pub(crate) unsafe fn set_signal_handler(signal: u32, handler: SignalHandler) {
    // SAFETY: `handler` is async-signal-safe, and the library is never unloaded.
    unsafe {
        #[cfg(not(feature = "pg18"))]
        pg_sys::pqsignal(signal as c_int, Some(handler));
        #[cfg(feature = "pg18")]
        pg_sys::pqsignal_be(signal as c_int, Some(handler));
    }
}

/// What a worker sets for itself, as autovacuum does: settings of the server, a database or a role that are meant for
/// sessions must not make maintenance fail, and no object of a user's schema may stand in for one of PostgreSQL's.
pub const OWN_SETTINGS: &[(&CStr, &CStr)] = &[
    (c"search_path", c""),
    (c"zero_damaged_pages", c"false"),
    (c"statement_timeout", c"0"),
    (c"lock_timeout", c"0"),
    (c"idle_in_transaction_session_timeout", c"0"),
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    (c"transaction_timeout", c"0"),
    (c"default_transaction_isolation", c"read committed"),
    (c"default_transaction_read_only", c"off"),
];

// PRIVATE: [session] Looks up a setting's record; on PostgreSQL 15, by a binary search of their array.
// Check: `find_option`, `guc_name_compare`.
/// The record of a setting, or null. Names are case-insensitive.
pub fn find_setting(name: &CStr) -> *mut pg_sys::config_generic {
    // SAFETY: the array has that many records, each with a name.
    #[cfg(feature = "pg15")]
    unsafe {
        let all = std::slice::from_raw_parts(pg_sys::get_guc_variables(), pg_sys::GetNumConfigOptions() as usize);
        // PostgreSQL keeps it sorted by lowercase name.
        let folded = |name: *const std::ffi::c_char| {
            CStr::from_ptr(name).to_bytes().iter().map(|byte| byte.to_ascii_lowercase() as std::ffi::c_char)
        };
        let found = all.binary_search_by(|record| folded((**record).name).cmp(folded(name.as_ptr())));
        found.map_or(std::ptr::null_mut(), |index| all[index])
    }
    // SAFETY: a lookup by a terminated name.
    #[cfg(not(feature = "pg15"))]
    unsafe {
        pg_sys::find_option(name.as_ptr(), false, true, 0)
    }
}

/// Memory that a check hook may hand to the assign hook of its setting; null if there is none. PostgreSQL frees it.
pub fn setting_memory(bytes: usize) -> *mut std::ffi::c_void {
    // SAFETY: both allocators accept any size, and return null on failure. Each matches the function with which its major frees `extra`.
    unsafe {
        #[cfg(feature = "pg15")]
        return libc::malloc(bytes);
        #[cfg(not(feature = "pg15"))]
        return pg_sys::guc_malloc(pg_sys::LOG as c_int, bytes);
    }
}

impl Port {
    pub fn is_unix_socket(&self) -> bool {
        c_int::from(self.raddr.addr.ss_family) == libc::AF_UNIX
    }

    /// `None` for a Unix socket.
    pub(crate) fn client_address(&self) -> Option<SocketAddr> {
        Self::decode(&self.raddr)
    }

    /// The same for this end.
    pub(crate) fn server_address(&self) -> Option<SocketAddr> {
        Self::decode(&self.laddr)
    }

    fn decode(address: &SockAddr) -> Option<SocketAddr> {
        let storage = &raw const address.addr;
        // SAFETY: `sockaddr_storage` is initialized, and has the size and alignment for every family.
        let (v4, v6) = unsafe { (*storage.cast::<libc::sockaddr_in>(), *storage.cast::<libc::sockaddr_in6>()) };
        match c_int::from(v4.sin_family) {
            libc::AF_INET => Some((v4.sin_addr.s_addr.to_ne_bytes(), u16::from_be(v4.sin_port)).into()),
            libc::AF_INET6 => Some((v6.sin6_addr.s6_addr, u16::from_be(v6.sin6_port)).into()),
            _ => None,
        }
    }

    // PRIVATE: [session] Gives a participant the client's address.
    // Check: The readers of `MyProcPort`.
    /// Changes `inet_client_addr()` and `inet_client_port()`. The log and `pg_stat_activity` have their own copies.
    pub(crate) fn set_client_address(&mut self, address: Option<SocketAddr>) {
        let storage = &raw mut self.raddr.addr;
        // SAFETY: `sockaddr_storage` has the size and alignment for every family, and zeros are valid in all.
        let (family, length) = unsafe {
            storage.write_bytes(0, 1);
            match address {
                Some(SocketAddr::V4(address)) => {
                    let v4 = &mut *storage.cast::<libc::sockaddr_in>();
                    (v4.sin_addr.s_addr, v4.sin_port) = (address.ip().to_bits().to_be(), address.port().to_be());
                    (libc::AF_INET, size_of_val(v4))
                }
                Some(SocketAddr::V6(address)) => {
                    let v6 = &mut *storage.cast::<libc::sockaddr_in6>();
                    (v6.sin6_addr.s6_addr, v6.sin6_port) = (address.ip().octets(), address.port().to_be());
                    (libc::AF_INET6, size_of_val(v6))
                }
                None => (libc::AF_UNIX, size_of::<libc::sa_family_t>()),
            }
        };
        (self.raddr.addr.ss_family, self.raddr.salen) = (family as _, length as _);
    }

    pub fn user_name(&self) -> &CStr {
        // SAFETY: null, or a terminated string that lives as long as the port.
        if self.user_name.is_null() { c"" } else { unsafe { CStr::from_ptr(self.user_name) } }
    }

    /// As given in the startup packet. The setting is assigned only after authentication.
    pub fn application_name(&self) -> &CStr {
        // SAFETY: null, or a terminated string that lives as long as the port.
        if self.application_name.is_null() { c"" } else { unsafe { CStr::from_ptr(self.application_name) } }
    }
}

/// Creates and acquires a persistent physical replication slot.
pub(crate) fn create_physical_slot(name: &CStr) {
    let persistent = pg_sys::ReplicationSlotPersistency::RS_PERSISTENT;
    // SAFETY: the name is terminated, and the first call raises an error on a server without slots.
    unsafe {
        pg_sys::CheckSlotRequirements();
        #[cfg(any(feature = "pg15", feature = "pg16"))]
        pg_sys::ReplicationSlotCreate(name.as_ptr(), false, persistent, false);
        #[cfg(not(any(feature = "pg15", feature = "pg16")))]
        pg_sys::ReplicationSlotCreate(name.as_ptr(), false, persistent, false, false, false);
    }
}

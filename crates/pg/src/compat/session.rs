//! Version differences in the state of a client backend.

use super::workers::Port;
use crate::pg_sys;

/// Null in a background worker.
pub fn port() -> *mut Port {
    // SAFETY: assigned once, when the process starts.
    unsafe { pg_sys::MyProcPort.cast() }
}

/// `None` unless it has the four bytes of protocol 3.0.
pub(crate) fn cancel_key() -> Option<u32> {
    // SAFETY: assigned once at login, with the stated length.
    unsafe {
        #[cfg(feature = "pg18")]
        return (pg_sys::MyCancelKeyLength == 4).then(|| u32::from_be_bytes(*(&raw const pg_sys::MyCancelKey).cast()));
        #[cfg(not(feature = "pg18"))]
        return Some(pg_sys::MyCancelKey as u32);
    }
}

/// The records of all settings. They are valid until a library is loaded.
pub(crate) fn all_settings() -> Vec<*mut pg_sys::config_generic> {
    // SAFETY: the array has that many elements.
    #[cfg(feature = "pg15")]
    unsafe {
        std::slice::from_raw_parts(pg_sys::get_guc_variables(), pg_sys::GetNumConfigOptions() as usize).to_vec()
    }
    // SAFETY: the array has that many elements, and belongs to the caller.
    #[cfg(not(feature = "pg15"))]
    unsafe {
        let mut count = 0;
        let array = pg_sys::get_guc_variables(&mut count);
        let all = std::slice::from_raw_parts(array, count as usize).to_vec();
        pg_sys::pfree(array.cast());
        all
    }
}

/// The number of settings. Only PostgreSQL 15 can tell it cheaply.
pub(crate) fn setting_count() -> Option<usize> {
    // SAFETY: the function returns a counter.
    #[cfg(feature = "pg15")]
    return Some(unsafe { pg_sys::GetNumConfigOptions() } as usize);
    #[cfg(not(feature = "pg15"))]
    None
}

/// The records of the settings whose source is not the default. No setting may change during the iteration.
#[cfg(feature = "pg15")]
pub fn changed_settings() -> impl Iterator<Item = *mut pg_sys::config_generic> {
    // SAFETY: the array has that many valid records, and only a new setting moves it.
    unsafe {
        let all = std::slice::from_raw_parts(pg_sys::get_guc_variables(), pg_sys::GetNumConfigOptions() as usize);
        all.iter().copied().filter(|record| (**record).source != pg_sys::GucSource::PGC_S_DEFAULT)
    }
}

// PRIVATE: [session] Walks the list of changed settings, whose head is static.
// Check: `set_guc_source`.
/// The same, with the latest first. Only the first call can raise an error.
#[cfg(not(feature = "pg15"))]
pub fn changed_settings() -> impl Iterator<Item = *mut pg_sys::config_generic> {
    use pg_sys::{config_generic, dlist_node};
    const OFFSET: usize = std::mem::offset_of!(config_generic, nondef_link);
    fn preceding(start: *mut dlist_node) -> impl Iterator<Item = *mut dlist_node> {
        // SAFETY: the list is circular, so each link has a predecessor.
        std::iter::successors(Some(start), move |link| Some(unsafe { (**link).prev }).filter(|it| *it != start)).skip(1)
    }
    thread_local! {
        /// The list's static head is its only link outside a record. Every server sets `config_file`.
        static HEAD: Option<*mut dlist_node> = {
            let (all, member) = (all_settings(), super::workers::find_setting(c"config_file"));
            preceding(member.wrapping_byte_add(OFFSET).cast()).find(|link| !all.contains(&link.wrapping_byte_sub(OFFSET).cast()))
        };
    }
    HEAD.with(|head| *head).into_iter().flat_map(preceding).map(|link| link.wrapping_byte_sub(OFFSET).cast())
}

// PRIVATE: [session] Renames a placeholder in place, so that no lookup finds it.
// Check: `find_option`, `guc_name_hash`.
/// Gives a placeholder an invalid name, because PostgreSQL has no function that removes one.
///
/// # Safety
/// `record` must be a placeholder with the default source, which parallel workers do not copy.
pub(crate) unsafe fn hide_placeholder(record: *mut pg_sys::config_generic) {
    // SAFETY: a placeholder owns its terminated name, which is not empty. The record is never freed, because no lookup finds it.
    unsafe {
        if cfg!(feature = "pg15") {
            // The array stays sorted, because a space precedes all valid characters.
            let name = [std::ffi::CStr::from_ptr((*record).name).to_bytes(), b" \0"].concat();
            (*record).name = name.leak().as_ptr().cast();
        } else {
            // The hash table's key points to the same string, and its entry keeps the hash value.
            *(*record).name.cast_mut().cast::<u8>() = b' ';
        }
    }
}

/// Since PostgreSQL 16. Version 15 does not use the OID.
pub const F_SYSTEM_USER: u32 = 6311;

/// The authentication method and the identity that make up `system_user`.
pub type Authentication = (std::ffi::c_uint, std::ffi::CString);

#[cfg(feature = "pg15")]
pub mod system_user {
    pub fn get() -> Option<super::Authentication> {
        None
    }
    pub fn set(_: Option<super::Authentication>) {}
    pub fn publish() -> bool {
        false
    }
}

#[cfg(not(feature = "pg15"))]
pub mod system_user {
    use super::{Authentication, pg_sys};
    use crate::ffi::headers::{ClientConnectionInfo, LAST_AUTHENTICATION_METHOD};
    use std::cell::RefCell;
    use std::ffi::{CStr, c_char, c_uint};

    unsafe extern "C" {
        static mut MyClientConnectionInfo: ClientConnectionInfo;
        fn hba_authname(method: c_uint) -> *const c_char;
    }

    thread_local! {
        /// Owns the identity that [`set`] has installed.
        static ADOPTED: RefCell<Option<Authentication>> = const { RefCell::new(None) };
    }

    pub fn get() -> Option<Authentication> {
        // SAFETY: the identity is null or a terminated string.
        unsafe {
            let ClientConnectionInfo { authn_id: identity, auth_method: method } = MyClientConnectionInfo;
            (!identity.is_null()).then(|| (method, CStr::from_ptr(identity).into()))
        }
    }

    // PRIVATE: [session] Gives a participant the client's `system_user`.
    // Check: The readers of `MyClientConnectionInfo`.
    /// Takes effect in new parallel workers, at the end of the login, and with [`publish`].
    pub fn set(authentication: Option<Authentication>) {
        ADOPTED.set(authentication.filter(|(method, _)| *method <= LAST_AUTHENTICATION_METHOD));
        let (method, identity) = ADOPTED.with_borrow(|adopted| {
            adopted.as_ref().map_or((0, std::ptr::null()), |(method, identity)| (*method, identity.as_ptr()))
        });
        // SAFETY: the string lives until the next call.
        unsafe { MyClientConnectionInfo = ClientConnectionInfo { authn_id: identity, auth_method: method } };
    }

    /// Defines `system_user`, which is possible once in a process. Returns whether it is defined.
    pub fn publish() -> bool {
        // SAFETY: the method is in range, and the strings are copied.
        unsafe {
            if pg_sys::GetSystemUser().is_null()
                && let Some((method, identity)) = get()
            {
                pg_sys::InitializeSystemUser(identity.as_ptr(), hba_authname(method));
            }
            !pg_sys::GetSystemUser().is_null()
        }
    }
}

// PRIVATE: [session] Peeks at the next protocol message in the receive buffer, to find a Sync.
// Check: `pq_peekbyte`, `pq_startmsgread`.
/// The type of the client's next message, if that has arrived. Only while a client backend executes a statement other than COPY.
pub(crate) fn next_message_type() -> Option<u8> {
    unsafe extern "C-unwind" {
        #[cfg(any(feature = "pg15", feature = "pg16"))]
        fn pq_buffer_has_data() -> bool;
        #[cfg(any(feature = "pg17", feature = "pg18"))]
        fn pq_buffer_remaining_data() -> isize;
        fn pq_startmsgread();
        fn pq_peekbyte() -> std::ffi::c_int;
        fn pq_endmsgread();
    }
    // SAFETY: no message is being read during a statement. With a byte in the buffer, peeking neither blocks nor raises an error.
    unsafe {
        #[cfg(any(feature = "pg15", feature = "pg16"))]
        let has_data = pq_buffer_has_data();
        #[cfg(any(feature = "pg17", feature = "pg18"))]
        let has_data = pq_buffer_remaining_data() > 0;
        has_data.then(|| {
            pq_startmsgread();
            let kind = pq_peekbyte();
            pq_endmsgread();
            kind as u8
        })
    }
}

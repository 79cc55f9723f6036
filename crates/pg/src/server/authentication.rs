//! Passwords, message authentication codes and parameter reports.

use crate::error::OrochiError;
use crate::ffi::externs::guarded;
use crate::ffi::headers;
use crate::pg_sys;
use std::ffi::{CStr, c_char, c_int, c_void};

// common/hmac.h
guarded! {
    fn pg_hmac_create(hash: c_int) -> *mut c_void;
    fn pg_hmac_init(context: *mut c_void, key: *const u8, length: usize) -> c_int;
    fn pg_hmac_update(context: *mut c_void, data: *const u8, length: usize) -> c_int;
    fn pg_hmac_final(context: *mut c_void, code: *mut u8, length: usize) -> c_int;
    fn pg_hmac_free(context: *mut c_void);
}

/// HMAC-SHA-256 in hexadecimal digits. Within a transaction.
pub fn hmac(key: &str, message: &str) -> Result<String, OrochiError> {
    let mut code = [0; 32];
    // SAFETY: each buffer is passed with its length, and the functions accept a null context.
    let is_done = unsafe {
        let context = pg_hmac_create(headers::pg_cryptohash_type::PG_SHA256 as c_int);
        let is_done = pg_hmac_init(context, key.as_ptr(), key.len()) == 0
            && pg_hmac_update(context, message.as_ptr(), message.len()) == 0
            && pg_hmac_final(context, code.as_mut_ptr(), code.len()) == 0;
        pg_hmac_free(context);
        is_done
    };
    let digits = is_done.then(|| code.iter().map(|byte| format!("{byte:02x}")).collect());
    digits.ok_or_else(|| OrochiError::Internal("could not compute an HMAC".into()))
}

/// Whether a role exists and has this password.
pub fn has_password(role: &CStr, password: &CStr) -> bool {
    let mut detail = std::ptr::null();
    // SAFETY: the strings are terminated, and the stored password is checked for null.
    unsafe {
        let stored = pg_sys::get_role_password(role.as_ptr(), &mut detail);
        !stored.is_null() && pg_sys::plain_crypt_verify(role.as_ptr(), stored, password.as_ptr(), &mut detail) == 0
    }
}

/// The SCRAM verifier of a password.
pub fn scram_verifier(role: &CStr, password: &CStr) -> String {
    let kind = pg_sys::PasswordType::PASSWORD_TYPE_SCRAM_SHA_256;
    // SAFETY: takes and returns terminated strings.
    let verifier = unsafe { CStr::from_ptr(pg_sys::encrypt_password(kind, role.as_ptr(), password.as_ptr())) };
    verifier.to_string_lossy().into_owned()
}

/// Sends the client a ParameterStatus message.
pub fn report_parameter(name: &CStr, value: &CStr) {
    let mut message = pg_sys::StringInfoData::default();
    // SAFETY: `pq_beginmessage` initializes the buffer and `pq_endmessage` frees it; only a backend with a client sends it.
    unsafe {
        if !pg_sys::MyProcPort.is_null() {
            pg_sys::pq_beginmessage(&mut message, b'S' as c_char);
            pg_sys::pq_sendstring(&mut message, name.as_ptr());
            pg_sys::pq_sendstring(&mut message, value.as_ptr());
            pg_sys::pq_endmessage(&mut message);
        }
    }
}

/// Whether a role has CONNECT on the current database.
pub fn may_connect(role: pg_sys::Oid) -> bool {
    let (database, mode) = (super::database::current(), pg_sys::ACL_CONNECT as pg_sys::AclMode);
    // SAFETY: catalog lookups within a transaction.
    unsafe {
        #[cfg(feature = "pg15")]
        let result = pg_sys::pg_database_aclcheck(database, role, mode);
        #[cfg(not(feature = "pg15"))]
        let result = pg_sys::object_aclcheck(pg_sys::DatabaseRelationId, database, role, mode);
        result == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Whether the current user has EXECUTE on a function.
pub fn may_execute(function: pg_sys::Oid) -> bool {
    let (role, mode) = (super::current_user(), pg_sys::ACL_EXECUTE as pg_sys::AclMode);
    // SAFETY: catalog lookups within a transaction.
    unsafe {
        #[cfg(feature = "pg15")]
        let result = pg_sys::pg_proc_aclcheck(function, role, mode);
        #[cfg(not(feature = "pg15"))]
        let result = pg_sys::object_aclcheck(pg_sys::ProcedureRelationId, function, role, mode);
        result == pg_sys::AclResult::ACLCHECK_OK
    }
}

//! Settings that say where the bucket is, and who may use it.
//!
//! The secret key is never shown, and PostgreSQL, which logs the values of settings that a reload has changed, never sees it change: the check hook
//! takes it out of the value and hands it to the assign hook on the side.

use crate::pg::compat::workers::setting_memory;
use crate::pg::server::process;
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use pgrx::pg_sys;
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString, c_char, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

/// How the object store is to encrypt what it stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, PostgresGucEnum)]
pub enum Encryption {
    /// As the bucket says.
    #[name = c"none"]
    None,
    /// With keys of the object store.
    #[name = c"AES256"]
    Aes256,
    /// With the bucket's key in the key management service.
    #[name = c"aws:kms"]
    Kms,
}

static ENDPOINT: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
/// Object stores other than Amazon's mostly take this region for their own.
static REGION: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"us-east-1"));
static BUCKET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ACCESS_KEY: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
/// Always empty: see above.
static SECRET_KEY: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENCRYPTION: GucSetting<Encryption> = GucSetting::<Encryption>::new(Encryption::None);
/// A few hundred ranges: what a report asks for again and again.
static CACHE_MB: GucSetting<i32> = GucSetting::<i32>::new(128);

/// A day: backups, snapshots and standbys of yesterday still find what they need.
static KEEP_MINUTES: GucSetting<i32> = GucSetting::<i32>::new(1_440);
static CLEANUP_INTERVAL_MS: GucSetting<i32> = GucSetting::<i32>::new(60_000);

/// The secret key, in memory that PostgreSQL keeps as long as the setting has the value.
static SECRET: AtomicPtr<c_char> = AtomicPtr::new(null_mut());

/// A bucket, and who may use it.
#[derive(Clone, PartialEq, Eq)]
pub struct Place {
    /// URL of the object store; None for Amazon's.
    pub endpoint: Option<String>,
    pub region: String,
    pub bucket: String,
    pub access_key: String,
    pub secret_key: String,
    pub encryption: Encryption,
}

type CheckHook = unsafe extern "C-unwind" fn(*mut *mut c_char, *mut *mut c_void, pg_sys::GucSource::Type) -> bool;

fn define(
    (name, short, long): (&'static CStr, &'static CStr, &'static CStr),
    setting: &'static GucSetting<Option<CString>>,
    flags: GucFlags,
    check: Option<CheckHook>,
) {
    let context = GucContext::Sighup;
    // SAFETY: the hooks below do not raise.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(name, short, long, setting, context, flags, check, None, None);
    }
}

/// Defines the settings. Once, in `_PG_init`.
pub fn init() {
    let open = GucFlags::default();
    define(
        (c"orochi.s3_endpoint", c"URL of the object store.", c"Empty for Amazon S3 in orochi.s3_region."),
        &ENDPOINT,
        open,
        Some(check_endpoint),
    );
    define(
        (c"orochi.s3_region", c"Region of the bucket.", c"Other object stores mostly ignore it."),
        &REGION,
        open,
        Some(check_region),
    );
    define(
        (c"orochi.s3_bucket", c"Bucket for cold chunks.", c"Empty means that there is none: no chunk can be cold."),
        &BUCKET,
        open,
        Some(check_bucket),
    );
    define(
        (
            c"orochi.s3_access_key",
            c"Access key for the object store.",
            c"It needs the right to list the bucket, and to read, write and delete its objects.",
        ),
        &ACCESS_KEY,
        GucFlags::SUPERUSER_ONLY,
        None,
    );
    // SAFETY: the hooks below do not raise.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            c"orochi.s3_secret_key",
            c"Secret key that belongs to the access key.",
            c"It is never shown, and never logged when the configuration is read again.",
            &SECRET_KEY,
            GucContext::Sighup,
            GucFlags::SUPERUSER_ONLY,
            Some(hide_secret),
            Some(assign_secret),
            Some(show_secret),
        );
    }
    GucRegistry::define_enum_guc(
        c"orochi.s3_encryption",
        c"How the object store is to encrypt new objects.",
        c"Without it they are encrypted as the bucket says.",
        &ENCRYPTION,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"orochi.object_cache_mb",
        c"Memory for parts of objects that all sessions share.",
        c"The least recently used go first.",
        &CACHE_MB,
        0,
        1 << 20,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"orochi.object_keep_minutes",
        c"Minutes for which objects are kept that no chunk needs any more.",
        c"A backup that is restored within this time finds its cold chunks.",
        &KEEP_MINUTES,
        0,
        525_600,
        GucContext::Sighup,
        GucFlags::UNIT_MIN,
    );
    GucRegistry::define_int_guc(
        c"orochi.object_cleanup_interval",
        c"Time between two searches for unused objects.",
        c"At most one second if orochi.object_keep_minutes is 0.",
        &CLEANUP_INTERVAL_MS,
        100,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
}

fn text(setting: &GucSetting<Option<CString>>) -> String {
    setting.get().map(|text| text.to_string_lossy().into_owned()).unwrap_or_default()
}

fn secret() -> String {
    let secret = SECRET.load(Ordering::Relaxed);
    // SAFETY: null, or what `hide_secret` has made, which lives as long as the setting has this value.
    if secret.is_null() { String::new() } else { unsafe { CStr::from_ptr(secret) }.to_string_lossy().into_owned() }
}

/// The bucket of the settings; None if one of them is missing.
pub fn place() -> Option<Place> {
    let place = Place {
        endpoint: Some(text(&ENDPOINT)).filter(|endpoint| !endpoint.is_empty()),
        region: text(&REGION),
        bucket: text(&BUCKET),
        access_key: text(&ACCESS_KEY),
        secret_key: secret(),
        encryption: ENCRYPTION.get(),
    };
    missing(&place).is_none().then_some(place)
}

/// True if there is a bucket to use. Parallel workers get the settings of their leader, but never the secret key, which only the worker for objects needs.
pub fn are_complete() -> bool {
    place().is_some() || process::is_parallel_worker() && !text(&BUCKET).is_empty()
}

/// The first setting that is missing. None if nothing is, or if nothing is set at all and so nothing wanted.
pub fn what_is_missing() -> Option<&'static str> {
    let unset = |setting: &GucSetting<Option<CString>>| text(setting).is_empty();
    let (bucket, access, secret) = (unset(&BUCKET), unset(&ACCESS_KEY), secret().is_empty());
    match () {
        () if bucket && access && secret => None,
        () if bucket => Some("orochi.s3_bucket"),
        () if access => Some("orochi.s3_access_key"),
        () if secret => Some("orochi.s3_secret_key"),
        () => None,
    }
}

fn missing(place: &Place) -> Option<()> {
    [&place.bucket, &place.access_key, &place.secret_key].iter().any(|text| text.is_empty()).then_some(())
}

/// `orochi.object_cache_mb`, in bytes.
pub fn cache_bytes() -> usize {
    usize::try_from(CACHE_MB.get()).unwrap_or(0) << 20
}

/// `orochi.object_keep_minutes`.
pub fn keep() -> Duration {
    Duration::from_secs(60 * u64::try_from(KEEP_MINUTES.get()).unwrap_or(0))
}

/// Time between two searches for unused objects.
pub fn cleanup_interval() -> Duration {
    let interval = Duration::from_millis(CLEANUP_INTERVAL_MS.get().unsigned_abs().into());
    if keep().is_zero() { interval.min(Duration::from_secs(1)) } else { interval }
}

/// Calls `fits` with the value of a setting; says why it does not.
///
/// # Safety
/// For check hooks, with their first argument.
unsafe fn check(value: *mut *mut c_char, fits: fn(&str) -> bool, detail: &'static CStr) -> bool {
    // SAFETY: null, or a terminated string.
    let text = unsafe { if (*value).is_null() { return true } else { CStr::from_ptr(*value) } };
    let good = text.is_empty() || text.to_str().is_ok_and(fits);
    if !good {
        // SAFETY: PostgreSQL reads the text and does not free it.
        unsafe { pg_sys::GUC_check_errdetail_string = detail.as_ptr().cast_mut() };
    }
    good
}

fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let host = rest.and_then(|rest| rest.split('/').next());
    host.is_some_and(|host| !host.is_empty() && !host.contains('@')) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_region(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn is_bucket(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let ends = text.bytes().next().is_some_and(plain) && text.bytes().last().is_some_and(plain);
    ends && (3..=63).contains(&text.len()) && text.bytes().all(|byte| plain(byte) || b"-.".contains(&byte))
}

unsafe extern "C-unwind" fn check_endpoint(
    value: *mut *mut c_char,
    _: *mut *mut c_void,
    _: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: a check hook.
    unsafe {
        check(
            value,
            is_url,
            c"It has to be a URL such as https://s3.example.com or http://127.0.0.1:9000, without user or password.",
        )
    }
}

unsafe extern "C-unwind" fn check_region(
    value: *mut *mut c_char,
    _: *mut *mut c_void,
    _: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: a check hook.
    unsafe { check(value, is_region, c"A region has letters, digits and hyphens, such as eu-central-1.") }
}

unsafe extern "C-unwind" fn check_bucket(
    value: *mut *mut c_char,
    _: *mut *mut c_void,
    _: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: a check hook.
    unsafe {
        check(value, is_bucket, c"A bucket's name has 3 to 63 lower-case letters, digits, hyphens and dots, and begins and ends with a letter or digit.")
    }
}

unsafe extern "C-unwind" fn hide_secret(
    value: *mut *mut c_char,
    extra: *mut *mut c_void,
    _: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the value is null or a terminated string of PostgreSQL's own; the copy is freed by PostgreSQL.
    unsafe {
        if (*value).is_null() || **value == 0 {
            return true;
        }
        let bytes = libc::strlen(*value) + 1;
        let copy = setting_memory(bytes);
        if copy.is_null() {
            return false;
        }
        std::ptr::copy_nonoverlapping(*value, copy.cast(), bytes);
        *extra = copy;
        **value = 0;
    }
    true
}

unsafe extern "C-unwind" fn assign_secret(_: *const c_char, extra: *mut c_void) {
    SECRET.store(extra.cast(), Ordering::Relaxed);
}

unsafe extern "C-unwind" fn show_secret() -> *const c_char {
    let shown = if SECRET.load(Ordering::Relaxed).is_null() { c"" } else { c"********" };
    shown.as_ptr()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked() {
        for good in ["http://127.0.0.1:9000", "https://s3.example.com", "https://s3.example.com/"] {
            assert!(is_url(good), "{good}");
        }
        for bad in ["s3.example.com", "ftp://a", "http://", "http://user:word@host", "http://a b"] {
            assert!(!is_url(bad), "{bad}");
        }
        assert!(is_bucket("cold-data.2026") && is_region("eu-central-1"));
        for bad in ["ab", "Upper", "-a-b", "a_b_c", &"x".repeat(64)] {
            assert!(!is_bucket(bad), "{bad}");
        }
        assert!(!is_region("eu central"));
    }
}

//! Settings of the object store.
//!
//! Secrets are never shown. PostgreSQL logs the values that a reload changes, so the check hook removes a secret from the value and
//! passes it to the assign hook separately.

use super::setting_enums::{Addressing, Checksum, Encryption, Provider};
use crate::monitor::{backups, other_backups};
use crate::pg::compat::workers::setting_memory;
use crate::pg::pg_sys;
use crate::pg::server::process;
use orochi_objects::config::{Authentication, BucketConfig, CacheConfig};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use std::ffi::{CStr, CString, c_char, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

type Text = GucSetting<Option<CString>>;

static ENDPOINT: Text = Text::new(None);
static REGION: Text = Text::new(Some(c"us-east-1"));
static BUCKET: Text = Text::new(None);
static PREFIX: Text = Text::new(None);
static STORAGE_CLASS: Text = Text::new(None);
static KMS_KEY_ID: Text = Text::new(None);
static CA_FILE: Text = Text::new(None);
static ACCESS_KEY: Text = Text::new(None);
static PROFILE: Text = Text::new(Some(c"default"));
static PROFILE_FILES: Text = Text::new(None);
static ROLE_ARN: Text = Text::new(None);
static EXTERNAL_ID: Text = Text::new(None);
static TOKEN_FILE: Text = Text::new(None);
static STS_ENDPOINT: Text = Text::new(None);
static METADATA_ENDPOINT: Text = Text::new(None);
static DISK_CACHE_DIRECTORY: Text = Text::new(None);
static CREDENTIALS: GucSetting<Provider> = GucSetting::<Provider>::new(Provider::Keys);
static ADDRESSING: GucSetting<Addressing> = GucSetting::<Addressing>::new(Addressing::Auto);
static CHECKSUM: GucSetting<Checksum> = GucSetting::<Checksum>::new(Checksum::Crc32);
static ENCRYPTION: GucSetting<Encryption> = GucSetting::<Encryption>::new(Encryption::None);
static READ_ONLY: GucSetting<bool> = GucSetting::<bool>::new(false);
static TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(30_000);
static RETRY_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(30_000);
/// Outlasts a restart of the object store or a burst of throttling.
static OUTAGE_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static CACHE_MB: GucSetting<i32> = GucSetting::<i32>::new(128);
/// Off, because chunks are made cold to free the disk.
static DISK_CACHE_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static REQUEST_COST: GucSetting<f64> = GucSetting::<f64>::new(250.0);
static PAGE_COST: GucSetting<f64> = GucSetting::<f64>::new(4.0);
/// Base backups and pg_rewind skip the contents of `pg_stat_tmp`.
const DEFAULT_DISK_CACHE_DIRECTORY: &str = "pg_stat_tmp/orochi_cache";

/// Keeps objects readable for backups, snapshots and standbys that are up to a day old.
static KEEP_MINUTES: GucSetting<i32> = GucSetting::<i32>::new(1_440);
static CLEANUP_INTERVAL_MS: GucSetting<i32> = GucSetting::<i32>::new(60_000);

const SECRET_KEY: usize = 0;
const SESSION_TOKEN: usize = 1;
/// The GUC values of the secrets, which are always empty.
static BLANKED: [Text; 2] = [const { Text::new(None) }; 2];
/// The secrets, in memory that PostgreSQL keeps as long as the setting has the value.
static SECRETS: [AtomicPtr<c_char>; 2] = [const { AtomicPtr::new(null_mut()) }; 2];

type CheckHook = unsafe extern "C-unwind" fn(*mut *mut c_char, *mut *mut c_void, pg_sys::GucSource::Type) -> bool;

fn define(
    (name, short, long): (&'static CStr, &'static CStr, &'static CStr),
    setting: &'static Text,
    flags: GucFlags,
    check: Option<CheckHook>,
) {
    let context = GucContext::Sighup;
    // SAFETY: the hooks below do not raise.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(name, short, long, setting, context, flags, check, None, None);
    }
}

fn define_secret<const SECRET: usize>(name: &'static CStr, short: &'static CStr) {
    // SAFETY: the hooks do not raise.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            name,
            short,
            c"It is never shown, and never logged by a reload.",
            &BLANKED[SECRET],
            GucContext::Sighup,
            GucFlags::SUPERUSER_ONLY,
            Some(hide_secret),
            Some(assign_secret::<SECRET>),
            Some(show_secret::<SECRET>),
        );
    }
}

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    define_strings();
    define_enums();
    define_numbers();
    GucRegistry::define_bool_guc(
        c"orochi.s3_read_only",
        c"Forbids writing and deleting objects in orochi.s3_bucket, except for its holder list.",
        c"For a copy of a server, which reads the cold chunks of its original.",
        &READ_ONLY,
        GucContext::Sighup,
        GucFlags::default(),
    );
    define_secret::<SECRET_KEY>(c"orochi.s3_secret_key", c"Secret access key.");
    define_secret::<SESSION_TOKEN>(c"orochi.s3_session_token", c"Session token of temporary keys.");
}

fn define_strings() {
    let (open, private) = (GucFlags::default(), GucFlags::SUPERUSER_ONLY);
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
        (c"orochi.s3_bucket", c"S3 bucket for cold chunks.", c"Required for the cold and frozen tiers."),
        &BUCKET,
        open,
        Some(check_bucket),
    );
    define(
        (c"orochi.s3_prefix", c"Prefix of all keys that Orochi writes.", c"Copy existing objects before changing it."),
        &PREFIX,
        open,
        Some(check_prefix),
    );
    define(
        (c"orochi.s3_storage_class", c"Storage class of new cold chunks.", c"Empty for the default class."),
        &STORAGE_CLASS,
        open,
        Some(check_storage_class),
    );
    define(
        (c"orochi.s3_kms_key_id", c"KMS key that encrypts new objects.", c"Implies aws:kms encryption."),
        &KMS_KEY_ID,
        private,
        None,
    );
    define(
        (c"orochi.s3_ca_file", c"PEM file of certificate authorities.", c"Trusted in addition to the system's."),
        &CA_FILE,
        private,
        None,
    );
    define(
        (c"orochi.s3_access_key", c"Access key ID.", c"Used when orochi.s3_credentials is keys."),
        &ACCESS_KEY,
        private,
        None,
    );
    define(
        (c"orochi.s3_profile", c"Name of the AWS profile.", c"Used when orochi.s3_credentials is profile."),
        &PROFILE,
        private,
        None,
    );
    define(
        (c"orochi.s3_profile_files", c"AWS config and credentials files.", c"Separated by commas."),
        &PROFILE_FILES,
        private,
        None,
    );
    define((c"orochi.s3_role_arn", c"IAM role to assume.", c"Works with every provider."), &ROLE_ARN, private, None);
    define(
        (c"orochi.s3_external_id", c"External ID of the role.", c"Sent with AssumeRole."),
        &EXTERNAL_ID,
        private,
        None,
    );
    define(
        (c"orochi.s3_token_file", c"File with a web identity or container token.", c"Read at each refresh."),
        &TOKEN_FILE,
        private,
        None,
    );
    define(
        (c"orochi.s3_sts_endpoint", c"URL of the Security Token Service.", c"Required to assume a role."),
        &STS_ENDPOINT,
        private,
        Some(check_endpoint),
    );
    define(
        (
            c"orochi.s3_metadata_endpoint",
            c"URL of the metadata service.",
            c"Required for instance and container roles.",
        ),
        &METADATA_ENDPOINT,
        private,
        Some(check_http_endpoint),
    );
    define(
        (
            c"orochi.object_disk_cache_directory",
            c"Directory of the S3 disk cache.",
            c"Empty for pg_stat_tmp/orochi_cache.",
        ),
        &DISK_CACHE_DIRECTORY,
        private,
        None,
    );
}

fn define_enums() {
    GucRegistry::define_enum_guc(
        c"orochi.s3_credentials",
        c"Provider of S3 credentials.",
        c"No other provider is tried.",
        &CREDENTIALS,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.s3_addressing",
        c"Path-style or virtual-host addressing.",
        c"auto uses path style if orochi.s3_endpoint is set.",
        &ADDRESSING,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.s3_checksum",
        c"Checksum algorithm for S3 uploads.",
        c"Buckets with Object Lock require one.",
        &CHECKSUM,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"orochi.s3_encryption",
        c"Server-side encryption of new objects.",
        c"none uses the bucket's default.",
        &ENCRYPTION,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

fn define_numbers() {
    for (name, short, setting) in [
        (c"orochi.cold_request_cost", c"Planner cost of waiting for an S3 request.", &REQUEST_COST),
        (c"orochi.cold_page_cost", c"Planner cost of downloading 8 kB from S3.", &PAGE_COST),
    ] {
        let long = c"On the scale of seq_page_cost.";
        GucRegistry::define_float_guc(name, short, long, setting, 0.0, 1e5, GucContext::Userset, GucFlags::default());
    }
    GucRegistry::define_int_guc(
        c"orochi.object_cache_mb",
        c"Size of the S3 read cache in memory.",
        c"Shared by all sessions. 0 also disables prefetching.",
        &CACHE_MB,
        0,
        1 << 20,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"orochi.object_disk_cache_mb",
        c"Size of the S3 read cache on disk.",
        c"0 disables it.",
        &DISK_CACHE_MB,
        0,
        1 << 20,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"orochi.s3_timeout",
        c"Timeout for an S3 request that makes no progress.",
        c"Applies per megabyte to uploads.",
        &TIMEOUT_MS,
        100,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"orochi.s3_retry_timeout",
        c"Time for which a failed S3 request is retried.",
        c"0 disables retries.",
        &RETRY_TIMEOUT_MS,
        0,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"orochi.s3_outage_timeout",
        c"Duration of an S3 outage after which jobs and autovacuum stop waiting for S3.",
        c"They fail and are retried later, which frees their slots and locks.",
        &OUTAGE_TIMEOUT_MS,
        0,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"orochi.object_keep_minutes",
        c"Grace period before unreferenced S3 objects are deleted.",
        c"A disk snapshot that is started within this period can still read its cold chunks.",
        &KEEP_MINUTES,
        0,
        525_600,
        GucContext::Sighup,
        GucFlags::UNIT_MIN,
    );
    GucRegistry::define_int_guc(
        c"orochi.object_cleanup_interval",
        c"Garbage collection interval for unreferenced S3 objects.",
        c"At most one second if orochi.object_keep_minutes is 0.",
        &CLEANUP_INTERVAL_MS,
        100,
        3_600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
}

fn text(setting: &Text) -> Option<String> {
    setting.get().filter(|text| !text.is_empty()).map(|text| text.to_string_lossy().into_owned())
}

fn secret(which: usize) -> Option<String> {
    let secret = SECRETS[which].load(Ordering::Relaxed);
    // SAFETY: `hide_secret` allocated the string, which lives as long as the setting has this value.
    (!secret.is_null()).then(|| unsafe { CStr::from_ptr(secret) }.to_string_lossy().into_owned())
}

/// The real value of a secret setting, which PostgreSQL sees as empty.
pub fn secret_named(name: &str) -> Option<String> {
    match name {
        "orochi.s3_secret_key" => secret(SECRET_KEY),
        "orochi.s3_session_token" => secret(SESSION_TOKEN),
        _ => None,
    }
}

fn number(setting: &GucSetting<i32>) -> u64 {
    setting.get().unsigned_abs().into()
}

fn authentication() -> Authentication {
    Authentication {
        credentials: CREDENTIALS.get().into(),
        secret_key: secret(SECRET_KEY),
        session_token: secret(SESSION_TOKEN),
        access_key: text(&ACCESS_KEY),
        profile: text(&PROFILE),
        profile_files: text(&PROFILE_FILES),
        role_arn: text(&ROLE_ARN),
        external_id: text(&EXTERNAL_ID),
        token_file: text(&TOKEN_FILE),
        sts_endpoint: text(&STS_ENDPOINT),
        metadata_endpoint: text(&METADATA_ENDPOINT),
    }
}

/// The configured bucket; `None` if a required setting is missing.
pub fn place() -> Option<BucketConfig> {
    Some(BucketConfig {
        bucket: text(&BUCKET)?,
        authentication: Some(authentication()).filter(|settings| settings.missing().is_none())?,
        endpoint: text(&ENDPOINT),
        region: text(&REGION).unwrap_or_default(),
        prefix: prefix(),
        addressing: ADDRESSING.get().into(),
        ca_file: text(&CA_FILE),
        encryption: ENCRYPTION.get().into(),
        kms_key_id: text(&KMS_KEY_ID),
        storage_class: text(&STORAGE_CLASS),
        checksum: CHECKSUM.get().into(),
        is_read_only: is_read_only(),
        timeout: Duration::from_millis(number(&TIMEOUT_MS)),
        retry_timeout: Duration::from_millis(number(&RETRY_TIMEOUT_MS)),
    })
}

/// `orochi.s3_read_only`.
pub fn is_read_only() -> bool {
    READ_ONLY.get()
}

/// `orochi.s3_bucket`; empty if it is not set.
pub fn bucket() -> String {
    text(&BUCKET).unwrap_or_default()
}

/// `orochi.s3_outage_timeout`.
pub fn outage_timeout() -> Duration {
    Duration::from_millis(number(&OUTAGE_TIMEOUT_MS))
}

/// `orochi.s3_prefix`.
pub fn prefix() -> String {
    text(&PREFIX).map(|prefix| format!("{}/", prefix.trim_end_matches('/'))).unwrap_or_default()
}

/// Whether a bucket is configured. Parallel workers do not inherit secrets, which only the object store worker needs.
pub fn are_complete() -> bool {
    text(&BUCKET).is_some() && (process::is_parallel_worker() || authentication().missing().is_none())
}

/// The first missing setting of a partial configuration.
pub fn what_is_missing() -> Option<&'static str> {
    let settings = authentication();
    if text(&BUCKET).is_some() {
        return settings.missing();
    }
    (settings.credentials != Provider::Keys.into() || settings.access_key.or(settings.secret_key).is_some())
        .then_some("orochi.s3_bucket")
}

/// `orochi.object_cache_mb`, in bytes.
pub fn cache_bytes() -> u64 {
    number(&CACHE_MB) << 20
}

pub fn cache() -> CacheConfig {
    let directory = text(&DISK_CACHE_DIRECTORY).as_deref().unwrap_or(DEFAULT_DISK_CACHE_DIRECTORY).into();
    CacheConfig { memory_bytes: cache_bytes(), disk_bytes: number(&DISK_CACHE_MB) << 20, directory }
}

/// `orochi.cold_request_cost`.
pub fn request_cost() -> f64 {
    REQUEST_COST.get()
}

/// `orochi.cold_page_cost`.
pub fn page_cost() -> f64 {
    PAGE_COST.get()
}

/// How long unused objects are kept: `orochi.object_keep_minutes`, or longer if a backup is older.
pub fn keep() -> Duration {
    let grace_period = Duration::from_secs(60 * number(&KEEP_MINUTES));
    grace_period.max(backups::reach()).max(other_backups::reach())
}

/// Garbage collection interval for unreferenced objects.
pub fn cleanup_interval() -> Duration {
    let interval = Duration::from_millis(CLEANUP_INTERVAL_MS.get().unsigned_abs().into());
    if KEEP_MINUTES.get() == 0 { interval.min(Duration::from_secs(1)) } else { interval }
}

/// Validates a string setting with `fits`, and reports `detail` on failure. An empty value is valid.
///
/// # Safety
/// `value` must be the first argument of a GUC check hook.
unsafe fn check(value: *mut *mut c_char, fits: fn(&str) -> bool, detail: &'static CStr) -> bool {
    // SAFETY: a string setting's check hook gets a valid pointer to the new value, which is null or terminated.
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

fn is_prefix(text: &str) -> bool {
    let mut segments = text.strip_suffix('/').unwrap_or(text).split('/');
    text.len() <= 512
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=/".contains(&byte))
        && segments.all(|segment| !matches!(segment, "" | "." | ".."))
}

fn is_storage_class(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_') && !matches!(text, "GLACIER" | "DEEP_ARCHIVE")
}

macro_rules! check_hooks {
    ($($name:ident: $is_valid:expr, $detail:literal;)+) => {$(
        unsafe extern "C-unwind" fn $name(value: *mut *mut c_char, _: *mut *mut c_void, _: pg_sys::GucSource::Type) -> bool {
            // SAFETY: `value` is the first argument of a check hook.
            unsafe { check(value, $is_valid, $detail) }
        }
    )+};
}

check_hooks! {
    check_endpoint: is_url, c"The value must be a URL such as https://s3.example.com or http://127.0.0.1:9000, without user or password.";
    check_http_endpoint: |text| is_url(text) && text.starts_with("http://"), c"The value must be an http:// URL without user or password.";
    check_region: is_region, c"The value must be a region name of letters, digits and hyphens, such as eu-central-1.";
    check_bucket: is_bucket, c"The value must be 3 to 63 lower-case letters, digits, hyphens and dots, and must begin and end with a letter or digit.";
    check_prefix: is_prefix, c"The value must be a relative path of at most 512 letters, digits and the characters - _ . = /.";
    check_storage_class: is_storage_class, c"The value must be a storage class that can be read without a restore, such as STANDARD_IA or GLACIER_IR.";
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

unsafe extern "C-unwind" fn assign_secret<const SECRET: usize>(_: *const c_char, extra: *mut c_void) {
    SECRETS[SECRET].store(extra.cast(), Ordering::Relaxed);
}

unsafe extern "C-unwind" fn show_secret<const SECRET: usize>() -> *const c_char {
    let shown = if SECRETS[SECRET].load(Ordering::Relaxed).is_null() { c"" } else { c"********" };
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

//! The server as a set of processes: shared memory, locks on it, signals, background workers.

pub mod authentication;
pub mod backend;
pub mod background_task;
pub mod client_info;
pub mod clients;
pub mod condition;
pub mod config_files;
pub mod control_file;
pub mod core_settings;
pub mod database;
pub mod descriptor_passing;
pub mod discard;
pub mod disk;
pub mod durable;
pub mod extension_script;
pub mod function_language;
pub mod guc;
pub mod identity;
pub mod idle_timer;
pub mod instance;
pub mod last_statement;
pub mod locked_settings;
pub mod login_defaults;
pub mod lwlock;
pub mod mailbox;
pub mod memory_limit;
pub mod owner_code;
pub mod parameter;
pub mod placeholders;
pub mod postmaster;
pub mod process;
pub mod protocol_restart;
pub mod random;
pub mod recovery;
pub mod replication;
pub mod restored;
pub mod session_settings;
pub mod setting_changes;
pub mod shared_words;
pub mod shmem;
pub mod slots;
pub mod threads;
pub mod timer;
pub mod timestamps;
pub mod top_level;
pub mod utility;
pub mod watchdog;
pub mod worker;

use super::error::OrochiError;
use super::ffi::infallible;
use crate::{pg_sys, spi};
use pgrx::guc::{GucContext, GucEnum, GucFlags, GucRegistry, GucSetting};
use std::ffi::CStr;

/// True while the postmaster loads `shared_preload_libraries`: the only time at which shared memory, locks and
/// static background workers can be asked for.
pub fn preloading() -> bool {
    // SAFETY: the flag is only written during startup, by this thread.
    unsafe { pg_sys::process_shared_preload_libraries_in_progress }
}

/// Bytes of `shared_buffers`.
#[inline]
pub fn shared_buffers() -> usize {
    // SAFETY: a setting that does not change while the server runs.
    usize::try_from(unsafe { pg_sys::NBuffers }).unwrap_or(0) * pg_sys::BLCKSZ as usize
}

/// True while pg_upgrade runs the server: nothing may be written, no worker may run.
pub fn binary_upgrade() -> bool {
    // SAFETY: the flag is only written during startup, by this thread.
    unsafe { pg_sys::IsBinaryUpgrade }
}

/// Makes unknown settings under `prefix` an error.
pub fn reserve_setting_prefix(prefix: &'static CStr) {
    // SAFETY: PostgreSQL copies the string.
    unsafe { pg_sys::MarkGUCPrefixReserved(prefix.as_ptr()) }
}

/// Defines a setting with a name and two descriptions, whose `assigned` is called with every new value.
pub fn define_enum<T: GucEnum>(
    (name, short, long): (&'static CStr, &'static CStr, &'static CStr),
    setting: &'static GucSetting<T>,
    context: GucContext,
    assigned: pg_sys::GucEnumAssignHook,
) {
    let flags = GucFlags::default();
    // SAFETY: the registry keeps only static strings and a static setting. Orochi's assign hooks do not panic.
    unsafe {
        GucRegistry::define_enum_guc_with_hooks(name, short, long, setting, context, flags, None, assigned, None)
    };
}

/// Whether a source text is the one that the client has sent, and not that of a nested query.
pub fn is_client_statement(text: &CStr) -> bool {
    // SAFETY: the variable is null or a terminated string.
    unsafe { !pg_sys::debug_query_string.is_null() && CStr::from_ptr(pg_sys::debug_query_string) == text }
}

/// True during the script of CREATE EXTENSION or ALTER EXTENSION UPDATE.
pub fn in_extension_script() -> bool {
    // SAFETY: only the main thread uses the variable.
    unsafe { pg_sys::creating_extension }
}

/// `statement_timestamp()`.
pub fn statement_start() -> i64 {
    // SAFETY: the function returns a variable of xact.c, in any transaction state.
    unsafe { pg_sys::GetCurrentStatementStartTimestamp() }
}

/// Process id of this process.
pub fn my_pid() -> i32 {
    // SAFETY: set once at process start.
    unsafe { pg_sys::MyProcPid }
}

/// True if a transaction is open and has not failed.
pub fn in_transaction() -> bool {
    // SAFETY: the function reads the current transaction state, which always exists.
    unsafe { pg_sys::IsTransactionState() }
}

/// The transaction nesting level: 1 at top level, and one more for each subtransaction.
pub fn transaction_level() -> i32 {
    // SAFETY: the function reads the current transaction state, which always exists.
    unsafe { pg_sys::GetCurrentTransactionNestLevel() }
}

/// True if the current user has the privileges of `pg_monitor`, as superusers do.
pub fn user_is_monitor() -> bool {
    // SAFETY: catalog lookups; every caller is an SQL function, so a transaction is open.
    unsafe { pg_sys::has_privs_of_role(pg_sys::GetUserId(), pg_sys::Oid::from(pg_sys::ROLE_PG_MONITOR)) }
}

/// The port at which this server listens.
pub fn port() -> u16 {
    // SAFETY: a setting that is fixed while the server runs.
    u16::try_from(unsafe { pg_sys::PostPortNumber }).unwrap_or(0)
}

/// True if the current user may read files on the server, as superusers may.
pub fn may_read_files() -> bool {
    has_privileges_of(pg_sys::Oid::from(pg_sys::ROLE_PG_READ_SERVER_FILES))
}

/// True if the current user is a superuser.
pub fn is_superuser() -> bool {
    // SAFETY: a catalog lookup; every caller is an SQL function, so a transaction is open.
    unsafe { pg_sys::superuser() }
}

/// Raises an error in a read-only transaction and on a standby. `command` is what the message names.
pub fn forbid_if_read_only(command: &'static CStr) {
    forbid_in_recovery(command);
    // SAFETY: called in a transaction; the name is terminated.
    unsafe {
        if pg_sys::XactReadOnly {
            pg_sys::PreventCommandIfReadOnly(command.as_ptr());
        }
    }
}

/// Raises an error on a standby only.
pub fn forbid_in_recovery(command: &'static CStr) {
    // SAFETY: called in a transaction; the name is terminated.
    unsafe { pg_sys::PreventCommandDuringRecovery(command.as_ptr()) }
}

/// True on a standby, and during crash recovery.
pub fn in_recovery() -> bool {
    // SAFETY: it reads a flag in the WAL control area, which exists before any child process.
    unsafe { infallible::RecoveryInProgress() }
}

/// Assigns a transaction ID. pgrx then runs SPI queries as read-write, each with a new snapshot.
pub fn begin_writing() {
    // SAFETY: it takes no arguments, and raises an error in recovery and in parallel mode.
    unsafe { pg_sys::GetCurrentTransactionId() };
}

/// Makes the transaction's changes so far visible to its next snapshot.
pub fn next_command() {
    // SAFETY: it raises an error where it is not allowed.
    unsafe { pg_sys::CommandCounterIncrement() };
}

/// The id that the next transaction will get, with its epoch.
pub fn next_transaction_id() -> u64 {
    // SAFETY: it copies the shared counter under XidGenLock, and needs no transaction.
    unsafe { pg_sys::ReadNextFullTransactionId() }.value
}

/// `max_worker_processes`.
pub fn max_worker_processes() -> i32 {
    // SAFETY: a setting that is fixed while the server runs.
    unsafe { pg_sys::max_worker_processes }
}

/// `max_connections`.
pub fn max_connections() -> i32 {
    // SAFETY: a setting that is fixed while the server runs.
    unsafe { pg_sys::MaxConnections }
}

/// Sets a parameter of the server that its user has not set. Only while preloading.
pub fn set_default(name: &'static CStr, value: i32) {
    let value = std::ffi::CString::new(value.to_string()).unwrap_or_default();
    let (context, source) = (pg_sys::GucContext::PGC_POSTMASTER, pg_sys::GucSource::PGC_S_DYNAMIC_DEFAULT);
    // SAFETY: both strings are terminated, and PostgreSQL copies them.
    unsafe { pg_sys::SetConfigOption(name.as_ptr(), value.as_ptr(), context, source) };
}

/// Version of the running server, such as `15.14`.
pub fn version() -> String {
    session_settings::get(c"server_version")
}

/// Runs `work` in a transaction of its own, with an active snapshot. An ERROR inside leaves the transaction to be aborted.
pub fn transaction<T>(work: impl FnOnce() -> T) -> T {
    super::memory::reserve::hold();
    // SAFETY: called outside a transaction, in a background worker.
    unsafe {
        pg_sys::SetCurrentStatementStartTimestamp();
        pg_sys::StartTransactionCommand();
        // `default_transaction_read_only` is meant for users, not for Orochi's bookkeeping.
        // PRIVATE: [session] Resets `XactReadOnly` at the start of a worker's transaction.
        // Check: `StartTransaction`.
        pg_sys::XactReadOnly = infallible::RecoveryInProgress();
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
    }
    let result = work();
    // SAFETY: `work` has returned normally, so this function's snapshot and transaction are the current ones.
    unsafe {
        pg_sys::PopActiveSnapshot();
        pg_sys::CommitTransactionCommand();
    }
    result
}

/// Runs `body` with a new active snapshot, as needed for SQL at the end of a transaction.
pub fn with_snapshot<T>(body: impl FnOnce() -> T) -> T {
    // SAFETY: the snapshot is copied when it is pushed. After an ERROR the abort pops it.
    unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
    let result = body();
    // SAFETY: `body` has popped what it pushed, so this function's snapshot is on top.
    unsafe { pg_sys::PopActiveSnapshot() };
    result
}

/// Whether a cancellation or termination is pending.
pub fn is_interrupted() -> bool {
    // SAFETY: the flags are `sig_atomic_t`, so a signal handler cannot tear a read.
    unsafe { pg_sys::InterruptPending != 0 && (pg_sys::QueryCancelPending != 0 || pg_sys::ProcDiePending != 0) }
}

/// Runs `body` between HOLD_INTERRUPTS and RESUME_INTERRUPTS.
pub fn holding_interrupts(body: impl FnOnce()) {
    // SAFETY: only the main thread changes the counter, and an ERROR resets it.
    unsafe { pg_sys::InterruptHoldoffCount += 1 };
    body();
    // SAFETY: `body` has returned normally, so the counter still includes this function's increment.
    unsafe { pg_sys::InterruptHoldoffCount -= 1 };
}

// PRIVATE: [session] Assigns `QueryCancelHoldoffCount` instead of counting.
// Check: The users of `HOLD_CANCEL_INTERRUPTS` call no extension.
/// HOLD_CANCEL_INTERRUPTS or RESUME_CANCEL_INTERRUPTS. An ERROR resumes them too.
pub fn hold_cancels(are_held: bool) {
    // SAFETY: only the main thread uses the counter. PostgreSQL raises it only while it reads a message, which calls no extension.
    unsafe { pg_sys::QueryCancelHoldoffCount = are_held.into() };
}

// PRIVATE: [session] Clears `QueryCancelPending`.
// Check: Error recovery in `PostgresMain`.
/// Clears a pending cancellation.
pub fn clear_cancel() {
    // SAFETY: the flag is a `sig_atomic_t`, which PostgreSQL's error recovery clears in the same way.
    unsafe { pg_sys::QueryCancelPending = 0 };
}

/// Raises an error in a transaction block, for a command that ROLLBACK cannot undo.
pub fn forbid_in_transaction_block(command: &'static CStr) {
    // SAFETY: called in a transaction; the name is terminated.
    unsafe { pg_sys::PreventInTransactionBlock(true, command.as_ptr()) }
}

/// `current_user`.
pub fn current_user() -> pg_sys::Oid {
    // SAFETY: the function returns a variable that is set when the process connects.
    unsafe { pg_sys::GetUserId() }
}

/// The name of the current user.
pub fn user_name() -> String {
    // SAFETY: without `noerr`, the lookup returns a terminated string or raises an error.
    unsafe { CStr::from_ptr(pg_sys::GetUserNameFromId(pg_sys::GetUserId(), false)) }.to_string_lossy().into_owned()
}

/// Whether the current user has the privileges of a role.
pub fn has_privileges_of(role: pg_sys::Oid) -> bool {
    // SAFETY: system cache lookups, which accept any OID.
    unsafe { pg_sys::has_privs_of_role(pg_sys::GetUserId(), role) }
}

/// Whether a role may connect.
pub fn can_log_in(role: pg_sys::Oid) -> bool {
    let query = "SELECT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE oid = $1 AND rolcanlogin)";
    with_system_names(|| spi::execute_one(query, &[role.into()])) == Some(true)
}

/// Runs `body` as another user, in a security-restricted operation. `search_path` is fixed, so that the session cannot
/// choose the code that runs with that user's privileges.
pub fn as_user<R>(user: pg_sys::Oid, body: impl FnOnce() -> R) -> R {
    restricted_to(user, || with_system_names(body))
}

/// Like [`as_user`], but for the user's own code, with the default `search_path`.
pub fn as_owner<R>(user: pg_sys::Oid, body: impl FnOnce() -> R) -> R {
    restricted_to(user, || with_setting(c"search_path", None, body))
}

fn restricted_to<R>(user: pg_sys::Oid, body: impl FnOnce() -> R) -> R {
    let (mut before, mut context) = (pg_sys::InvalidOid, 0);
    // SAFETY: the outputs are locals. After an ERROR the abort restores the user.
    unsafe {
        pg_sys::GetUserIdAndSecContext(&mut before, &mut context);
        pg_sys::SetUserIdAndSecContext(user, context | pg_sys::SECURITY_RESTRICTED_OPERATION as i32);
    }
    let result = owner_code::outside_statement(body);
    // SAFETY: restores the user and the security context that were saved before `body`.
    unsafe { pg_sys::SetUserIdAndSecContext(before, context) };
    result
}

/// Runs `body` with only `pg_catalog` and `pg_temp` in `search_path`.
pub fn with_system_names<R>(body: impl FnOnce() -> R) -> R {
    with_setting(c"search_path", Some(c"pg_catalog, pg_temp"), body)
}

/// Runs `body` with settings under which values and expressions print in a form that any session can read.
pub fn with_portable_settings<R>(body: impl FnOnce() -> R) -> R {
    with_system_names(|| with_portable_text(body))
}

/// Runs `body` as the bootstrap superuser, without a default tablespace. It must run no user code.
pub fn as_superuser<R>(body: impl FnOnce() -> R) -> R {
    let superuser = pg_sys::Oid::from(pg_sys::BOOTSTRAP_SUPERUSERID);
    as_user(superuser, || with_setting(c"default_tablespace", Some(c""), body))
}

/// Runs `body` with a setting changed, or reset for `None`. Settings that `body` changes are restored as well.
pub fn with_setting<R>(name: &CStr, value: Option<&CStr>, body: impl FnOnce() -> R) -> R {
    session_settings::scoped(false, || {
        session_settings::set_scoped(name, value, true);
        body()
    })
}

/// Gives a setting another value until the transaction has ended, its commit included.
pub fn set_for_transaction(name: &CStr, value: &CStr) {
    set(name, Some(value), pg_sys::GucAction::GUC_ACTION_LOCAL);
}

pub fn set(name: &CStr, value: Option<&CStr>, action: pg_sys::GucAction::Type) {
    let value = value.map_or(std::ptr::null(), CStr::as_ptr);
    let (context, source) = (pg_sys::GucContext::PGC_SUSET, pg_sys::GucSource::PGC_S_SESSION);
    // SAFETY: the name is terminated, the value is terminated or null for RESET, and both are copied.
    unsafe { pg_sys::set_config_option(name.as_ptr(), value, context, source, action, true, 0, false) };
}

/// Runs `body` while values are written as text in forms that every server reads in the same way.
pub fn with_portable_text<R>(body: impl FnOnce() -> R) -> R {
    if crate::executor::output_styles::Styles::current().is_none() {
        return with_standard_literals(body);
    }
    with_setting(c"datestyle", Some(c"ISO"), || {
        with_setting(c"intervalstyle", Some(c"postgres"), || {
            with_setting(c"extra_float_digits", Some(c"3"), || with_standard_literals(body))
        })
    })
}

/// Runs `body` while backslashes in literals and NULL in arrays mean what they do by default.
pub fn with_standard_literals<R>(body: impl FnOnce() -> R) -> R {
    // SAFETY: both are boolean settings, which only the main thread writes.
    if unsafe { pg_sys::standard_conforming_strings && pg_sys::Array_nulls } {
        return body();
    }
    with_setting(c"standard_conforming_strings", Some(c"on"), || with_setting(c"array_nulls", Some(c"on"), body))
}

/// The session's `search_path`.
pub fn search_path() -> String {
    session_settings::get(c"search_path")
}

/// Whether the current user owns a relation.
pub fn owns(relation: pg_sys::Oid) -> bool {
    // SAFETY: a system cache lookup, which raises an error for an unknown OID.
    unsafe { super::compat::owns_relation(relation, pg_sys::GetUserId()) }
}

/// Raises an error unless the current user owns the relation.
pub fn require_owner(relation: super::Rel) {
    require_owner_of(relation.oid());
}

/// The same for a relation that need not be locked: 42P01 if it is gone.
pub fn require_owner_of(relation: pg_sys::Oid) {
    // SAFETY: the lookups accept any OID, and the name is checked for null before it is used.
    unsafe {
        let name = pg_sys::get_rel_name(relation);
        if name.is_null() {
            OrochiError::NoSuchRelation { oid: relation }.raise();
        }
        if !super::compat::owns_relation(relation, pg_sys::GetUserId()) {
            pg_sys::aclcheck_error(pg_sys::AclResult::ACLCHECK_NOT_OWNER, pg_sys::ObjectType::OBJECT_TABLE, name);
        }
    }
}

/// Keeps stack traces out of the DETAIL of users' errors, where RUST_BACKTRACE in the server's environment would put them.
/// Once, while the library is loaded.
pub fn silence_backtraces() {
    // SAFETY: a PostgreSQL process has one thread when it loads libraries.
    unsafe { std::env::set_var("RUST_LIB_BACKTRACE", "0") };
}

/// Whether a command such as ANALYZE or an index build is running as a table's owner.
pub fn in_restricted_operation() -> bool {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::InSecurityRestrictedOperation() }
}

pub fn is_background_worker() -> bool {
    // SAFETY: reads a pointer that is set once, when the process starts.
    !unsafe { pg_sys::MyBgworkerEntry }.is_null()
}

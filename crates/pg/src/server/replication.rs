//! Controlling streaming replication from a process that is connected to no database: WAL senders, settings and promotion.

use super::worker::in_transaction;
use crate::compat::pointers;
use crate::{pg_sys, spi};
use std::ffi::{CStr, CString};
use std::ptr::null_mut;

pub use super::session_settings::get as setting;

pub type Lsn = u64;

/// False in single-user mode.
pub fn has_postmaster() -> bool {
    // SAFETY: a variable of this process, set when it starts.
    unsafe { pg_sys::IsUnderPostmaster }
}

/// ALTER SYSTEM and a reload, which has no effect if any configuration file has an error. Between transactions.
pub fn configure(name: &CStr, value: &str) {
    let text = format!("ALTER SYSTEM SET {} = {}", name.to_string_lossy(), spi::quote_literal(value));
    let text = CString::new(text).unwrap_or_default();
    // SAFETY: the text is one ALTER SYSTEM statement, which needs no catalog. The files are read outside a transaction.
    unsafe {
        in_transaction(|| {
            for raw in pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr())) {
                pg_sys::AlterSystemSetConfigFile((*raw).stmt.cast());
            }
        });
        signal_postmaster(libc::SIGHUP);
        pg_sys::ProcessConfigFile(pg_sys::GucContext::PGC_SIGHUP);
    }
}

fn signal_postmaster(signal: i32) {
    // SAFETY: the postmaster is this process's parent.
    unsafe { libc::kill(super::postmaster::pid(), signal) };
}

/// Unlike a fast shutdown, this releases no commit that waits for a standby.
pub fn shut_down_immediately() {
    signal_postmaster(libc::SIGQUIT);
}

/// Requests a fast shutdown. Any thread may call it.
pub fn shut_down() {
    signal_postmaster(libc::SIGINT);
}

/// Requests promotion, as `pg_promote()` does. Recovery can end before the end of the received WAL.
pub fn promote() -> std::io::Result<()> {
    std::fs::write("promote", "").map(|()| signal_postmaster(libc::SIGUSR1))
}

/// How far a primary has flushed its WAL, or a standby has replayed it.
pub fn position() -> Lsn {
    // SAFETY: each function is called in the server state that it requires, and the timeline is optional.
    unsafe {
        if super::in_recovery() { pg_sys::GetXLogReplayRecPtr(null_mut()) } else { pg_sys::GetFlushRecPtr(null_mut()) }
    }
}

/// Flushes asynchronous commits, and returns the end of the last record. Only on a primary.
pub fn flush_wal() -> Lsn {
    // SAFETY: the position passed is the end of the last record. If that ends a page, the insert position is behind the next page's header.
    unsafe {
        let (next, page) = (pg_sys::GetXLogInsertRecPtr(), Lsn::from(pg_sys::XLOG_BLCKSZ));
        // PRIVATE: [layout] Copies the sizes of WAL page headers.
        // Check: `SizeOfXLogLongPHD`, `SizeOfXLogShortPHD`.
        let header = if next % (pg_sys::wal_segment_size as Lsn) < page { 40 } else { 24 };
        let end = if next % page == header { next - header } else { next };
        pg_sys::XLogFlush(end);
        end
    }
}

/// As `pg_switch_wal()`. Only on a primary.
pub fn switch_wal() {
    // SAFETY: inserts and flushes one record, which needs no transaction.
    unsafe { pg_sys::RequestXLogSwitch(false) };
}

pub struct WalSender {
    pub pid: i32,
    pub is_streaming: bool,
    /// Its standby is named in `synchronous_standby_names`.
    pub is_synchronous: bool,
    pub flushed: Lsn,
    pub replayed: Lsn,
}

// PRIVATE: [wal] Reads the entries of WAL senders in shared memory.
// Check: `pg_stat_get_wal_senders`.
pub fn wal_senders() -> Vec<WalSender> {
    // SAFETY: shared memory has `max_wal_senders` entries. Each is copied under its spinlock, during which nothing can fail.
    unsafe {
        let read = |index| {
            let entry = (&raw mut (*pg_sys::WalSndCtl).walsnds).cast::<pg_sys::WalSnd>().add(index);
            pg_sys::SpinLockAcquire(&raw mut (*entry).mutex);
            let copy = entry.read_volatile();
            pg_sys::SpinLockRelease(&raw mut (*entry).mutex);
            WalSender {
                pid: copy.pid,
                is_streaming: copy.state == pg_sys::WalSndState::WALSNDSTATE_STREAMING,
                is_synchronous: copy.sync_standby_priority > 0,
                flushed: copy.flush,
                replayed: copy.apply,
            }
        };
        (0..pg_sys::max_wal_senders as usize).map(read).filter(|sender| sender.pid != 0).collect()
    }
}

// PRIVATE: [layout] Reads the flags of synchronous replication, by the running server's minor version.
// Check: `SyncRepUpdateSyncStandbysDefined`.
/// Whether the checkpointer has told backends to wait for a synchronous standby.
pub fn commits_wait() -> bool {
    // The minor releases of May 2025 turned this boolean into flags.
    let version: u32 = setting(c"server_version_num").parse().unwrap_or(0);
    let is_boolean = matches!(version, ..150_013 | 160_000..160_009 | 170_000..170_005);
    // SAFETY: in both layouts the byte follows the array `lsn`.
    let status = unsafe { (&raw const (*pg_sys::WalSndCtl).lsn).add(1).cast::<u8>().read_volatile() };
    status & if is_boolean { 1 } else { 2 } != 0
}

// PRIVATE: [session] Clears `SyncRepStandbyNames` and does the checkpointer's update, to release waiting commits.
// Check: `SyncRepUpdateSyncStandbysDefined`.
/// Ends the waits for a synchronous standby without a reload. The next reload restores what the setting says.
pub fn release_commits() {
    // SAFETY: does what the checkpointer does for an empty setting, under SyncRepLock. The function treats null as
    // empty and raises nothing, so this process's value is restored.
    unsafe {
        let names = (&raw mut pg_sys::SyncRepStandbyNames).replace(null_mut());
        pg_sys::SyncRepUpdateSyncStandbysDefined();
        pg_sys::SyncRepStandbyNames = names;
    }
}

/// From `pg_stat_archiver`.
#[derive(Default)]
pub struct Archiver {
    pub archived: i64,
    pub failed: i64,
    pub last_failed: String,
}

pub fn archiver() -> Archiver {
    // SAFETY: the result is this process's snapshot, which lasts for the transaction. The name is terminated.
    in_transaction(|| unsafe {
        let stats = &*pg_sys::pgstat_fetch_stat_archiver();
        let last_failed = CStr::from_ptr(stats.last_failed_wal.as_ptr()).to_string_lossy().into_owned();
        Archiver { archived: stats.archived_count, failed: stats.failed_count, last_failed }
    })
}

pub fn wake_archiver() {
    // SAFETY: sets the archiver's latch, if that process exists.
    unsafe { pg_sys::PgArchWakeup() }
}

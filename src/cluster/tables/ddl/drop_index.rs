//! DROP INDEX CONCURRENTLY on a distributed table, which PostgreSQL refuses for partitioned indexes.
//!
//! The drop itself is quick. What blocks queries is its wait for the table lock, so it waits only briefly and retries.

use super::maintenance::name_of;
use super::named;
use crate::cluster::definition;
use crate::cluster::tables::ddl_propagation;
use crate::pg::check_for_interrupts;
use crate::pg::compat::pointers;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, ProcessUtilityContext};
use crate::pg::server::{self, process};
use crate::pg::transaction::subtransaction;
use std::ffi::CStr;
use std::time::{Duration, Instant};

const LOCK_TIMEOUT: &CStr = c"100ms";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Executes the statement if it is for such an index; true if it is done.
///
/// # Safety
/// `statement` must be a valid DROP INDEX CONCURRENTLY.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn concurrently(
    statement: *const pg_sys::DropStmt,
    context: ProcessUtilityContext::Type,
) -> bool {
    // SAFETY: the statement lists qualified names, and the lookups accept missing relations.
    let (name, timeout) = unsafe {
        let &[name] = &pointers((*statement).objects)[..] else { return false };
        let index = named::relation(pg_sys::makeRangeVarFromNameList(name));
        let table = pg_sys::IndexGetRelation(index, true);
        let is_ours = definition::Distribution::of(table).is_some() && definition::has_own_shards(table);
        if !is_ours || (*statement).behavior == pg_sys::DropBehavior::DROP_CASCADE || ddl_propagation::is_here() {
            return false;
        }
        let is_top_level = context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
        pg_sys::PreventInTransactionBlock(is_top_level, c"DROP INDEX CONCURRENTLY".as_ptr());
        server::forbid_if_read_only(c"DROP INDEX");
        (name_of(index).unwrap_or_default(), Duration::from_millis(pg_sys::LockTimeout.unsigned_abs().into()))
    };
    let (text, start) = (format!("DROP INDEX IF EXISTS {name}"), Instant::now());
    let drop_index = || server::with_setting(c"lock_timeout", Some(LOCK_TIMEOUT), || done(pgrx::Spi::run(&text)));
    while let Err(failure) = subtransaction::attempt(drop_index) {
        if !subtransaction::is_locked(&failure) || !timeout.is_zero() && start.elapsed() >= timeout {
            failure.raise_as(format!("could not drop index {name}"));
        }
        process::wait(RETRY_INTERVAL);
        check_for_interrupts();
    }
    true
}

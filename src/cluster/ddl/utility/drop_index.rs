//! DROP INDEX CONCURRENTLY on a hypertable or a distributed table, which PostgreSQL refuses for partitioned indexes.
//!
//! The drop itself is quick. What blocks queries is its wait for the table lock, so it waits only briefly and retries.

use super::maintenance::name_of;
use super::named;
use crate::cluster::ddl::ddl_propagation;
use crate::cluster::metadata::definition;
use crate::partitioning::parts;
use crate::pg::catalog::lookup;
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::node::{nodes, parse_tree};
use crate::pg::server::{self, core_settings, process};
use crate::pg::transaction::{state, subtransaction};
use crate::pg::{check_for_interrupts, spi};
use std::ffi::CString;
use std::time::{Duration, Instant};

/// Every second attempt waits twice as long, every fourth one four times as long, and so on. So overlapping transactions cannot defeat
/// all attempts, while most remain brief.
const LOCK_TIMEOUT_MILLISECONDS: u32 = 100;
const MAX_DOUBLINGS: u32 = 4;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Executes the statement if it is for such an index; true if it is done.
#[pgrx::pg_guard]
pub extern "C-unwind" fn concurrently(statement: UtilityPlan, origin: Origin) -> bool {
    let Some(drop) = statement.node().as_drop() else { return false };
    let Some(name) = nodes!(drop.objects).only() else { return false };
    let index = named::relation(parse_tree::relation_name(name.as_list()));
    let table = lookup::index_table(index).unwrap_or_default();
    let is_ours = parts::is_hypertable(table)
        || definition::Distribution::of(table).is_some() && definition::has_own_shards(table);
    if !is_ours || drop.cascades() || ddl_propagation::is_here() {
        return false;
    }
    state::prevent_in_block(origin.is_top_level(), c"DROP INDEX CONCURRENTLY");
    server::forbid_if_read_only(c"DROP INDEX");
    let (name, timeout) = (name_of(index).unwrap_or_default(), core_settings::lock_timeout());
    let (text, start) = (format!("DROP INDEX IF EXISTS {name}"), Instant::now());
    let drop_index = |attempt: u64| {
        let milliseconds = LOCK_TIMEOUT_MILLISECONDS << attempt.trailing_zeros().min(MAX_DOUBLINGS);
        server::with_setting(c"lock_timeout", CString::new(milliseconds.to_string()).ok().as_deref(), || {
            spi::run(&text)
        })
    };
    for attempt in 1.. {
        let Err(failure) = subtransaction::attempt(|| drop_index(attempt)) else { break };
        if !subtransaction::is_locked(&failure) || !timeout.is_zero() && start.elapsed() >= timeout {
            failure.raise_as(format!("could not drop index {name}"));
        }
        process::wait(RETRY_INTERVAL);
        check_for_interrupts();
    }
    true
}

//! Compacts a table in background workers, initially in parallel. A function cannot commit, and rows moved by a step
//! stay locked until commit.

use super::fill::{fill, parts};
use super::{compact, repack};
use crate::columnar::store::Store;
use crate::columnar::{am, stripe};
use crate::pg::commands::reindex;
use crate::pg::error::{Failure, OrRaise};
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::{self, process};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, Rel, spi};
use crate::workers::settings;
use pgrx::pg_guard;

const COMPACTOR: BackgroundTask = BackgroundTask { kind: c"orochi chunk compactor", function: c"orochi_compact_main" };

/// The task of packing the indexes.
const REPACK: i64 = -1;

/// The number of workers: up to `max_parallel_maintenance_workers`, limited by idle CPUs.
fn helpers() -> usize {
    let most = server::core_settings::max_parallel_maintenance_workers();
    let free = (settings::cpus() as usize).saturating_sub(process::active_sessions());
    most.min(free).max(1)
}

/// The workers' entry point. The second task argument is 0 for a compaction, [`REPACK`], or the number of parts from which to build stripes.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_compact_main(_argument: Datum) {
    let mut goal = None;
    process::enable_yielding();
    background_task::serve(|[table, parts], turns| {
        if parts == REPACK {
            repack::rebuild_indexes(Oid::from(table as u32));
            return false;
        }
        let open = OpenRel::table(Oid::from(table as u32), LockMode::ShareUpdateExclusive);
        let table = open.rel();
        am::is_columnar(table)
            && match parts {
                0 => compact(table, &mut goal),
                _ => fill(table, parts as u32, || turns.take()),
            }
    });
}

/// Compacts a table into full, sorted stripes in workers, which must see it as this session does. Returns whether its stripes changed.
pub fn compact_in_worker(table: Oid) -> Result<bool, Failure> {
    // Excludes the mover. The workers are in this session's lock group, so they do not wait.
    let open = || OpenRel::table(table, LockMode::ShareUpdateExclusive);
    let before = stripe_ids(open().rel());
    fill_in_workers(open().rel())?;
    COMPACTOR.run([table.to_u32().into(), 0])?;
    Ok(before.is_none() || stripe_ids(open().rel()) != before)
}

/// Packs the mostly dense B-trees of a table in a worker. False if other sessions kept using the table.
///
/// Does nothing if this transaction has changed the table, because the worker would miss its rows. Skips the indexes that it has locked.
pub fn pack_in_worker(table: Oid) -> Result<bool, Failure> {
    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
    // The locks of the probe would keep the worker from rebuilding the indexes.
    let is_packed = || subtransaction::probe(|| repack::candidates(open.rel()).is_empty());
    if !reindex::can_delegate(open.rel()) || is_packed()? {
        return Ok(true);
    }
    match COMPACTOR.run([table.to_u32().into(), REPACK]) {
        Err(failure) if subtransaction::is_locked(&failure) => Ok(false),
        result => result.map(|()| true),
    }
}

/// `None` if they cannot be read now. Releases its lock on the storage index, which would keep the compactor from rebuilding it.
fn stripe_ids(table: Rel) -> Option<Vec<u32>> {
    let read = || {
        let stripes = Store::open(table).map(|store| stripe::list(&store, LatestMvcc::take().snap()).or_raise());
        stripes.iter().flatten().map(|described| described.meta.stripe_id).collect()
    };
    subtransaction::probe(read).ok()
}

/// Builds stripes in parallel, given enough CPUs and rows. Any remaining rows are left to the compaction that follows.
fn fill_in_workers(table: Rel) -> Result<(), Failure> {
    let parts = parts(table);
    match helpers().min(parts as usize) {
        ..=1 => Ok(()),
        processes => COMPACTOR.offer_to(processes, [table.oid().to_u32().into(), parts.into()]),
    }
}

/// Runs [`fill_in_workers`] before a compaction in this session, unless workers could not see the table or would use other settings.
pub fn prefill(table: Rel) -> Result<(), Failure> {
    let private = table.is_temporary()
        || table.is_new_in_transaction()
        || table.is_locked_by_me(LockMode::AccessExclusive)
        || has_own_settings();
    if private { Ok(()) } else { fill_in_workers(table) }
}

/// Whether this session has settings of its own for new stripes.
fn has_own_settings() -> bool {
    let query = "SELECT EXISTS (SELECT FROM pg_settings WHERE source IN ('user', 'database user', 'client', 'session') AND name IN
        ('orochi.compression', 'orochi.compression_level', 'orochi.stripe_row_limit'))";
    server::with_system_names(|| spi::execute_one(query, &[])).unwrap_or(true)
}

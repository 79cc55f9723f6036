//! Compacts a table in background workers, initially in parallel. A function cannot commit, and rows moved by a step
//! stay locked until commit.

use super::compact;
use super::fill::{fill, parts};
use crate::columnar::store::Store;
use crate::columnar::{am, stripe};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::worker::Failure;
use crate::pg::server::{self, process};
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, Rel};
use crate::workers::settings;
use pgrx::{Spi, pg_guard};

const COMPACTOR: BackgroundTask = BackgroundTask { kind: c"orochi chunk compactor", function: c"orochi_compact_main" };

/// Processes that move rows into stripes at the same time, besides the session: as many as index builds may use, where other sessions leave them processors.
fn helpers() -> usize {
    // SAFETY: a setting of this process.
    let most = unsafe { pg_sys::max_parallel_maintenance_workers } as usize;
    let free = (settings::processors() as usize).saturating_sub(process::sessions_at_work());
    most.min(free).max(1)
}

/// Entry function of these processes. The second argument is 0, or else the number of parts of the table with which they only fill stripes.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_compact_main(_argument: pg_sys::Datum) {
    let mut goal = None;
    process::let_others_go_first();
    background_task::serve(|[table, parts], turns| {
        let open = OpenRel::table(Oid::from(table as u32), LockMode::ShareUpdateExclusive);
        let table = open.rel();
        am::is_columnar(table.raw())
            && match parts {
                0 => compact(table, &mut goal),
                _ => fill(table, parts as u32, || turns.take()),
            }
    });
}

/// Gives a columnar table full and sorted stripes. Other processes must see the table as this one does. Returns whether its stripes have changed.
pub fn compact_elsewhere(table: Oid) -> Result<bool, Failure> {
    // Keeps the mover from the stripes that are being filled. The processes are in this session's lock group, so they need not wait.
    let open = || OpenRel::table(table, LockMode::ShareUpdateExclusive);
    let before = stripe_ids(open().rel());
    fill_elsewhere(open().rel())?;
    COMPACTOR.run([table.to_u32().into(), 0])?;
    Ok(before.is_none() || stripe_ids(open().rel()) != before)
}

/// `None` if they cannot be read now. Releases its lock on the storage index, which would keep the compactor from rebuilding it.
fn stripe_ids(table: Rel) -> Option<Vec<u32>> {
    let read = || {
        let stripes = Store::open(table).map(|store| stripe::list(&store, LatestMvcc::take().snap()).or_raise());
        stripes.iter().flatten().map(|described| described.meta.stripe_id).collect()
    };
    subtransaction::look(read).ok()
}

/// Has several processes fill stripes at the same time, if there are processors for them and rows for several stripes. What is left, which may be all, is for whoever compacts the table next.
fn fill_elsewhere(table: Rel) -> Result<(), Failure> {
    let parts = parts(table);
    match helpers().min(parts as usize) {
        ..=1 => Ok(()),
        processes => COMPACTOR.offer_to(processes, [table.oid().to_u32().into(), parts.into()]),
    }
}

/// The same before a session compacts a table itself, unless other processes would not see the table or not write its stripes as this session does.
pub fn help(table: Rel) -> Result<(), Failure> {
    let private = table.is_temporary()
        || table.is_new_in_transaction()
        || table.is_locked_by_me(LockMode::AccessExclusive)
        || has_own_settings();
    if private { Ok(()) } else { fill_elsewhere(table) }
}

/// Whether this session has settings of its own for new stripes.
fn has_own_settings() -> bool {
    let question = "SELECT EXISTS (SELECT FROM pg_settings WHERE source IN ('user', 'database user', 'client', 'session') AND name IN
        ('orochi.compression', 'orochi.compression_level', 'orochi.stripe_row_limit'))";
    let found = server::with_system_names(|| Spi::get_one::<bool>(question));
    found.map_err(|error| OrochiError::Internal(format!("could not read settings: {error}"))).or_raise().unwrap_or(true)
}

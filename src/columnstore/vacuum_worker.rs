//! A short-lived worker that vacuums tables for their columnstore indexes. Autovacuum decides by dead rows, and would leave
//! most blocks of a table changed. The worker has autovacuum's settings and storage parameters, and is canceled like it.

use crate::pg::access::heap_vacuum::{self, LockedHeap};
use crate::pg::access::vacuum_options::VacuumOptions;
use crate::pg::index::settings::foreign_setting;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{database, process};
use pgrx::bgworkers::BackgroundWorker;
use pgrx::pg_guard;
use std::ffi::{CStr, CString};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The OIDs of this many tables fit into a worker's arguments.
pub const MAX_TABLES: usize = 10;

/// The server runs one such worker at a time.
pub static IS_RUNNING: Area<AtomicBool> = Area::new(c"orochi columnstore vacuum");

pub fn is_running() -> bool {
    IS_RUNNING.get().is_some_and(|flag| flag.load(SeqCst))
}

/// Whether the server allows automatic VACUUM.
pub fn is_allowed() -> bool {
    foreign_setting(c"autovacuum").is_some_and(|value| value == "on")
}

/// Whether the server and a table allow more VACUUMs than autovacuum would run.
pub fn may_vacuum(options: &VacuumOptions) -> bool {
    is_allowed() && options.allows_autovacuum() && !options.postpones_autovacuum()
}

/// Starts the worker for up to [`MAX_TABLES`] tables. False if it is running, or no worker slot is free.
pub fn start(tables: &[Oid]) -> bool {
    let list = Vec::from_iter(tables.iter().take(MAX_TABLES).map(|table| table.to_u32().to_string())).join(",");
    let argument = database::current().to_u32().into();
    let spec = WorkerSpec { kind: "orochi columnstore vacuum", function: "orochi_columnstore_vacuum_main", argument };
    !is_running() && spec.start_now_with(&list)
}

fn set(name: &CStr, value: String) {
    worker::set(&[(name, &CString::new(value).unwrap_or_default())]);
}

/// Copies a setting of autovacuum to its counterpart for VACUUM, unless it defers to that.
fn adopt_setting(source: &CStr, target: &CStr) {
    if let Some(value) = foreign_setting(source).filter(|value| !value.starts_with('-')) {
        set(target, value);
    }
}

/// Vacuums a table with its own settings. `replaced` receives the values that those have overridden.
fn vacuum(table: Oid, replaced: &mut Vec<(&'static CStr, String)>) {
    // The options may have changed while the worker was busy with other tables.
    let options = worker::in_transaction(|| LockedHeap::try_open(table).map(|heap| heap.options()));
    let Some(options) = options.filter(may_vacuum) else { return };
    for (name, value) in options.overridden_settings() {
        replaced.extend(foreign_setting(name).map(|old| (name, old)));
        set(name, value.to_string());
    }
    heap_vacuum::vacuum_in_worker(table, options.allows_index_cleanup());
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_columnstore_vacuum_main(argument: Datum) {
    if IS_RUNNING.get().is_none_or(|flag| flag.swap(true, SeqCst)) {
        return;
    }
    process::at_exit_once(|| IS_RUNNING.get().into_iter().for_each(|flag| flag.store(false, SeqCst)));
    worker::begin(Some(Oid::from(argument.value() as u32)));
    adopt_setting(c"autovacuum_vacuum_cost_delay", c"vacuum_cost_delay");
    adopt_setting(c"autovacuum_vacuum_cost_limit", c"vacuum_cost_limit");
    adopt_setting(c"autovacuum_work_mem", c"maintenance_work_mem");
    heap_vacuum::yield_like_autovacuum();
    let memory = WorkMemory::new();
    for table in BackgroundWorker::get_extra().split(',').filter_map(|table| table.parse::<u32>().ok()) {
        let activity = CString::new(format!("VACUUM of the table with OID {table}")).unwrap_or_default();
        worker::report_activity(Some(&activity));
        let mut replaced = Vec::new();
        if let Err(failure) = memory.guarded(|| vacuum(table.into(), &mut replaced)) {
            pgrx::log!("could not vacuum the table with OID {table} for its columnstore index: {}", failure.message);
        }
        replaced.into_iter().for_each(|(name, value)| set(name, value));
    }
}

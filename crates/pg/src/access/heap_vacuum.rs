//! Vacuums one heap: within the current transaction, as VACUUM does after it has locked the relation, or in a worker.

use super::vacuum_options::VacuumOptions;
use crate::ffi::externs::guarded;
use crate::pg_sys::{self, BlockNumber, VacOptValue};
use crate::{LockMode, OpenRel, server};

// access/visibilitymap.h and access/heapam.h
guarded! {
    fn visibilitymap_count(relation: pg_sys::Relation, visible: *mut BlockNumber, frozen: *mut BlockNumber);
    fn heap_vacuum_rel(relation: pg_sys::Relation, params: *mut pg_sys::VacuumParams, strategy: pg_sys::BufferAccessStrategy);
}

/// A heap with the lock that VACUUM needs.
pub struct LockedHeap(OpenRel);

impl LockedHeap {
    /// `None` if the lock is not free, or the relation is not a heap.
    pub fn try_open(oid: pg_sys::Oid) -> Option<Self> {
        let open = OpenRel::try_table(oid, LockMode::ShareUpdateExclusive)?;
        open.rel().is_heap().then_some(Self(open))
    }

    /// Closes the heap and releases VACUUM's lock.
    pub fn unlock(self) {
        self.0.unlock(LockMode::ShareUpdateExclusive);
    }

    pub fn rel(&self) -> crate::Rel<'_> {
        self.0.rel()
    }

    /// The pages that are not all-visible.
    pub fn changed_pages(&self) -> u32 {
        let mut all_visible = 0;
        // SAFETY: the heap is open, and the count of frozen pages is optional.
        unsafe { visibilitymap_count(self.rel().raw(), &mut all_visible, std::ptr::null_mut()) };
        self.rel().physical_blocks().saturating_sub(all_visible)
    }

    /// The pages of the heap and its indexes that a VACUUM would read.
    pub fn pages_to_read(&self) -> u64 {
        let mut pages = u64::from(self.changed_pages());
        for index in self.rel().index_oids() {
            pages += u64::from(OpenRel::index(index, LockMode::AccessShare).rel().physical_blocks());
        }
        pages
    }

    pub fn options(&self) -> VacuumOptions {
        VacuumOptions::of(self.rel())
    }

    /// Always cleans the indexes. Truncation waits up to five seconds for other sessions.
    pub fn vacuum(&self, truncates: bool) {
        self.run(pg_sys::VacuumParams { truncate: option_value(truncates), ..default_params() });
    }

    /// Uses the table's freeze ages and `vacuum_index_cleanup`, and keeps no lock on its indexes.
    ///
    /// It does not truncate, because standbys would hold the exclusive lock until the transaction ends.
    pub fn vacuum_before_ddl(&self) {
        let options = self.options();
        let mut params = default_params();
        params.index_cleanup = option_value(options.allows_index_cleanup());
        if let Some(own) = options.autovacuum() {
            params.freeze_min_age = own.freeze_min_age;
            params.freeze_table_age = own.freeze_table_age;
            params.multixact_freeze_min_age = own.multixact_freeze_min_age;
            params.multixact_freeze_table_age = own.multixact_freeze_table_age;
        }
        self.run(params);
        for oid in self.rel().index_oids() {
            let index = OpenRel::index(oid, LockMode::RowExclusive);
            if index.rel().is_ready_index() {
                // SAFETY: VACUUM has left this lock on each ready index, and the table's lock has kept their set unchanged.
                unsafe { pg_sys::UnlockRelationOid(oid, LockMode::RowExclusive.raw()) };
            }
            index.unlock(LockMode::RowExclusive);
        }
    }

    fn run(&self, mut params: pg_sys::VacuumParams) {
        // SAFETY: the relation is a heap with VACUUM's lock, and a null strategy stands for the default.
        unsafe { heap_vacuum_rel(self.rel().raw(), &mut params, std::ptr::null_mut()) }
    }
}

fn option_value(is_on: bool) -> VacOptValue::Type {
    if is_on { VacOptValue::VACOPTVALUE_ENABLED } else { VacOptValue::VACOPTVALUE_DISABLED }
}

/// A serial VACUUM with index cleanup and the session's freeze ages, without truncation.
fn default_params() -> pg_sys::VacuumParams {
    pg_sys::VacuumParams {
        options: pg_sys::VACOPT_VACUUM,
        freeze_min_age: -1,
        freeze_table_age: -1,
        multixact_freeze_min_age: -1,
        multixact_freeze_table_age: -1,
        log_min_duration: -1,
        index_cleanup: option_value(true),
        truncate: option_value(false),
        nworkers: -1,
        ..Default::default()
    }
}

// PRIVATE: [session] Sets `PROC_IS_AUTOVACUUM` for a worker that only runs VACUUM, so that it yields to DDL.
// Check: The cancellation of autovacuum in `ProcSleep`, and `CountOtherDBBackends`.
/// Lets other sessions cancel this worker's VACUUM when they wait for its locks, as they cancel autovacuum.
pub fn yield_like_autovacuum() {
    // SAFETY: both copies of this process's flags are changed under the lock that protects them.
    unsafe {
        let lock = &raw mut (*pg_sys::MainLWLockArray.add(PROC_ARRAY_LOCK)).lock;
        pg_sys::LWLockAcquire(lock, pg_sys::LWLockMode::LW_EXCLUSIVE);
        let process = pg_sys::MyProc;
        (*process).statusFlags |= pg_sys::PROC_IS_AUTOVACUUM as u8;
        *(*pg_sys::ProcGlobal).statusFlags.add((*process).pgxactoff as usize) = (*process).statusFlags;
        pg_sys::LWLockRelease(lock);
    }
}

/// The position of `ProcArrayLock` in storage/lwlocknames.h.
const PROC_ARRAY_LOCK: usize = 4;

// PRIVATE: [session] Sets `PortalContext` for a VACUUM that has no portal, as an autovacuum worker does.
// Check: `ExecVacuum` and `vacuum` create their memory context below it.
/// Runs a VACUUM statement for one table in transactions of its own. It skips a locked table, and truncates as the table's
/// options say. The TOAST relation has its own statistics, and is left to autovacuum. Call it between the transactions
/// of a worker, in a memory context that outlives them.
pub fn vacuum_in_worker(table: pg_sys::Oid, cleans_indexes: bool) {
    let text = if cleans_indexes {
        c"VACUUM (INDEX_CLEANUP on, PROCESS_TOAST off, SKIP_LOCKED, PARALLEL 0)"
    } else {
        c"VACUUM (INDEX_CLEANUP off, PROCESS_TOAST off, SKIP_LOCKED, PARALLEL 0)"
    };
    let memory = crate::memory::Context::current();
    // SAFETY: the text is one VACUUM statement. Its tree and the portal context outlive the transactions that VACUUM commits.
    unsafe {
        let parsed = pg_sys::raw_parser(text.as_ptr(), pg_sys::RawParseMode::RAW_PARSE_DEFAULT);
        let statement = (*pg_sys::list_nth(parsed, 0).cast::<pg_sys::RawStmt>()).stmt.cast::<pg_sys::VacuumStmt>();
        let relation = pg_sys::makeVacuumRelation(std::ptr::null_mut(), table, std::ptr::null_mut());
        (*statement).rels = pg_sys::lappend(std::ptr::null_mut(), relation.cast());
        let parse_state = pg_sys::make_parsestate(std::ptr::null_mut());
        pg_sys::PortalContext = memory.raw();
        server::worker::in_transaction(|| pg_sys::ExecVacuum(parse_state, statement, true));
        pg_sys::PortalContext = std::ptr::null_mut();
    }
}

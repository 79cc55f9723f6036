//! Vacuums one heap within the current transaction, as VACUUM does after it has locked the relation.

use crate::ffi::externs::guarded;
use crate::pg_sys::{self, BlockNumber, VacOptValue};
use crate::{LockMode, OpenRel};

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
        // SAFETY: the relation is open, and the routine is a constant.
        let is_heap = unsafe { (*open.rel().raw()).rd_tableam == pg_sys::GetHeapamTableAmRoutine() };
        is_heap.then_some(Self(open))
    }

    pub fn rel(&self) -> crate::Rel<'_> {
        self.0.rel()
    }

    /// The pages of the heap and its indexes that a VACUUM would read.
    pub fn pages_to_read(&self) -> u64 {
        let mut all_visible = 0;
        // SAFETY: the heap is open, and the count of frozen pages is optional.
        unsafe { visibilitymap_count(self.rel().raw(), &mut all_visible, std::ptr::null_mut()) };
        let mut pages = u64::from(self.rel().physical_blocks().saturating_sub(all_visible));
        for index in self.rel().index_oids() {
            pages += u64::from(OpenRel::index(index, LockMode::AccessShare).rel().physical_blocks());
        }
        pages
    }

    fn options(&self) -> Option<&pg_sys::StdRdOptions> {
        // SAFETY: the options of a heap are null or standard, and no invalidation is processed while they are read.
        unsafe { (*self.rel().raw()).rd_options.cast::<pg_sys::StdRdOptions>().as_ref() }
    }

    /// False with the storage parameter `autovacuum_enabled = off`.
    pub fn allows_automatic_vacuum(&self) -> bool {
        self.options().is_none_or(|options| options.autovacuum.enabled)
    }

    /// False with the storage parameter `vacuum_truncate = off`.
    pub fn allows_truncation(&self) -> bool {
        self.options().is_none_or(|options| {
            #[cfg(feature = "pg18")]
            if !options.vacuum_truncate_set {
                return true;
            }
            options.vacuum_truncate
        })
    }

    /// Always cleans the indexes. Truncation waits up to five seconds for other sessions.
    pub fn vacuum(&self, truncates: bool) {
        let mut params = pg_sys::VacuumParams {
            options: pg_sys::VACOPT_VACUUM,
            freeze_min_age: -1,
            freeze_table_age: -1,
            multixact_freeze_min_age: -1,
            multixact_freeze_table_age: -1,
            log_min_duration: -1,
            index_cleanup: VacOptValue::VACOPTVALUE_ENABLED,
            truncate: if truncates { VacOptValue::VACOPTVALUE_ENABLED } else { VacOptValue::VACOPTVALUE_DISABLED },
            nworkers: -1,
            ..Default::default()
        };
        // SAFETY: the relation is a heap with VACUUM's lock, and a null strategy stands for the default.
        unsafe { heap_vacuum_rel(self.rel().raw(), &mut params, std::ptr::null_mut()) }
    }
}

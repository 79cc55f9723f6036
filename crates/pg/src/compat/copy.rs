//! COPY FROM: the state of a running command, and the range table of its target.

use crate::{LockMode, Rel, pg_sys};
use std::ffi::{c_char, c_int};

pub use crate::ffi::headers::CopyFromStateData as CopyState;

// PRIVATE: [executor] Reads and sets COPY's line and defaults, after a run-time check of the layout.
// Check: `BeginCopyFrom`, `CopyFromErrorCallback`.
impl CopyState {
    /// Calls `report` while the state describes the current line by its number only.
    ///
    /// # Safety
    /// `state` must be that of an open COPY whose layout is known.
    pub(crate) unsafe fn without_values(state: *mut Self, report: impl FnOnce()) {
        // SAFETY: both fields only serve error reports, and are restored.
        unsafe {
            let before = ((*state).cur_attname, (*state).line_buf_valid);
            ((*state).cur_attname, (*state).line_buf_valid) = (std::ptr::null(), false);
            report();
            ((*state).cur_attname, (*state).line_buf_valid) = before;
        }
    }

    /// Whether the structure has the layout that it had at build time, so far as what COPY has put there tells. The header is not meant for
    /// extensions, and a minor release may change it.
    pub fn is_known(&self, table: Rel, columns: usize) -> bool {
        // SAFETY: an open relation has its pg_class row.
        let name = unsafe { (&raw const (*(*table.raw()).rd_rel).relname.data).cast::<c_char>() };
        self.rel == table.raw()
            && self.cur_relname == name
            && usize::try_from(self.max_fields) == Ok(columns)
            && !self.raw_fields.is_null()
            && !self.line_buf.data.is_null()
    }

    /// The fields that hold the prepared defaults; none if the layout is not that of the build.
    pub(crate) fn default_states(&mut self, table: Rel) -> Vec<*mut *mut pg_sys::ExprState> {
        // SAFETY: an open relation has its pg_class row and descriptor. COPY has initialized these entries of the array.
        unsafe {
            if self.rel != table.raw() || self.cur_relname != (&raw const (*(*table.raw()).rd_rel).relname.data).cast()
            {
                return Vec::new();
            }
            let columns = crate::executor::values::attributes(table.desc());
            let is_set = |index: &usize| match cfg!(feature = "pg15") {
                true => *index < self.num_defaults as usize,
                false => !columns[*index].attisdropped,
            };
            (0..columns.len())
                .filter(is_set)
                .map(|index| self.defexprs.add(index))
                .filter(|it| !(**it).is_null())
                .collect()
        }
    }

    /// If ON_ERROR leaves out the row last read: how many such rows there have been, and may be.
    pub fn skip(&mut self) -> Option<(u64, u64)> {
        #[cfg(any(feature = "pg15", feature = "pg16"))]
        return None;
        #[cfg(not(any(feature = "pg15", feature = "pg16")))]
        {
            // SAFETY: `escontext` is null without ON_ERROR. Otherwise BeginCopyFrom has allocated it together with this state.
            let context = unsafe { self.escontext.as_mut() }?;
            #[cfg(feature = "pg17")]
            let most = u64::MAX;
            #[cfg(not(feature = "pg17"))]
            let most = u64::try_from(self.opts.reject_limit).ok().filter(|most| *most > 0).unwrap_or(u64::MAX);
            std::mem::take(&mut context.error_occurred).then_some((self.num_errors, most))
        }
    }

    /// Rows that were left out so, unless COPY is to be silent.
    pub(crate) fn skipped_to_report(&self) -> u64 {
        #[cfg(any(feature = "pg15", feature = "pg16"))]
        return 0;
        #[cfg(not(any(feature = "pg15", feature = "pg16")))]
        return if i64::from(self.opts.log_verbosity) < 0 { 0 } else { self.num_errors };
    }
}

/// A parse state whose only table is one that rows are put into, with some columns of it.
///
/// # Safety
/// `text` must be null or terminated and outlive the state; `lock` must be held on the table.
pub unsafe fn parse_state(
    table: Rel,
    columns: &[pg_sys::AttrNumber],
    lock: LockMode,
    text: *const c_char,
    environment: *mut pg_sys::QueryEnvironment,
) -> *mut pg_sys::ParseState {
    // SAFETY: `table` is open and locked in mode `lock`, and `text` outlives the new state. A relation's namespace item has an entry and permission information.
    unsafe {
        let state = pg_sys::make_parsestate(std::ptr::null_mut());
        (*state).p_sourcetext = text;
        (*state).p_queryEnv = environment;
        let item = pg_sys::addRangeTableEntryForRelation(
            state,
            table.raw(),
            lock as c_int,
            std::ptr::null_mut(),
            false,
            false,
        );
        // Conditions name its columns.
        pg_sys::addNSItemToQuery(state, item, false, true, true);
        #[cfg(feature = "pg15")]
        let permissions = &mut *(*item).p_rte;
        #[cfg(not(feature = "pg15"))]
        let permissions = &mut *(*item).p_perminfo;
        permissions.requiredPerms = pg_sys::ACL_INSERT as pg_sys::AclMode;
        for column in columns {
            let member = c_int::from(*column) - pg_sys::FirstLowInvalidHeapAttributeNumber;
            permissions.insertedCols = pg_sys::bms_add_member(permissions.insertedCols, member);
        }
        state
    }
}

/// Whether the current user may do what a parse state's tables are for.
///
/// # Safety
/// The state must be valid.
pub unsafe fn is_permitted(state: *mut pg_sys::ParseState) -> bool {
    // SAFETY: `state` is a valid parse state, so its range table and permission list match.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::ExecCheckRTPerms((*state).p_rtable, false);
        #[cfg(not(feature = "pg15"))]
        return pg_sys::ExecCheckPermissions((*state).p_rtable, (*state).p_rteperminfos, false);
    }
}

/// Hands a parse state's tables to an executor state.
///
/// # Safety
/// Both must be valid, and the parse state must live as long.
pub(crate) unsafe fn init_range_table(estate: *mut pg_sys::EState, state: *mut pg_sys::ParseState) {
    // SAFETY: `estate` stores pointers to the lists of `state`, which lives as long as it does.
    unsafe {
        #[cfg(feature = "pg15")]
        pg_sys::ExecInitRangeTable(estate, (*state).p_rtable);
        #[cfg(any(feature = "pg16", feature = "pg17"))]
        pg_sys::ExecInitRangeTable(estate, (*state).p_rtable, (*state).p_rteperminfos);
        #[cfg(feature = "pg18")]
        pg_sys::ExecInitRangeTable(estate, (*state).p_rtable, (*state).p_rteperminfos, pg_sys::bms_make_singleton(1));
    }
}

/// How columns of a partitioned table become those of a partition that a row was sent to; null if they are the same.
///
/// # Safety
/// `partition` must be what ExecFindPartition returned to a statement with this state.
pub(crate) unsafe fn root_to_partition(
    partition: *mut pg_sys::ResultRelInfo,
    estate: *mut pg_sys::EState,
) -> *mut pg_sys::TupleConversionMap {
    // SAFETY: ExecFindPartition has initialized `partition` for `estate`, including the link to its root.
    unsafe {
        #[cfg(feature = "pg15")]
        return {
            let _ = estate;
            (*partition).ri_RootToPartitionMap
        };
        #[cfg(not(feature = "pg15"))]
        pg_sys::ExecGetRootToChildMap(partition, estate)
    }
}

/// Inserts a row's index entries. Returns a new list of the indexes with deferred constraint checks.
///
/// # Safety
/// The relation's indexes must be open, and `slot` must hold a row of it whose TID is set.
pub(crate) unsafe fn insert_index_entries(
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    estate: *mut pg_sys::EState,
) -> *mut pg_sys::List {
    let (conflict, arbiters) = (std::ptr::null_mut(), std::ptr::null_mut());
    // SAFETY: the indexes of `info` are open, and `slot` has a stored row. Only speculative insertion uses the two null arguments.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::ExecInsertIndexTuples(info, slot, estate, false, false, conflict, arbiters);
        #[cfg(not(feature = "pg15"))]
        pg_sys::ExecInsertIndexTuples(info, slot, estate, false, false, conflict, arbiters, false)
    }
}

/// The OID and modifier of a type name. Raises an error if there is no such type.
pub(crate) fn parse_type(name: &std::ffi::CStr) -> (pg_sys::Oid, i32) {
    #[cfg(feature = "pg15")]
    let soft_errors = false;
    #[cfg(not(feature = "pg15"))]
    let soft_errors = std::ptr::null_mut();
    let (mut oid, mut typmod) = (pg_sys::InvalidOid, -1);
    // SAFETY: the name is terminated, and the function fills in the two variables.
    unsafe { pg_sys::parseTypeString(name.as_ptr(), &mut oid, &mut typmod, soft_errors) };
    (oid, typmod)
}

//! Sequences below their SQL functions. Nothing here checks privileges or takes a relation lock, except where noted.

use crate::catalog::cached_row;
use crate::catalog::relations;
use crate::ffi::externs::guarded;
use crate::ffi::headers;
use crate::pg_sys::{self, ForkNumber, Oid, SysCacheIdentifier};
use crate::{LockMode, OpenRel};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString, c_int};

// commands/sequence.h
guarded! {
    fn nextval_internal(sequence: Oid, checks_privileges: bool) -> i64;
    fn ResetSequenceCaches();
}

/// A row of `pg_sequence`.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Parameters {
    pub sequence: Oid,
    data_type: Oid,
    start: i64,
    pub increment: i64,
    pub max: i64,
    pub min: i64,
    cache: i64,
    pub cycles: bool,
}

/// The only row of a sequence.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C)]
pub struct State {
    pub last_value: i64,
    pub log_count: i64,
    pub is_called: bool,
}

headers::assert_layout!(
    Parameters = headers::FormData_pg_sequence {
        sequence: seqrelid,
        increment: seqincrement,
        max: seqmax,
        min: seqmin,
        cycles: seqcycle
    }
);
headers::assert_layout!(
    State = headers::FormData_pg_sequence_data { last_value: last_value, log_count: log_cnt, is_called: is_called }
);

impl State {
    /// The state after `setval(value)`.
    pub fn after(value: i64) -> Self {
        Self { last_value: value, log_count: 0, is_called: true }
    }
}

/// The schema and name of a sequence, which identify it on other servers.
#[derive(Clone, Serialize, Deserialize)]
pub struct Name(String, String);

impl Name {
    /// `None` if the sequence is temporary or dropped.
    pub fn of(sequence: Oid) -> Option<Self> {
        let class = relations::class(sequence).filter(|it| it.relpersistence as u8 != pg_sys::RELPERSISTENCE_TEMP)?;
        // SAFETY: both names are terminated, and that of a dropped schema is null.
        unsafe {
            let schema = std::ptr::NonNull::new(pg_sys::get_namespace_name(class.relnamespace))?.as_ptr();
            let text = |name| CStr::from_ptr(name).to_string_lossy().into_owned();
            let name = Self(text(schema.cast_const()), text(class.relname.data.as_ptr()));
            pg_sys::pfree(schema.cast());
            Some(name)
        }
    }

    pub fn find(&self) -> Option<Oid> {
        let (schema, name) = (CString::new(&*self.0).ok()?, CString::new(&*self.1).ok()?);
        // SAFETY: catalog lookups with terminated names, which accept missing objects.
        let oid = unsafe { pg_sys::get_relname_relid(name.as_ptr(), pg_sys::get_namespace_oid(schema.as_ptr(), true)) };
        parameters(oid).map(|_| oid)
    }

    pub fn unqualified(&self) -> &str {
        &self.1
    }
}

/// `None` for any other OID.
pub fn parameters(sequence: Oid) -> Option<Parameters> {
    // SAFETY: the pinned row has these fields. They are read one by one, because it lacks the final padding.
    cached_row(SysCacheIdentifier::SEQRELID, sequence, |row| unsafe {
        let Parameters { sequence, data_type, start, increment, max, min, cache, cycles } =
            *pg_sys::GETSTRUCT(row).cast::<Parameters>();
        Parameters { sequence, data_type, start, increment, max, min, cache, cycles }
    })
}

/// Whether the current user has one of these privileges.
pub fn has_any_privilege(sequence: Oid, privileges: u32) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe {
        pg_sys::pg_class_aclcheck(sequence, pg_sys::GetUserId(), privileges as _) == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// PostgreSQL's `nextval`, which locks the sequence.
pub fn next_value(sequence: Oid, checks_privileges: bool) -> i64 {
    // SAFETY: raises an error for an OID that is not that of a sequence.
    unsafe { nextval_internal(sequence, checks_privileges) }
}

/// PostgreSQL's `setval`, which locks the sequence and checks privileges.
pub fn set_value(sequence: Oid, value: i64, is_called: bool) {
    let setval = pg_sys::F_SETVAL_REGCLASS_INT8_BOOL.into();
    // SAFETY: these are the function's argument types, which are passed by value.
    unsafe {
        pg_sys::OidFunctionCall3Coll(setval, pg_sys::InvalidOid, sequence.into(), value.into(), is_called.into())
    };
}

/// DISCARD SEQUENCES.
pub fn discard() {
    // SAFETY: frees only this session's cache.
    unsafe { ResetSequenceCaches() };
}

pub fn state(sequence: Oid) -> State {
    update_fork(sequence, ForkNumber::MAIN_FORKNUM, |_| None)
}

/// Replaces the state atomically, if its last value is the expected one. Not transactional.
pub fn compare_and_set(sequence: Oid, expected: i64, new: State) {
    update_fork(sequence, ForkNumber::MAIN_FORKNUM, |old| (old.is_called && old.last_value == expected).then_some(new));
}

/// Sets the state, and the one that an unlogged sequence has after a crash. Transactional only if the transaction has rewritten the sequence.
pub fn initialize(sequence: Oid, state: State) {
    update_fork(sequence, ForkNumber::MAIN_FORKNUM, |_| Some(state));
    if relations::class(sequence).is_some_and(|it| it.relpersistence as u8 == pg_sys::RELPERSISTENCE_UNLOGGED) {
        update_fork(sequence, ForkNumber::INIT_FORKNUM, |_| Some(state));
    }
}

// PRIVATE: [wal] Writes a sequence's page.
// Check: `nextval_internal`, `fill_seq_with_data`.
/// Returns the previous state.
fn update_fork(sequence: Oid, fork: ForkNumber::Type, change: impl FnOnce(State) -> Option<State>) -> State {
    let open = OpenRel::table(sequence, LockMode::NoLock);
    assert!(parameters(sequence).is_some(), "relation is not a sequence");
    let is_init = fork == ForkNumber::INIT_FORKNUM;
    let needs_wal = is_init || open.rel().needs_wal();
    // SAFETY: a sequence has one page with one row of this layout, padded to its alignment. It is accessed under the exclusive content lock.
    unsafe {
        let mode = pg_sys::ReadBufferMode::RBM_NORMAL;
        let buffer = pg_sys::ReadBufferExtended(open.rel().raw(), fork, 0, mode, std::ptr::null_mut());
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as c_int);
        let page = pg_sys::BufferGetPage(buffer);
        let header = pg_sys::PageGetItem(page, pg_sys::PageGetItemId(page, 1)).cast::<pg_sys::HeapTupleHeaderData>();
        let row = &mut *header.byte_add((*header).t_hoff.into()).cast::<State>();
        let old = *row;
        if let Some(new) = change(old) {
            pg_sys::CritSectionCount += 1;
            (row.last_value, row.log_count, row.is_called) = (new.last_value, new.log_count, new.is_called);
            pg_sys::MarkBufferDirty(buffer);
            if needs_wal {
                pg_sys::log_newpage_buffer(buffer, true);
            }
            pg_sys::CritSectionCount -= 1;
            // Recovery copies this fork without looking at shared buffers.
            if is_init {
                pg_sys::FlushOneBuffer(buffer);
            }
        }
        pg_sys::UnlockReleaseBuffer(buffer);
        old
    }
}

//! Functions of PostgreSQL that raise no ERROR when they are used as they should be, or only in a critical section, declared without pgrx's guard.
//!
//! A change of one row calls them some fifty times, and the guard's `sigsetjmp` takes longer than most of them.

use std::ffi::{c_int, c_void};

use crate::pg_sys::{self, Buffer, Relation};

unsafe extern "C-unwind" {
    pub fn LockBuffer(buffer: Buffer, mode: c_int);
    pub fn ReleaseBuffer(buffer: Buffer);
    pub fn MarkBufferDirty(buffer: Buffer);
    pub fn LWLockAcquire(lock: *mut pg_sys::LWLock, mode: pg_sys::LWLockMode::Type) -> bool;
    pub fn LWLockRelease(lock: *mut pg_sys::LWLock);
    pub fn ConditionVariableBroadcast(variable: *mut pg_sys::ConditionVariable);
    pub fn relation_close(relation: Relation, lock: pg_sys::LOCKMODE);
    pub fn CheckRelationLockedByMe(relation: Relation, lock: pg_sys::LOCKMODE, or_stronger: bool) -> bool;
    pub fn GetCurrentSubTransactionId() -> pg_sys::SubTransactionId;
    pub fn TransactionIdIsCurrentTransactionId(xid: pg_sys::TransactionId) -> bool;
    pub fn RecoveryInProgress() -> bool;
    pub fn TransactionStartedDuringRecovery() -> bool;
    pub fn stack_is_too_deep() -> bool;
    pub fn bms_is_member(member: c_int, set: *const pg_sys::Bitmapset) -> bool;
    pub fn PageAddItemExtended(page: pg_sys::Page, item: *const c_void, len: usize, number: u16, flags: c_int) -> u16;
    pub fn XLogBeginInsert();
    pub fn XLogRegisterData(data: *const c_void, len: u32);
    pub fn XLogRegisterBuffer(block: u8, buffer: Buffer, flags: u8);
    pub fn XLogRegisterBufData(block: u8, data: *const c_void, len: u32);
    pub fn XLogInsert(manager: pg_sys::RmgrId, info: u8) -> pg_sys::XLogRecPtr;
}

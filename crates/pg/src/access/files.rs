//! The files of a relation. Creation and copying follow the heap's access method.

use crate::compat::{self, Locator};
use crate::ffi::externs;
use crate::pg_sys::ForkNumber::{self, INIT_FORKNUM, MAIN_FORKNUM};
use crate::pg_sys::{Datum, Oid};
use crate::{LockMode, OpenRel, Rel, pg_sys, server};
use std::ffi::c_char;

/// The physical size of a fork, or of all forks for `InvalidForkNumber`.
pub fn fork_bytes(table: Rel, fork: ForkNumber::Type) -> u64 {
    let forks = (MAIN_FORKNUM..=INIT_FORKNUM).filter(|each| fork == *each || fork == ForkNumber::InvalidForkNumber);
    // SAFETY: the relation is open, the fork numbers are in range, and only existing forks are measured.
    unsafe {
        let file = compat::smgr(table.raw());
        let blocks = forks.filter(|fork| pg_sys::smgrexists(file, *fork)).map(|fork| pg_sys::smgrnblocks(file, fork));
        blocks.map(|blocks| u64::from(blocks) * u64::from(pg_sys::BLCKSZ)).sum()
    }
}

/// Creates an empty main fork. The init fork of an unlogged relation is logged and synced, because crash recovery copies it.
pub fn create(locator: &Locator, persistence: c_char) {
    // SAFETY: PostgreSQL rejects an invalid persistence or an existing file, and the result is used at once.
    unsafe {
        let file = pg_sys::RelationCreateStorage(*locator, persistence, true);
        if persistence as u8 == pg_sys::RELPERSISTENCE_UNLOGGED {
            pg_sys::smgrcreate(file, INIT_FORKNUM, false);
            compat::log_smgrcreate(locator, INIT_FORKNUM);
            pg_sys::smgrimmedsync(file, INIT_FORKNUM);
        }
    }
}

/// Copies all forks, and drops the old files at commit.
///
/// # Safety
/// The table must be locked exclusively, and its catalog row must get the new locator.
pub unsafe fn relocate(table: Rel, locator: &Locator) {
    let persistence = table.persistence();
    // SAFETY: the exclusive lock prevents changes between the flush and the copy. The source is reopened for each call.
    unsafe {
        pg_sys::FlushRelationBuffers(table.raw());
        let target = pg_sys::RelationCreateStorage(*locator, persistence, true);
        let copy = |fork| pg_sys::RelationCopyStorage(compat::smgr(table.raw()), target, fork, persistence);
        copy(MAIN_FORKNUM);
        for fork in MAIN_FORKNUM + 1..=INIT_FORKNUM {
            if pg_sys::smgrexists(compat::smgr(table.raw()), fork) {
                pg_sys::smgrcreate(target, fork, false);
                if table.is_logged() || (persistence as u8 == pg_sys::RELPERSISTENCE_UNLOGGED && fork == INIT_FORKNUM) {
                    compat::log_smgrcreate(locator, fork);
                }
                copy(fork);
            }
        }
        pg_sys::RelationDropStorage(table.raw());
    }
}

/// Locks a table exclusively and removes all its blocks. A rollback does not restore them.
pub fn truncate(table: Oid) {
    let table = OpenRel::table(table, LockMode::AccessExclusive);
    // SAFETY: the relation is open, and the lock excludes other users of its buffers.
    unsafe { pg_sys::RelationTruncate(table.rel().raw(), 0) }
}

/// Gives an empty file one zeroed block, unless another backend just did.
pub fn ensure_first_block(table: Rel) {
    let (lock, mode) = (LockMode::Exclusive.raw(), pg_sys::ReadBufferMode::RBM_NORMAL);
    // SAFETY: the relation is open, and the extension lock prevents a concurrent extension.
    unsafe {
        pg_sys::LockRelationForExtension(table.raw(), lock);
        if table.physical_blocks() == 0 {
            let new = pg_sys::InvalidBlockNumber;
            pg_sys::ReleaseBuffer(pg_sys::ReadBufferExtended(
                table.raw(),
                MAIN_FORKNUM,
                new,
                mode,
                std::ptr::null_mut(),
            ));
        }
        pg_sys::UnlockRelationForExtension(table.raw(), lock);
    }
}

/// Locks a table exclusively, and creates its TOAST relation if it needs one.
pub fn create_toast_relation(table: Rel) {
    // SAFETY: PostgreSQL opens and locks the table itself, and a null datum means no options.
    unsafe {
        externs::NewHeapCreateToastTable(table.oid(), Datum::null(), LockMode::AccessExclusive.raw(), Oid::INVALID)
    };
    server::next_command();
}

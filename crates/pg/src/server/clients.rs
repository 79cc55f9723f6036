//! The client connections of this server.

use crate::compat::workers::session_status;
use crate::pg_sys;
use std::ffi::{CStr, CString};

pub struct Client {
    pub application: CString,
    /// Between transactions.
    pub is_idle: bool,
    pub pid: i32,
    pub statement_start: pg_sys::TimestampTz,
}

/// What a backend can be blocked on indefinitely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Lock,
    Standby,
    Extension,
}

impl Client {
    /// At this moment, not that of [`list`].
    pub fn wait(&self) -> Option<Wait> {
        const CLASS_MASK: u32 = 0xFF00_0000;
        // SAFETY: a PGPROC stays in shared memory after its process has exited. Both fields are aligned words.
        let (event, standby_state) = unsafe {
            let process = Some(pg_sys::BackendPidGetProc(self.pid)).filter(|process| !process.is_null())?;
            (
                (&raw const (*process).wait_event_info).read_volatile(),
                (&raw const (*process).syncRepState).read_volatile(),
            )
        };
        match event & CLASS_MASK {
            pg_sys::PG_WAIT_LOCK => Some(Wait::Lock),
            pg_sys::PG_WAIT_EXTENSION => Some(Wait::Extension),
            _ => (standby_state == pg_sys::SYNC_REP_WAITING as i32).then_some(Wait::Standby),
        }
    }
}

/// Only in a transaction.
pub fn list() -> Vec<Client> {
    // SAFETY: the transaction's snapshot has this many entries, each with a terminated copy of the application name.
    unsafe {
        (1..=pg_sys::pgstat_fetch_stat_numbackends())
            .filter_map(|index| session_status(index).as_ref())
            .filter(|status| status.st_backendType == pg_sys::BackendType::B_BACKEND)
            .map(|status| Client {
                application: CStr::from_ptr(status.st_appname).into(),
                is_idle: status.st_state == pg_sys::BackendState::STATE_IDLE,
                pid: status.st_procpid,
                statement_start: status.st_activity_start_timestamp,
            })
            .collect()
    }
}

/// Whether `max_connections` allows this many more.
pub fn has_free_slots(count: i32) -> bool {
    // SAFETY: counts a shared list under its spinlock. The count is positive, as the function asserts.
    count <= 0
        || unsafe {
            #[cfg(feature = "pg15")]
            let result = pg_sys::HaveNFreeProcs(count);
            #[cfg(not(feature = "pg15"))]
            let result = pg_sys::HaveNFreeProcs(count, &mut 0);
            result
        }
}

/// Only in a transaction. Needs no database.
pub fn is_superuser(role: &CStr) -> bool {
    // SAFETY: lookups in a shared catalog, by a terminated name. An invalid OID is no superuser's.
    unsafe { pg_sys::superuser_arg(pg_sys::get_role_oid(role.as_ptr(), true)) }
}

// PRIVATE: [layout] Takes the first `max_connections` entries of `allProcs` for clients, and their latch owners for
// live processes.
// Check: `InitProcGlobal`, `ProcKill`.
/// The roles of the clients that have logged in. Takes no lock, so it is an estimate.
pub fn login_roles() -> Vec<pg_sys::Oid> {
    // SAFETY: the first `max_connections` entries of the shared array are those of clients. Both fields are aligned words.
    let read = |index| unsafe {
        let process = (*pg_sys::ProcGlobal).allProcs.add(index);
        // Before PostgreSQL 17, `pid` is not cleared at exit.
        ((&raw const (*process).procLatch.owner_pid).read_volatile(), (&raw const (*process).roleId).read_volatile())
    };
    let all = (0..super::max_connections() as usize).map(read);
    all.filter(|(pid, role)| *pid != 0 && *role != pg_sys::InvalidOid).map(|(_, role)| role).collect()
}

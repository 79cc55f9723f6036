//! Reads `pg_control`, also before shared memory exists.

use crate::pg_sys;

/// The settings with which the server last ran. A standby's file has those of its primary.
#[derive(Clone, Copy)]
pub struct RecordedLimits {
    pub max_connections: i32,
    pub max_prepared_transactions: i32,
}

pub fn recorded_limits() -> RecordedLimits {
    // The server has verified the checksum at its start, before it loads libraries.
    let mut is_intact = false;
    // SAFETY: `DataDir` is set before libraries are loaded. The function returns a palloc'd copy, or raises an error.
    unsafe {
        let file = pg_sys::get_controlfile(pg_sys::DataDir, &mut is_intact);
        let max_connections = (*file).MaxConnections;
        let max_prepared_transactions = (*file).max_prepared_xacts;
        pg_sys::pfree(file.cast());
        RecordedLimits { max_connections, max_prepared_transactions }
    }
}

//! Divides `maintenance_work_mem` among the processes that build stripes.

use crate::pg::server::core_settings;
use orochi_encoding::Limits;

/// The least that a process gets. It holds the stripe of nearly every segment without compressed or out-of-line values.
const MIN_BYTES: usize = 16 << 20;
/// More would exceed the size limit of stripes.
const MAX_BYTES: usize = 160 << 20;

/// The memory of one process, in bytes.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub struct Budget(usize);

fn setting_bytes() -> usize {
    core_settings::maintenance_work_mem_kb() as usize * 1024
}

/// The number of workers that the memory allows beside a leader.
pub fn max_workers() -> usize {
    (setting_bytes() / MIN_BYTES).saturating_sub(1)
}

impl Budget {
    fn new(bytes: usize) -> Self {
        Self(bytes.clamp(MIN_BYTES, MAX_BYTES))
    }

    pub fn whole() -> Self {
        Self::shared_by(1)
    }

    pub fn shared_by(processes: usize) -> Self {
        Self::new(setting_bytes() / processes)
    }

    /// That of a session that has not changed the setting, such as the job's.
    pub fn configured() -> Self {
        Self::new(core_settings::configured_maintenance_work_mem_kb() as usize * 1024)
    }

    /// The bytes of detoasted values that are added to a stripe at once.
    pub fn step_bytes(self) -> usize {
        self.0 / 32
    }

    /// Leaves room for a step, and for encoding a vector.
    pub fn limits(self) -> Limits {
        let most = Limits::default();
        Limits { vector_bytes: most.vector_bytes.min(self.0 / 16), stripe_bytes: self.0 / 5 * 4, ..most }
    }
}

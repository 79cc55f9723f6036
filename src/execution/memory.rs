//! The server-wide memory budget of vectorized nodes.
//!
//! A node may always use `work_mem` times `hash_mem_multiplier`. If nobody has set `work_mem`, it may borrow more from the budget,
//! but never more than it leaves to the others. A node that is refused spills, so none waits for memory.

use super::settings;
use crate::monitor::metrics::MetricRow;
use crate::pg::compat;
use crate::pg::memory::hash_mem_bytes;
use crate::pg::pg_sys::{self, GucSource};
use crate::pg::server::shmem::Area;
use crate::pg::server::{memory_limit, process};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The default budget is this fraction of the memory that `shared_buffers` leaves.
const DEFAULT_DIVISOR: usize = 4;
/// A plan has several nodes and processes, so each expects this fraction of the budget.
const EXPECTED_DIVISOR: usize = 8;
/// Shared memory segments grow geometrically, and PostgreSQL's own nodes need some too.
const SEGMENT_DIVISOR: usize = 4;

/// Borrowed bytes: all, and those of them that may move to dynamic shared memory.
#[derive(Default)]
struct Loans([AtomicUsize; 2]);

/// Created at server start.
pub struct Budget {
    loans: Loans,
    default_bytes: usize,
    /// What parallel-aware nodes may borrow together. Containers often have only 64 MB in `/dev/shm`.
    segment_bytes: usize,
}

pub static AREA: Area<Budget> = Area::new(c"orochi query memory");
/// What this process has borrowed.
static OWN_LOANS: Loans = Loans([const { AtomicUsize::new(0) }; 2]);

impl Default for Budget {
    fn default() -> Self {
        // SAFETY: reads a setting that is fixed before shared memory is created.
        let buffers = unsafe { pg_sys::NBuffers } as usize * pg_sys::BLCKSZ as usize;
        let available =
            memory_limit::current().map_or(0, |limit| limit.bytes.min(memory_limit::address_space()) as usize);
        Self {
            loans: Loans::default(),
            default_bytes: available.saturating_sub(buffers) / DEFAULT_DIVISOR,
            segment_bytes: memory_limit::dynamic_shared_memory() as usize / SEGMENT_DIVISOR,
        }
    }
}

impl Budget {
    /// `None` if this session may not borrow.
    fn available() -> Option<&'static Self> {
        thread_local!(static WORK_MEM: *mut pg_sys::config_generic = compat::workers::find_setting(c"work_mem"));
        // SAFETY: the records of built-in settings are static.
        let source = WORK_MEM.with(|setting| unsafe { setting.as_ref() }.map(|setting| setting.source));
        AREA.get().filter(|_| source == Some(GucSource::PGC_S_DEFAULT))
    }

    fn bytes(&self) -> usize {
        settings::query_memory_bytes().unwrap_or(self.default_bytes)
    }
}

/// A source of metrics.
pub fn measure(rows: &mut Vec<MetricRow>) {
    let Some(budget) = AREA.get() else { return };
    rows.push(MetricRow::new("query_memory_limit_bytes", budget.bytes() as f64, "Memory budget of vectorized nodes."));
    let used = budget.loans.0[0].load(Relaxed) as f64;
    rows.push(MetricRow::new(
        "query_memory_used_bytes",
        used,
        "Memory that vectorized nodes have borrowed from the budget.",
    ));
}

/// The bytes that a node can expect in each process. For planning and for sizing buffers; nothing is reserved.
pub fn expected_limit() -> usize {
    hash_mem_bytes().saturating_add(Budget::available().map_or(0, Budget::bytes) / EXPECTED_DIVISOR)
}

/// The memory that one node may use in this process. Dropping it returns the memory to the budget.
#[derive(Debug, Default)]
pub struct Reservation {
    guaranteed: Option<usize>,
    /// As in [`Loans`].
    borrowed: [usize; 2],
}

impl Reservation {
    /// Whether the node may hold `bytes` in total. If not, it must spill. Never waits.
    pub fn allows(&mut self, bytes: usize) -> bool {
        self.borrow(bytes, false)
    }

    /// The same for data that will be copied to dynamic shared memory.
    pub fn allows_shared(&mut self, bytes: usize) -> bool {
        self.borrow(bytes, true) && self.allows(bytes)
    }

    fn borrow(&mut self, bytes: usize, is_shared: bool) -> bool {
        let pool = usize::from(is_shared);
        let needed = bytes.saturating_sub(*self.guaranteed.get_or_insert_with(hash_mem_bytes));
        if needed <= self.borrowed[pool] {
            return true;
        }
        let Some(budget) = Budget::available() else { return false };
        let capacity = if is_shared { budget.segment_bytes } else { budget.bytes() };
        let more = needed - self.borrowed[pool];
        let lend = |used: usize| used.checked_add(more).filter(|used| needed <= capacity.saturating_sub(*used));
        process::at_exit_once(repay_all);
        if budget.loans.0[pool].try_update(Relaxed, Relaxed, lend).is_err() {
            return false;
        }
        OWN_LOANS.0[pool].fetch_add(more, Relaxed);
        self.borrowed[pool] = needed;
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        repay(self.borrowed);
    }
}

fn repay(amounts: [usize; 2]) {
    let Some(budget) = AREA.get() else { return };
    for ((all, own), amount) in budget.loans.0.iter().zip(&OWN_LOANS.0).zip(amounts) {
        let amount = amount.min(own.load(Relaxed));
        if amount > 0 {
            own.fetch_sub(amount, Relaxed);
            all.fetch_sub(amount, Relaxed);
        }
    }
}

/// A process that exits with FATAL may not drop its nodes.
fn repay_all() {
    repay([usize::MAX; 2]);
}

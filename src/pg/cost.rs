//! Costs of scans of an index of ours that gives rows in an order.

use super::{OpenRel, Rel};
use pgrx::pg_sys::{self, IndexPath};

/// What a scan costs.
pub struct Estimate {
    pub startup: f64,
    pub total: f64,
    pub pages: f64,
}

impl Estimate {
    /// A scan that cannot be done.
    pub const IMPOSSIBLE: Self = Self { startup: f64::MAX / 1e10, total: f64::MAX / 1e10, pages: 0.0 };
}

/// An index that is to be scanned in an order.
pub struct OrderedIndex {
    open: OpenRel,
    tuples: f64,
    space: pg_sys::Oid,
}

/// The index of a path; `None` if no order is asked of it, and then the path is not to be taken.
///
/// # Safety
/// `path` must be what core passes to `amcostestimate`.
pub unsafe fn ordered_index(path: *mut IndexPath) -> Option<OrderedIndex> {
    // SAFETY: the caller's promise; the planner holds a lock on the index.
    unsafe {
        if (*path).indexorderbys.is_null() {
            super::compat::disable(&mut (*path).path);
            return None;
        }
        let info = &*(*path).indexinfo;
        Some(OrderedIndex { open: OpenRel::locked(info.indexoid)?, tuples: info.tuples, space: info.reltablespace })
    }
}

impl OrderedIndex {
    pub fn rel(&self) -> Rel {
        self.open.rel()
    }

    pub fn tuples(&self) -> f64 {
        self.tuples
    }

    /// A scan that compares so many vectors, of so many numbers each, before the first row comes. Their pages are mostly in memory, for all scans pass by the same ones.
    pub fn estimate(&self, vectors: f64, numbers: f64, pages: f64) -> Estimate {
        // SAFETY: settings of this process, and a tablespace that is there.
        unsafe {
            let mut random = 0.0;
            pg_sys::get_tablespace_page_costs(self.space, &mut random, std::ptr::null_mut());
            let visited = vectors.min(pages);
            let startup = visited * random / 10.0 + vectors * pg_sys::cpu_operator_cost * (1.0 + numbers / 100.0);
            Estimate { startup, total: startup + self.tuples * pg_sys::cpu_index_tuple_cost, pages: visited }
        }
    }
}

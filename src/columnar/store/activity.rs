//! Records the transaction's activity on columnar tables for end-of-transaction processing.

use crate::pg::error::OrochiError;
use crate::pg::server::process;
use crate::pg::transaction::ids::Xid;
use crate::workers::mover_xids::{self, MoverXidGuard};
use std::cell::{Cell, RefCell};

thread_local! {
    /// Whether the transaction needs cleanup at its end. Most do not, and pay only for this test.
    static TOUCHED: Cell<bool> = const { Cell::new(false) };
    /// Whether it has written, updated or deleted rows, so that there may be work for the mover.
    static CHANGED: Cell<bool> = const { Cell::new(false) };
    /// The published id of the transaction in which this process moves rows.
    static PUBLISHED: RefCell<Vec<MoverXidGuard>> = const { RefCell::new(Vec::new()) };
}

/// Records that the transaction changes rows of columnar tables.
#[inline]
pub fn note_change() {
    TOUCHED.set(true);
    CHANGED.set(true);
}

/// Requests cleanup at the end of the transaction.
#[inline]
pub fn touch() {
    TOUCHED.set(true);
}

/// Whether the transaction needs cleanup at its end.
#[inline]
pub fn is_touched() -> bool {
    TOUCHED.get()
}

/// Publishes this transaction as a mover until it ends, so that NOWAIT and SKIP LOCKED can recognize its row locks.
pub fn publish_move() -> Result<(), OrochiError> {
    if PUBLISHED.with_borrow(Vec::is_empty) {
        touch();
        let guard =
            mover_xids::publish(Xid::current().raw()).map_err(|error| OrochiError::Internal(error.to_string()))?;
        PUBLISHED.with_borrow_mut(|published| published.push(guard));
    }
    Ok(())
}

/// Whether this transaction has moved rows. A parallel worker cannot tell, and returns true while any mover is active.
pub fn has_moved() -> bool {
    PUBLISHED.with_borrow(|published| !published.is_empty()) || (process::is_parallel_worker() && mover_xids::any())
}

/// Call when the transaction ends. True if it changed rows.
pub fn forget() -> bool {
    PUBLISHED.with_borrow_mut(Vec::clear);
    TOUCHED.set(false);
    CHANGED.replace(false)
}

//! Records the transaction's activity on columnar tables for end-of-transaction processing.

use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::process;
use crate::workers::mover_xids::{self, MoverXidGuard};
use std::cell::{Cell, RefCell};

thread_local! {
    /// Whether the transaction has done anything that its end concerns. Most have not, and pay for this look only.
    static TOUCHED: Cell<bool> = const { Cell::new(false) };
    /// Whether it has written, updated or deleted rows, so that there may be work for the mover.
    static CHANGED: Cell<bool> = const { Cell::new(false) };
    /// The transaction in which this process moves rows, as others see it.
    static PUBLISHED: RefCell<Vec<MoverXidGuard>> = const { RefCell::new(Vec::new()) };
}

/// Notes that the transaction changes rows of columnar tables.
#[inline]
pub fn note_change() {
    TOUCHED.set(true);
    CHANGED.set(true);
}

/// Makes the end of the transaction known to what is to be forgotten then.
#[inline]
pub fn touch() {
    TOUCHED.set(true);
}

/// Whether the end of the transaction concerns anybody.
#[inline]
pub fn is_touched() -> bool {
    TOUCHED.get()
}

/// Publishes the transaction id under which rows are about to be locked, until the transaction ends: whoever must not wait
/// for row locks can then tell the mover's.
pub fn publish_move() -> Result<(), OrochiError> {
    if PUBLISHED.with_borrow(Vec::is_empty) {
        touch();
        // SAFETY: the mover runs in a transaction.
        let guard = mover_xids::publish(unsafe { pg_sys::GetCurrentTransactionId() })
            .map_err(|error| OrochiError::Internal(error.to_string()))?;
        PUBLISHED.with_borrow_mut(|published| published.push(guard));
    }
    Ok(())
}

/// True if the current transaction has moved rows. A parallel worker does not know what its leader has done, so there it is true while anybody's has.
pub fn has_moved() -> bool {
    PUBLISHED.with_borrow(|published| !published.is_empty()) || (process::is_parallel_worker() && mover_xids::any())
}

/// The transaction is over; true if it has changed rows.
pub fn forget() -> bool {
    PUBLISHED.with_borrow_mut(Vec::clear);
    TOUCHED.set(false);
    CHANGED.replace(false)
}

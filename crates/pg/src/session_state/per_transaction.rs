//! A value that only the transaction that stored it can see.

use crate::compat;
use crate::pg_sys::LocalTransactionId;
use std::cell::{Cell, RefCell};
use std::thread::LocalKey;

/// Each top-level transaction starts with `T::default()`. A rollback to a savepoint keeps the value.
///
/// An old value is dropped at the next access, so it must not own anything of PostgreSQL.
#[derive(Default)]
pub struct PerTransaction<T> {
    transaction: Cell<LocalTransactionId>,
    value: RefCell<T>,
}

impl<T: Default> PerTransaction<T> {
    /// `access` must not use the same cell. Raises nothing by itself.
    pub fn with<R>(cell: &'static LocalKey<Self>, access: impl FnOnce(&mut T) -> R) -> R {
        let current = compat::local_transaction_id();
        cell.with(|cell| {
            if cell.transaction.replace(current) != current {
                cell.value.take();
            }
            access(&mut cell.value.borrow_mut())
        })
    }

    pub fn set(cell: &'static LocalKey<Self>, value: T) {
        Self::with(cell, |stored| *stored = value);
    }

    pub fn get(cell: &'static LocalKey<Self>) -> T
    where
        T: Clone,
    {
        Self::with(cell, |stored| stored.clone())
    }
}

//! A value that a cell holds until the end of a scope.

use std::cell::{Cell, RefCell};
use std::thread::LocalKey;

/// A `Cell` or a `RefCell`.
pub trait Replace: 'static {
    type Value;

    fn replace(&self, value: Self::Value) -> Self::Value;
}

impl<T: 'static> Replace for Cell<T> {
    type Value = T;

    fn replace(&self, value: T) -> T {
        Cell::replace(self, value)
    }
}

impl<T: 'static> Replace for RefCell<T> {
    type Value = T;

    fn replace(&self, value: T) -> T {
        RefCell::replace(self, value)
    }
}

/// Restores a cell's previous value when it is dropped.
///
/// It must not live across an unguarded call, because an ERROR would skip the drop.
#[must_use = "the previous value is restored at once"]
pub struct Scoped<C: Replace> {
    cell: &'static LocalKey<C>,
    outer: Option<C::Value>,
}

impl<C: Replace> Scoped<C> {
    pub fn set(cell: &'static LocalKey<C>, value: C::Value) -> Self {
        let outer = cell.with(|cell| cell.replace(value));
        Self { cell, outer: Some(outer) }
    }
}

impl<C: Replace> Drop for Scoped<C> {
    fn drop(&mut self) {
        if let Some(outer) = self.outer.take() {
            self.cell.with(|cell| cell.replace(outer));
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    thread_local! {
        static DEPTH: Cell<u32> = const { Cell::new(0) };
    }

    #[test]
    fn an_error_restores_the_outer_value() {
        let outer = Scoped::set(&DEPTH, 1);
        let failed = std::panic::catch_unwind(|| {
            let _inner = Scoped::set(&DEPTH, 2);
            assert_eq!(DEPTH.get(), 2);
            std::panic::resume_unwind(Box::new("error"));
        });
        assert_eq!(failed.unwrap_err().downcast_ref(), Some(&"error"));
        assert_eq!(DEPTH.get(), 1);
        drop(outer);
        assert_eq!(DEPTH.get(), 0);
    }
}

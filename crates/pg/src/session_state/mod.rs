//! State that a session keeps between calls, in `thread_local!` cells.
//!
//! An error can end a statement or a transaction at any point, and the session goes on. So choose a cell by when its value must end:
//!
//! | The value holds | Use | After an error |
//! |---|---|---|
//! | While a function runs | A plain cell that [`Scoped`] sets | Unwinding restores the outer value |
//! | While a query runs | An entry that the query's memory context removes (`Context::own`) | The abort deletes the context |
//! | Until the transaction ends | [`PerTransaction`] | Later transactions do not see it |
//! | Until the catalogs change | [`CatalogCache`] | The abort invalidates what the transaction had changed |
//! | Until the session ends | A plain cell | It stays, so it must be valid wherever an error can be raised |
//!
//! State that a rollback to a savepoint must undo, whose end has effects, or that an unguarded frame sets, needs
//! [callbacks](crate::transaction::callbacks).

mod catalog_cache;
mod per_transaction;
mod scoped;

pub use catalog_cache::CatalogCache;
pub use per_transaction::PerTransaction;
pub use scoped::{Replace, Scoped};

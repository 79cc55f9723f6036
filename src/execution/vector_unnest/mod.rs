//! VectorUnnest: joins each row of a batch with the results of a LATERAL set-returning function.
//!
//! ```text
//! SELECT sum(item) FROM orders, unnest(items) item;
//!
//! Custom Scan (VectorAggregate)
//!   ->  Custom Scan (VectorUnnest)
//!         Join Type: Inner
//!         Function Call: unnest(orders.items)
//!         ->  Custom Scan (ColumnarScan) on orders
//!               Columns: 1 of 5
//! ```
//!
//! `custom_scan_tlist` is the child's output followed by the function's columns that are used. `custom_exprs` holds the call and
//! the join quals. `custom_private` holds whether the join is a left join, and the [`Field`](function::Field) of each function column.

mod elements;
mod function;
pub(super) mod node;
pub mod planning;
mod state;

pub use node::register;

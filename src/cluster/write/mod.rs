//! Writing to distributed and reference tables, from any node.
//!
//! A statement is planned here, and a node of ours stands in the place of ModifyTable. It has every node that is concerned, this one included, execute a
//! statement for the part that the node has (`part.rs`), which PostgreSQL plans and runs there as for any table.
//!
//! - INSERT: rows are computed here, once, and sent in batches to the node that has their shard ([`shipment`]).
//! - MERGE: each node gets the rows that its own may match ([`merge`]).
//! - UPDATE and DELETE: the same text for all nodes, with values that only this session knows filled in ([`text`]). Those that concern one value of the distribution column are planned once ([`direct`], [`one_shard`]). Rows whose distribution column changes move ([`moves`]).
//! - Other UPDATE and DELETE: the rows and their new values are found here ([`by_rows`]).
//!
//! What cannot be done so is refused when the statement is planned ([`checks`]): no statement changes only what this node has.

mod by_rows;
mod calls;
mod checks;
pub mod colocated;
mod constants;
pub mod copy;
pub mod cursors;
mod direct;
mod key;
mod literal;
mod merge;
mod moves;
mod node;
pub mod one_shard;
mod parcels;
mod parts;
mod plan;
mod returned;
mod run;
mod sent;
mod shipment;
mod subquery;
mod target;
mod text;
mod transition;
mod triggers;
mod views;
mod with;

pub use node::register;
pub use plan::{may_concern, place, take};
pub use target::is_alone;
pub use triggers::leave_out;

//! The chunk guard: a plan node below ModifyTable that checks each row's time before tuple routing and has missing
//! chunks created.

pub(super) mod gate;
mod merge;
pub mod names;
mod node;
mod null_time;
mod plan;
mod triggers;

pub use node::{begun, bind, register};
pub use plan::{add, concerns};

//! The executor and SPI: slots, expressions and nested queries.

mod descriptor;
mod evaluation;
mod exec_node;
mod explain;
pub(super) mod handle;
pub mod index_expressions;
pub mod inherited;
pub mod nested_query;
pub mod output_styles;
pub mod owned_values;
mod query;
pub mod row_feed;
pub mod row_queue;
pub mod select;
mod slot;
mod state;
pub mod trigger_depth;
mod tuplestore;
pub mod values;

#[allow(unused_imports)]
pub use {
    descriptor::Descriptor,
    evaluation::{CompiledExpr, EvalContext},
    exec_node::{CustomNode, ExecNode},
    explain::{Explain, NodeExplain},
    slot::{OwnedSlot, Slot, SlotKind},
    state::{ExecFlags, Executor},
    tuplestore::Tuplestore,
};

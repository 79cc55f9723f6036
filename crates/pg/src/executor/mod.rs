//! The executor and SPI: slots, expressions and nested queries.

pub mod aggregate_context;
mod append;
pub mod client_rows;
mod descriptor;
mod evaluation;
mod exec_node;
mod explain;
pub mod handle;
pub(crate) mod index_expressions;
pub mod interception;
pub mod interrupts;
mod modify_targets;
pub mod output_styles;
pub mod owned_values;
pub mod pass_through;
mod query;
pub mod receiver;
pub mod row_queue;
pub mod set_call;
mod slot;
pub mod staged_statement;
mod state;
pub mod stored_row;
pub mod substatement;
pub mod tables_in_use;
mod tuplestore;
pub mod unary_expression;
pub mod values;

pub use {
    descriptor::Descriptor,
    evaluation::{CompiledExpr, EvalContext},
    exec_node::{CustomNode, ExecNode},
    explain::{Explain, NodeExplain},
    slot::{OwnedSlot, Slot, SlotKind},
    state::{ExecFlags, Executor},
    tuplestore::Tuplestore,
};

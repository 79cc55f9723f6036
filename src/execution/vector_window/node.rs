//! Registration and initialization of VectorWindow.

use super::compile::compile;
use crate::execution::batch_node::{BatchNode, state_of};
use crate::execution::custom_path::PathType;
use crate::execution::vector_sort::operator::State;
use crate::execution::vector_sort::path::OperatorPlan;
use crate::execution::{callbacks, shared_state};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags};

callbacks::computing_node!(c"VectorWindow", State, shared_state::methods, begin, &BATCH_NODE);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &PATH_TYPE.methods,
    state: state_of::<State>,
    always: true,
    aggregates: false,
    fallback_reason: super::planning::fallback_reason,
};

pub static PATH_TYPE: PathType<OperatorPlan> = PathType::new(NAME, &SCAN_METHODS);

fn begin(node: CustomNode, flags: ExecFlags) -> Result<State, OrochiError> {
    State::new(node, flags, |setup| Ok(Box::new(compile(node, setup)?)))
}

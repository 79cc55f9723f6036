//! Registration and initialization of VectorSort.

use super::keys::KeyPlan;
use super::operator::{self, State};
use super::path::OperatorPlan;
use super::plan::SortPlan;
use super::state::Sort;
use crate::execution::batch_node::{BatchNode, state_of};
use crate::execution::custom_path::PathType;
use crate::execution::{callbacks, shared_state};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags};
use crate::pg::node::nodes;

callbacks::computing_node!(c"VectorSort", State, shared_state::methods, begin, &BATCH_NODE);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &PATH_TYPE.methods,
    state: state_of::<State>,
    always: true,
    aggregates: false,
    fallback_reason: |_, _| None,
};

pub static PATH_TYPE: PathType<OperatorPlan> = PathType::new(NAME, &SCAN_METHODS);

fn begin(node: CustomNode, flags: ExecFlags) -> Result<State, OrochiError> {
    State::new(node, flags, |operator::Setup { plan, columns, child, .. }| {
        let plan = SortPlan::decode(nodes!(plan.custom_private));
        // SAFETY: the keys sort the child's batches, and nodes begin in the query's memory context.
        let keys = unsafe { KeyPlan::compile_all(&plan.keys, &columns) };
        Ok(Box::new(Sort::new(plan, keys, child)))
    })
}

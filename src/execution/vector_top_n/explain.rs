//! EXPLAIN output of VectorTopN.

use super::plan;
use super::state::State;
use crate::execution::vector_sort::operator::{Explain, order_suffix};
use crate::pg::executor::{CustomNode, NodeExplain};
use crate::pg::node::nodes;

pub fn explain(state: &State, node: CustomNode, out: NodeExplain) {
    let (scan, lists) = (node.plan(), Explain::new(node, out));
    let (spec, columns) = plan::decode(nodes!(scan.custom_private));
    let keys = columns.iter().map(|column| (column.position, order_suffix(column.descending, column.nulls_first)));
    lists.columns(c"Sort Key", &mut keys.clone());
    match spec {
        plan::TopNSpec::First(rows) => out.integer(c"First Rows", rows.into()),
        plan::TopNSpec::PerGroup(count) => lists.columns(c"First Row of Each", &mut keys.take(count as usize)),
    }
    if out.analyze {
        out.size(c"Memory Usage", state.rows.memory());
        if let Some(search) = &state.nearest {
            out.integer(c"Rows Removed by Distance Bound", search.borrow().skipped as i64);
        }
    }
}

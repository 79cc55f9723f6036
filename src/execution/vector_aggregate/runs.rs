//! Lets scans collapse runs of equal keys if all aggregates are `min` or `max` of integer, date or time columns.

use super::plan::Mode;
use super::shape::Shape;
use super::state::State;
use crate::execution::columnar_scan::lineage::{self, Role};
use crate::pg::executor::CustomNode;
use crate::pg::node::nodes;
use orochi_kernels::aggregate::{Function, Order};

pub fn request(node: CustomNode, state: &State) {
    if let Some(roles) = roles(node, state) {
        lineage::collapse_runs(state.child, &roles);
    }
}

/// The role of each of the child's columns; `None` if an aggregate needs every row.
fn roles(node: CustomNode, state: &State) -> Option<Vec<Role>> {
    let (aggregates, plan) = (&state.table.aggregates, node.plan());
    if state.mode == Mode::Final || !aggregates.are_plain_kernels() {
        return None;
    }
    let needs = aggregates.kernels.iter().map(|call| match call.function() {
        Function::Extreme { greatest, order: Order::Words } => Some(if greatest { Role::Max } else { Role::Min }),
        _ => None,
    });
    let needs: Vec<Role> = needs.collect::<Option<_>>()?;
    let mut roles = vec![Role::Key; state.child_columns];
    for (need, [argument, _]) in needs.into_iter().zip(Shape::decode(nodes!(plan.custom_private))?.calls) {
        let column = lineage::column_of(nodes!(plan.custom_exprs).get(argument?)?)?;
        if !state.keys.contains(&column) {
            let role = roles.get_mut(column)?;
            *role = if *role == Role::Key || *role == need { need } else { Role::MinAndMax };
        }
    }
    Some(roles)
}

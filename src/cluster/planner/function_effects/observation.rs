//! Finds code that may see the rows that its statement has written so far, or has an effect that the next row can see.
//!
//! Every VOLATILE function may, except the built-in and bundled ones that are known to run no query.

use super::domains::DomainCode;
use super::{Effects, aggregate_steps, compiled, default_arguments};
use crate::pg::catalog::{self, Function, Volatility};
use crate::pg::memory::stack;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Oid};

pub fn by_function(function: Oid) -> bool {
    if catalog::is_builtin(function) {
        return function.to_u32() == pg_sys::F_SET_CONFIG
            || compiled::runs_queries(function) && Volatility::of(function) == Volatility::Volatile;
    }
    if Function::get(function).is_aggregate {
        return aggregate_steps(function).any(by_function);
    }
    Volatility::of(function) == Volatility::Volatile && !compiled::is_inert(function)
}

pub fn by_tree(tree: NodeRef) -> bool {
    tree.contains(&mut by_node)
}

/// For one node, without its children.
pub fn by_node(node: NodeRef) -> bool {
    by_calls(node) || DomainCode::checked_by(node).is_some_and(|code| code.observes_changes)
}

/// For the constraints of the domains within a type.
pub fn by_type(kind: Oid) -> bool {
    DomainCode::within(kind).is_some_and(|code| code.observes_changes)
}

/// For the functions of one node, and their default arguments.
pub(super) fn by_calls(node: NodeRef) -> bool {
    stack::check_depth();
    node.functions().into_iter().any(by_function) || default_arguments(node).is_some_and(by_tree)
}

pub(super) fn is_drawn_value_reader(function: Oid) -> bool {
    [pg_sys::F_CURRVAL, pg_sys::F_LASTVAL].contains(&function.to_u32())
}

/// Whether a function may call `currval` or `lastval`, whose result changes when the next row draws from a sequence.
pub fn function_reads_drawn_values(function: Oid) -> bool {
    is_drawn_value_reader(function) || catalog::is_user_defined(function) && Effects::of(function).reads_drawn_values
}

/// The same for an expression.
pub fn reads_drawn_values(tree: NodeRef) -> bool {
    tree.contains(&mut |node| node.functions().into_iter().any(function_reads_drawn_values))
}

//! Which classes of expressions nodes evaluate for the rows that they modify.

use super::locality::NonLocal;
use super::{tree, volatile};
use crate::cluster::participant::relay;
use crate::cluster::planner::deparse::operators;
use crate::cluster::planner::shippable::{self, Shippability};
use crate::pg::catalog::{self, BuiltinType, Function, TypeKind};
use crate::pg::node::{Nil, NodeRef, Ref, View, children, items, set};
use crate::pg::pg_sys::Query;

/// Describes the first part of a tree that is more restricted than `limit`.
pub fn obstacle(tree: NodeRef, limit: Shippability) -> Option<String> {
    let mut found =
        operators::unshippable(tree).map(|construct| format!("{construct} with an operator outside pg_catalog"));
    // From cluster version 2 on, fragments run with the client's styles.
    let has_same_styles = shippable::has_default_output_styles() || relay::is_available();
    tree.contains(&mut |node| {
        let class = if node.as_var().is_some() { Shippability::Portable } else { shippable::of_node(node) };
        let formats = || {
            class == Shippability::NodeDependent
                || class == Shippability::Formatting && shippable::uses_output_styles(node)
        };
        if class > limit || limit < Shippability::NodeDependent && volatile::node_observes_changes(node) {
            found = Some(describe(node));
        } else if !has_same_styles && formats() {
            found = Some(describe(node) + " with this DateStyle, IntervalStyle or extra_float_digits");
        }
        found.is_some()
    });
    found
}

fn describe(node: NodeRef) -> String {
    let function = node.functions().into_iter().max_by_key(|function| shippable::of_function(*function));
    function.map_or_else(|| "an expression".into(), |function| format!("{}()", Function::get(function).name))
}

/// A copy of a statement without what is not in its fragments: policies, and top-level relations that are sent as rows.
pub fn shipped_part(statement: Ref<Query>, broadcast: &[NonLocal]) -> Ref<Query> {
    let copy = statement.copy();
    broadcast.iter().for_each(|relation| tree::replace_entry(copy, relation.index, tree::blank_entry()));
    tree::all_entries(copy).for_each(|entry| set!(entry, securityQuals = Nil));
    copy
}

/// Whether a statement has the same fragment in every execution.
pub fn is_static(statement: Ref<Query>) -> bool {
    let shipped = shipped_part(statement, &[]).node();
    statement.withCheckOptions.is_null()
        && !shipped.contains(&mut |node| matches!(node.view(), View::Param(_) | View::SubLink(_)))
        && obstacle(shipped, Shippability::Portable).is_none()
        && !returns_pseudo_type(statement)
}

/// Anonymous records and `void` cannot be read from text.
pub fn returns_pseudo_type(statement: Ref<Query>) -> bool {
    let mut returned = items!(statement.returningList, TargetEntry);
    returned.any(|entry| is_pseudo_type(entry.value()))
}

pub fn is_pseudo_type(value: NodeRef) -> bool {
    TypeKind::of(value.result_type()) == TypeKind::Pseudo
}

/// Whether a tree calls a user function that may run queries.
pub fn calls_user_code(tree: NodeRef) -> bool {
    let is_user_code =
        |function| !catalog::is_builtin(function) && shippable::of_function(function) > Shippability::Random;
    tree.contains(&mut |node| node.functions().into_iter().any(is_user_code) || volatile::node_observes_changes(node))
}

/// Whether RETURNING uses anonymous records of joined relations, such as the whole row of a subquery.
pub fn returns_joined_records(statement: Ref<Query>) -> bool {
    children!(statement.returningList).into_iter().flat_map(tree::columns).any(|column| is_record(column.node()))
}

pub fn is_record(value: NodeRef) -> bool {
    [BuiltinType::Record.oid(), BuiltinType::RecordArray.oid()].contains(&value.result_type())
}

/// A value as it passes through a node and back. Only this backend can interpret an anonymous record, so that travels as its bytes.
pub fn in_transit(value: NodeRef) -> NodeRef {
    if is_record(value) { tree::relabeled(value, BuiltinType::Bytea.oid()) } else { value }
}

//! Restores a SET list to the form that the parser produced.
//!
//! The rewriter sorts assignments by column number and merges those of one column: `a[1] = x, a[2] = y` becomes one nested
//! expression. The deparser would print only the outermost of these, and would pair the columns of `(b, a) = (SELECT ...)` with the
//! subquery's outputs in table order.

use crate::pg::compat::{int_list, list_of_ints};
use crate::pg::node::{NodeRef, list_of};
use crate::pg::pg_sys::{CoerceToDomain, FieldStore, List, NodeTag, Param, ParamKind, SubscriptingRef, TargetEntry};
use std::ptr::null_mut;

/// The low bits of a multi-column parameter number the subquery's output; the high bits number the subquery.
const OUTPUT_BITS: i32 = 0xffff;

/// One entry per assignment, in an order with the effect of the original one.
pub fn restore(entries: Vec<NodeRef>) -> *mut List {
    let mut ordered = Vec::new();
    for (entry, value) in entries.into_iter().filter_map(with_value) {
        // Assignments to one column may overlap, so each stays after the multi-column assignment that preceded it.
        // Junk entries hold the subqueries and come last.
        let mut position = if entry.resjunk { i32::MAX } else { 0 };
        for assignment in split(value) {
            let output = subquery_output(assignment);
            position = output.map_or(position, |output| output | OUTPUT_BITS);
            // SAFETY: a copy of a well-formed entry, whose new child comes from a handle.
            let entry = unsafe { NodeRef::alloc(TargetEntry { expr: assignment.raw(), ..entry }) };
            ordered.push((output.unwrap_or(position), entry));
        }
    }
    ordered.sort_by_key(|(position, _)| *position);
    list_of(ordered.into_iter().map(|(_, entry)| entry))
}

fn with_value(entry: NodeRef) -> Option<(TargetEntry, NodeRef)> {
    let entry = entry.get::<TargetEntry>()?;
    // SAFETY: a child of a handle's node.
    Some((entry, unsafe { NodeRef::new(entry.expr) }?))
}

/// The assignment to elements or fields that `value` is. A domain check around it is dropped: the remote parser adds it again.
fn partial_assignment(value: NodeRef) -> Option<NodeRef> {
    // SAFETY: a child of a handle's node.
    let value = value.get::<CoerceToDomain>().and_then(|check| unsafe { NodeRef::new(check.arg) }).unwrap_or(value);
    let assigns_element = value.get::<SubscriptingRef>().is_some_and(|element| !element.refassgnexpr.is_null());
    (assigns_element || value.tag() == NodeTag::T_FieldStore).then_some(value)
}

/// The assignments that were merged into `value`, first to last.
fn split(value: NodeRef) -> Vec<NodeRef> {
    let (mut parts, mut rest) = (Vec::new(), Some(value));
    while let Some(merged) = rest.take().and_then(partial_assignment) {
        // SAFETY: the new nodes reuse the children of a handle's node. The deparser ignores the input of an assignment, and the
        // tree walkers accept null there.
        unsafe {
            if let Some(element) = merged.get::<SubscriptingRef>() {
                parts.push(NodeRef::alloc(SubscriptingRef { refexpr: null_mut(), ..element }));
                rest = NodeRef::new(element.refexpr);
            } else if let Some(store) = merged.get::<FieldStore>() {
                for (new, field) in NodeRef::members(store.newvals).into_iter().zip(int_list(store.fieldnums)).rev() {
                    let (newvals, fieldnums) = (list_of([new]), list_of_ints([field]));
                    parts.push(NodeRef::alloc(FieldStore { arg: null_mut(), newvals, fieldnums, ..store }));
                }
                rest = NodeRef::new(store.arg);
            }
        }
    }
    parts.reverse();
    if parts.is_empty() { vec![value] } else { parts }
}

/// The parameter number, if a single assignment takes its value from `(...) = (SELECT ...)`.
fn subquery_output(mut value: NodeRef) -> Option<i32> {
    while let Some(assignment) = partial_assignment(value) {
        // SAFETY: children of a handle's node.
        value = unsafe {
            match assignment.get::<FieldStore>() {
                Some(store) => NodeRef::members(store.newvals).pop()?,
                None => NodeRef::new(assignment.get::<SubscriptingRef>()?.refassgnexpr)?,
            }
        };
    }
    let parameter = value.without_implicit_casts().get::<Param>()?;
    (parameter.paramkind == ParamKind::PARAM_MULTIEXPR).then_some(parameter.paramid)
}

//! Restores a SET list to the form that the parser produced.
//!
//! The rewriter sorts assignments by column number and merges those of one column: `a[1] = x, a[2] = y` becomes one nested
//! expression. The deparser would print only the outermost of these, and would pair the columns of `(b, a) = (SELECT ...)` with the
//! subquery's outputs in table order.

use crate::pg::node::{Nil, NodeList, NodeRef, View, child, children, copy_with, nodes};
use crate::pg::pg_sys::{CoerceToDomain, ParamKind, SubscriptingRef, TargetEntry};

/// The low bits of a multi-column parameter number the subquery's output; the high bits number the subquery.
const OUTPUT_BITS: i32 = 0xffff;

/// One entry per assignment, in an order with the effect of the original one.
pub fn restore(entries: NodeList) -> NodeList {
    let mut ordered = Vec::new();
    for entry in entries.items::<TargetEntry>() {
        // Assignments to one column may overlap, so each stays after the multi-column assignment that preceded it.
        // Junk entries hold the subqueries and come last.
        let mut position = if entry.resjunk { i32::MAX } else { 0 };
        for assignment in split(entry.value()) {
            let output = subquery_output(assignment);
            position = output.map_or(position, |output| output | OUTPUT_BITS);
            let entry = copy_with!(entry, expr = assignment);
            ordered.push((output.unwrap_or(position), entry));
        }
    }
    ordered.sort_by_key(|(position, _)| *position);
    NodeList::of(ordered.into_iter().map(|(_, entry)| entry))
}

/// The assignment to elements or fields that `value` is. A domain check around it is dropped: the remote parser adds it again.
fn partial_assignment(value: NodeRef) -> Option<NodeRef> {
    let value = value.cast::<CoerceToDomain>().and_then(|check| child!(check.arg)).unwrap_or(value);
    let assigns_element = value.cast::<SubscriptingRef>().is_some_and(|element| !element.refassgnexpr.is_null());
    (assigns_element || matches!(value.view(), View::FieldStore(_))).then_some(value)
}

/// The assignments that were merged into `value`, first to last.
fn split(value: NodeRef) -> Vec<NodeRef> {
    let (mut parts, mut rest) = (Vec::new(), Some(value));
    while let Some(merged) = rest.take().and_then(partial_assignment) {
        // The deparser ignores the input of an assignment, and the tree walkers accept null there.
        match merged.view() {
            View::SubscriptingRef(element) => {
                parts.push(copy_with!(element, refexpr = Nil).node());
                rest = child!(element.refexpr);
            }
            View::FieldStore(store) => {
                for (new, field) in children!(store.newvals).into_iter().zip(nodes!(store.fieldnums).ints()).rev() {
                    parts.push(
                        copy_with!(store, arg = Nil, newvals = [new], fieldnums = NodeList::of_ints([field])).node(),
                    );
                }
                rest = child!(store.arg);
            }
            _ => {}
        }
    }
    parts.reverse();
    if parts.is_empty() { vec![value] } else { parts }
}

/// The parameter number, if a single assignment takes its value from `(...) = (SELECT ...)`.
fn subquery_output(mut value: NodeRef) -> Option<i32> {
    while let Some(assignment) = partial_assignment(value) {
        value = match assignment.view() {
            View::FieldStore(store) => nodes!(store.newvals).iter().next_back()?,
            View::SubscriptingRef(element) => child!(element.refassgnexpr)?,
            _ => return None,
        };
    }
    let parameter = value.without_implicit_casts().as_param()?;
    (parameter.paramkind == ParamKind::PARAM_MULTIEXPR).then_some(parameter.paramid)
}

//! Redirects the uses of sequences, and calls of the large object functions, in the part of a query that this node executes. Statements that are sent to other nodes keep the original calls.

use crate::cluster::sequences::home;
use crate::cluster::session::redirect::builtins::{self, Builtin};
use crate::cluster::session::{object_ids, redirect};
use crate::pg::LockMode;
use crate::pg::catalog::{BuiltinType, RelKind};
use crate::pg::error::OrRaise;
use crate::pg::node::{NodeRef, Ref, View, build, child, items, set};
use crate::pg::pg_sys::{NextValueExpr, Oid, Query};
use pgrx::pg_guard;
use std::ffi::CStr;

/// # Safety
/// `query` must be the planner's argument.
#[pg_guard]
pub unsafe extern "C-unwind" fn apply(query: *mut Query) {
    if redirect::is_member() {
        // SAFETY: the planner may modify its query.
        let query = unsafe { Ref::of(query) };
        object_ids::check_remainder(query).or_raise();
        visit(query.node());
    }
}

/// A redirected copy of an expression.
pub fn expression(original: NodeRef) -> NodeRef {
    let copy = identity_call(original).unwrap_or_else(|| original.copy());
    visit(copy);
    copy
}

/// Edits a tree in place. The rewriter puts the values of identity columns only into target lists and VALUES lists.
pub fn visit(node: NodeRef) -> bool {
    match node.view() {
        View::Var(_) | View::Const(_) | View::Param(_) => return false,
        View::FuncExpr(call) => {
            let builtin = Builtin::find(call.funcid).filter(|it| it.family.is_replaced_late());
            if let Some((builtin, function)) = builtin.and_then(|it| Some((it, it.replacement()?))) {
                redirect::replace_call(call, builtin, function, builtin.family.takes_signature());
            }
        }
        View::TargetEntry(entry) => {
            if let Some(call) = child!(entry.expr).and_then(identity_call) {
                set!(entry, expr = call);
            }
        }
        View::List(list) => {
            for index in 0..list.length {
                if let Some(call) = list.member(index + 1).and_then(identity_call) {
                    // SAFETY: the list holds nodes, and the index is within its length.
                    unsafe { (*list.elements.add(index as usize)).ptr_value = call.raw() };
                }
            }
        }
        View::Query(query) => replace_scans(query),
        _ => {}
    }
    node.any_child(&mut visit)
}

fn identity_call(node: NodeRef) -> Option<NodeRef> {
    let identity = node.cast::<NextValueExpr>()?;
    unchecked_call(c"next_identity", BuiltinType::Int8.oid(), identity.seqid)?.cast_to(identity.typeId)
}

/// The function is declared to take `internal`, so that SQL cannot call it.
fn unchecked_call(name: &CStr, result: Oid, sequence: Oid) -> Option<NodeRef> {
    let function = builtins::internal_function(name, &[BuiltinType::Internal.oid()])?;
    Some(build::call(function, result, &[build::constant(BuiltinType::Regclass.oid(), sequence)]))
}

/// Replaces scans of single-counter sequences, also on their homes, because a scan's lock does not keep the counter from moving.
fn replace_scans(query: Ref<Query>) {
    for (index, entry) in (1..).zip(items!(query.rtable, RangeTblEntry)) {
        if !entry.is_relation()
            || RelKind::new(entry.relkind) != RelKind::SEQUENCE
            || entry.rellockmode != LockMode::AccessShare.raw()
            || home::node_of(entry.relid).is_none()
            || query.node().contains(&mut |node| node.as_var().is_some_and(|it| it.varno == index && it.varattno <= 0))
        {
            continue;
        }
        let Some(call) = unchecked_call(c"scan_sequence", BuiltinType::Record.oid(), entry.relid) else { continue };
        // SAFETY: the function returns the sequence's three columns.
        unsafe { redirect::replace_scan(query, index, call, 3) };
    }
}

/// Refuses to plan a scan of a parked copy. That remains in an inlined function, or with system columns.
#[pg_guard]
pub extern "C-unwind" fn check_scan(sequence: Oid) {
    if home::remote_node_of(sequence).is_some() {
        super::not_redirected(sequence).raise()
    }
}

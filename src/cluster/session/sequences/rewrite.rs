//! Redirects the uses of sequences, and calls of the large object functions, in the part of a query that this node executes. Statements that are sent to other nodes keep the original calls.

use crate::cluster::sequence_home;
use crate::cluster::session::redirect;
use crate::cluster::session::redirect::builtins::{self, Builtin};
use crate::pg::LockMode;
use crate::pg::error::error_fields;
use crate::pg::node::{NodeRef, Ref, build, items};
use crate::pg::pg_sys::{self, FuncExpr, NextValueExpr, NodeTag, Oid, Query, RTEKind, Var};
use pgrx::pg_guard;
use std::ffi::CStr;

/// # Safety
/// `query` must be the planner's argument.
#[pg_guard]
pub unsafe extern "C-unwind" fn apply(query: *mut Query) {
    if redirect::is_member() {
        // SAFETY: the planner may modify its query.
        error_fields::keep(|| unsafe { visit(Ref::of(query).node()) });
    }
}

/// A redirected copy of an expression.
pub fn expression(original: NodeRef) -> NodeRef {
    let copy = identity_call(original).unwrap_or_else(|| original.copy());
    // SAFETY: nothing else refers to the copy.
    unsafe { visit(copy) };
    copy
}

/// # Safety
/// The tree must be modifiable.
pub unsafe fn visit(node: NodeRef) -> bool {
    // SAFETY: the tag proves each cast, and each replacement has the type of its original. The rewriter puts the values of identity columns only into
    // target lists and VALUES lists.
    unsafe {
        match node.tag() {
            NodeTag::T_Var | NodeTag::T_Const | NodeTag::T_Param => return false,
            NodeTag::T_FuncExpr => {
                let builtin = Builtin::find((*node.raw::<FuncExpr>()).funcid).filter(|it| it.family.is_replaced_late());
                if let Some((builtin, function)) = builtin.and_then(|it| Some((it, it.replacement()?))) {
                    redirect::replace_call(node.raw(), builtin, function, builtin.family.takes_signature());
                }
            }
            NodeTag::T_TargetEntry => replace_identity(&raw mut (*node.raw::<pg_sys::TargetEntry>()).expr),
            NodeTag::T_List => {
                let list = &*node.raw::<pg_sys::List>();
                (0..list.length as usize).for_each(|index| replace_identity(list.elements.add(index).cast()));
            }
            NodeTag::T_Query => replace_scans(Ref::of(node.raw())),
            _ => {}
        }
        node.any_child(&mut |child| visit(child))
    }
}

/// # Safety
/// `field` must be a modifiable pointer to a node, or to null.
unsafe fn replace_identity(field: *mut *mut pg_sys::Expr) {
    // SAFETY: the replacement has the same type.
    unsafe { NodeRef::new(*field).and_then(identity_call).into_iter().for_each(|call| *field = call.raw()) }
}

fn identity_call(node: NodeRef) -> Option<NodeRef> {
    let identity = node.cast::<NextValueExpr>()?;
    unchecked_call(c"next_identity", pg_sys::INT8OID, identity.seqid)?.cast_to(identity.typeId)
}

/// The function is declared to take `internal`, so that SQL cannot call it.
fn unchecked_call(name: &CStr, result: Oid, sequence: Oid) -> Option<NodeRef> {
    let function = builtins::internal_function(name, &[pg_sys::INTERNALOID])?;
    Some(build::call(function, result, &[build::constant(pg_sys::REGCLASSOID, sequence)]))
}

/// Replaces scans of single-counter sequences, also on their homes, because a scan's lock does not keep the counter from moving.
///
/// # Safety
/// The query must be modifiable.
unsafe fn replace_scans(query: Ref<Query>) {
    for (index, entry) in (1..).zip(items!(query.rtable, RangeTblEntry)) {
        if entry.rtekind != RTEKind::RTE_RELATION
            || entry.relkind as u8 != pg_sys::RELKIND_SEQUENCE
            || entry.rellockmode != LockMode::AccessShare.raw()
            || sequence_home::node_of(entry.relid).is_none()
            || query
                .node()
                .contains(&mut |node| node.cast::<Var>().is_some_and(|it| it.varno == index && it.varattno <= 0))
        {
            continue;
        }
        let Some(call) = unchecked_call(c"scan_sequence", pg_sys::RECORDOID, entry.relid) else { continue };
        // SAFETY: the function returns the sequence's three columns.
        unsafe { redirect::replace_scan(query, index, call, 3) };
    }
}

/// Refuses to plan a scan of a parked copy. That remains in an inlined function, or with system columns.
#[pg_guard]
pub extern "C-unwind" fn check_scan(sequence: Oid) {
    if sequence_home::remote_node_of(sequence).is_some() {
        error_fields::keep(|| super::not_redirected(sequence).raise())
    }
}

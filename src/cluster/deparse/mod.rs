//! Turns statements into SQL that means the same on every node.
//!
//! PostgreSQL's deparser is written for rules and views: it expects a tree that the rewriter has not touched, and a reader with the
//! author's `search_path`. Neither holds for a shipped statement, so the tree is adapted first.
//!
//! - [`assignments`] undoes what the rewriter does to SET lists.
//! - [`operators`] makes operators explicit where the syntax cannot name their schema.
//! - [`expression`] deparses parts of plans, and [`template`] whole queries. [`verify`] parses the results again in test builds.

pub mod assignments;
pub mod expression;
pub mod operators;
pub mod template;
mod verify;

use crate::pg::compat;
use crate::pg::compat::pointers;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::node::{field, items};
use crate::pg::pg_sys::{self, CmdType, MergeAction, Query};
use crate::pg::{catalog, server};
use std::ffi::CStr;

/// The SQL of a statement. [`operators::unshippable`] must have found nothing in it.
///
/// # Safety
/// `query` must be a rewritten, unplanned statement whose tables are locked.
pub unsafe fn statement(query: *mut Query) -> String {
    // SAFETY: the lists are replaced in a deep copy, which the deparser may also modify.
    unsafe {
        let original = normalize(compat::expand_returning(Ref::of(query)));
        if (*query).querySource != pg_sys::QuerySource::QSRC_ORIGINAL {
            original.walk(|node| node.cast().into_iter().for_each(join_old_first));
        }
        let copy = Ref::of(original.copy().raw::<Query>());
        copy.levels().into_iter().for_each(show_joined_entries);
        copy.levels().into_iter().for_each(|level| name_actual_entries(level.node(), level, 0));
        let query = &mut *copy.raw();
        if query.commandType == CmdType::CMD_UPDATE {
            query.targetList = assignments::restore(NodeRef::members(query.targetList));
        }
        if let Some(conflict) = query.onConflict.as_mut() {
            conflict.onConflictSet = assignments::restore(NodeRef::members(conflict.onConflictSet));
        }
        for action in pointers::<MergeAction>(query.mergeActionList) {
            (*action).targetList = assignments::restore(NodeRef::members((*action).targetList));
        }
        server::with_portable_settings(|| {
            let text = CStr::from_ptr(pg_sys::pg_get_querydef(query, false)).to_string_lossy().into_owned();
            if cfg!(debug_assertions) {
                verify::statement(original, &text);
            }
            text
        })
    }
}

/// A copy of a tree whose text resolves to the same operators and functions on every node.
fn normalize(tree: NodeRef) -> NodeRef {
    let tree = operators::qualify(tree);
    // A cast that was created without DDL propagation exists on one node only, unlike its function.
    tree.walk(|node| {
        if let Some(call) = node.cast::<pg_sys::FuncExpr>().filter(|call| !catalog::is_builtin(call.funcid))
            && call.funcformat != pg_sys::CoercionForm::COERCE_EXPLICIT_CALL
            && !catalog::is_extension_member((pg_sys::ProcedureRelationId, call.funcid))
        {
            // SAFETY: the node belongs to the copy, and the field only says how it is printed.
            unsafe { (*call.raw()).funcformat = pg_sys::CoercionForm::COERCE_EXPLICIT_CALL };
        }
    });
    tree
}

/// The deparser omits entries that the user did not write in FROM, such as the source of an INSERT and the tables that a rule has added.
fn show_joined_entries(query: Ref<Query>) {
    let joined = field!(query.jointree).into_iter().flat_map(|from| items!(from.fromlist, RangeTblRef));
    for entry in joined.filter(|item| item.rtindex != query.resultRelation).filter_map(|item| query.entry(item.rtindex))
    {
        // SAFETY: the entry belongs to a private copy of the statement.
        unsafe { (*entry.raw()).inFromCl |= entry.rtekind != pg_sys::RTEKind::RTE_RESULT };
    }
}

/// The deparser names the entry that the user wrote, which is right for a join. A rule's OLD and NEW have been replaced since.
fn name_actual_entries(node: NodeRef, query: Ref<Query>, depth: u32) {
    if let Some(column) = node.cast::<pg_sys::Var>().filter(|column| column.varlevelsup == depth)
        && query.entry(column.varnosyn.cast_signed()).is_none_or(|entry| entry.rtekind != pg_sys::RTEKind::RTE_JOIN)
    {
        // SAFETY: the tree is the deparser's own copy.
        unsafe {
            ((*column.raw()).varnosyn, (*column.raw()).varattnosyn) = (column.varno.cast_unsigned(), column.varattno)
        };
    }
    node.for_each_child(|child| name_actual_entries(child, query, depth + u32::from(child.cast::<Query>().is_some())));
}

/// The action of a rule has OLD last in FROM, after the LATERAL subqueries that refer to it.
fn join_old_first(query: Ref<Query>) {
    let Some(from) = field!(query.jointree) else { return };
    let mut joined = crate::pg::node::children!(from.fromlist);
    let last = joined.last().and_then(|item| query.entry(item.cast::<pg_sys::RangeTblRef>()?.rtindex));
    if last.is_some_and(|entry| !entry.lateral) {
        joined.rotate_right(1);
        // SAFETY: the query is the deparser's own copy.
        unsafe { (*from.raw()).fromlist = crate::pg::node::list_of(joined) };
    }
}

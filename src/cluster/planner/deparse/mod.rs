//! Turns statements into SQL that means the same on every node.
//!
//! PostgreSQL's deparser is written for rules and views: it expects a tree that the rewriter has not touched, and a reader with the
//! author's `search_path`. Neither holds for a shipped statement, so the tree is adapted first.
//!
//! - [`assignments`] undoes what the rewriter does to SET lists.
//! - [`operators`] makes operators explicit where the syntax cannot name their schema.
//! - [`expression`] deparses parts of plans, and [`template`] whole queries. [`verify`] parses the results again in test builds.

mod assignments;
pub(in crate::cluster) mod expression;
pub(in crate::cluster) mod operators;
pub(in crate::cluster) mod template;
mod verify;

use crate::pg::catalog::{self, Catalog};
use crate::pg::node::{Command, EntryKind, NodeRef, Ref, field, items, nodes, set};
use crate::pg::pg_sys::{self, Query};
use crate::pg::{compat, server};

/// The SQL of a rewritten, unplanned statement whose tables are locked. [`operators::unshippable`] must have found nothing in it.
pub fn query_text(query: Ref<Query>) -> String {
    let original = normalize(compat::expand_returning(query));
    if query.querySource != pg_sys::QuerySource::QSRC_ORIGINAL {
        original.walk(|node| node.cast().into_iter().for_each(join_old_first));
    }
    let copy = original.copy().as_query().unwrap_or_else(|| unreachable!("the copy of a query is not a query"));
    for level in copy.levels() {
        show_joined_entries(level);
        name_actual_entries(level.node(), level, 0);
        restore_assignments(level);
    }
    server::with_portable_settings(|| {
        let text = copy.definition();
        if cfg!(debug_assertions) {
            verify::statement(original, &text);
        }
        text
    })
}

fn restore_assignments(query: Ref<Query>) {
    if query.command() == Command::Update {
        set!(query, targetList = assignments::restore(nodes!(query.targetList)));
    }
    if let Some(conflict) = field!(query.onConflict) {
        set!(conflict, onConflictSet = assignments::restore(nodes!(conflict.onConflictSet)));
    }
    for action in items!(query.mergeActionList, MergeAction) {
        set!(action, targetList = assignments::restore(nodes!(action.targetList)));
    }
}

/// A copy of a tree whose text resolves to the same operators and functions on every node.
fn normalize(tree: NodeRef) -> NodeRef {
    catalog::name_changes::watch(tree);
    let tree = operators::qualify(tree);
    // A cast that was created without DDL propagation exists on one node only, unlike its function.
    tree.walk(|node| {
        if let Some(call) = node.as_func().filter(|call| !catalog::is_builtin(call.funcid))
            && call.funcformat != pg_sys::CoercionForm::COERCE_EXPLICIT_CALL
            && !catalog::is_extension_member(Catalog::Function.object(call.funcid))
        {
            set!(call, funcformat = pg_sys::CoercionForm::COERCE_EXPLICIT_CALL);
        }
    });
    tree
}

/// The deparser omits entries that the user did not write in FROM, such as the source of an INSERT and the tables that a rule has added.
fn show_joined_entries(query: Ref<Query>) {
    let joined = field!(query.jointree).into_iter().flat_map(|from| items!(from.fromlist, RangeTblRef));
    for entry in joined.filter(|item| item.rtindex != query.resultRelation).filter_map(|item| query.entry(item.rtindex))
    {
        set!(entry, inFromCl = entry.inFromCl || entry.kind() != EntryKind::Result);
    }
}

/// The deparser names the entry that the user wrote, which is right for a join. A rule's OLD and NEW have been replaced since.
fn name_actual_entries(node: NodeRef, query: Ref<Query>, depth: u32) {
    if let Some(column) = node.as_var().filter(|column| column.varlevelsup == depth)
        && query.entry(column.varnosyn.cast_signed()).is_none_or(|entry| !entry.is_join())
    {
        set!(column, varnosyn = column.varno.cast_unsigned(), varattnosyn = column.varattno);
    }
    node.for_each_child(|child| name_actual_entries(child, query, depth + u32::from(child.as_query().is_some())));
}

/// The action of a rule has OLD last in FROM, after the LATERAL subqueries that refer to it.
fn join_old_first(query: Ref<Query>) {
    let Some(from) = field!(query.jointree) else { return };
    let mut joined = crate::pg::node::children!(from.fromlist);
    let last = joined.last().and_then(|item| query.entry(item.as_table_ref()?.rtindex));
    if last.is_some_and(|entry| !entry.lateral) {
        joined.rotate_right(1);
        set!(from, fromlist = joined);
    }
}

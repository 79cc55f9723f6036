//! The utility hook's entry points, in the order in which it calls them.

use super::subcommands::{Rule, rule};
use super::{alter, attachments, companion_ddl, drop_guard, identity, inherit, privileges, schema};
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::node::parse_tree::string;
use crate::pg::node::parse_tree::{Subcommand, Utility, relation};
use crate::pg::node::{NodeRef, Ref, field};
use crate::pg::pg_sys::{self, NodeTag, PlannedStmt};
use crate::pg::server;
use pgrx::{PgMemoryContexts, pg_guard};

/// Passes a statement to the next utility hook. It is not guarded.
pub struct Next<'a>(pub &'a dyn Fn(*mut PlannedStmt));

impl Next<'_> {
    /// Calls it from guarded code.
    pub fn run(&self, statement: UtilityPlan) {
        // SAFETY: the closure is a step of the utility hook, whose frames own nothing that an ERROR could skip.
        unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| self.0(statement.raw())) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub enum Stage {
    /// This node has executed the statement, and the nodes have yet to compare their tables.
    ThisNode,
    /// All nodes have executed it.
    AllNodes,
}

/// Work that follows a statement, when PostgreSQL has checked privileges and holds the locks.
#[derive(Default)]
pub struct FollowUp(Vec<(Stage, Box<dyn FnOnce()>)>);

impl FollowUp {
    pub fn after(&mut self, stage: Stage, work: impl FnOnce() + 'static) {
        self.0.push((stage, Box::new(work)));
    }
}

/// Whether parts or attachments may have to follow a statement. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_CreateStmt | T_CreateForeignTableStmt | T_CreateTableAsStmt | T_ViewStmt | T_IndexStmt)
        || matches!(tag, T_AlterTableStmt | T_RenameStmt | T_AlterObjectSchemaStmt | T_CommentStmt | T_GrantStmt)
        || matches!(tag, T_RefreshMatViewStmt | T_TruncateStmt | T_DropStmt | T_CreateSchemaStmt)
        || matches!(tag, T_DropRoleStmt | T_DropOwnedStmt | T_ReassignOwnedStmt)
        || matches!(tag, T_CreatePublicationStmt | T_AlterPublicationStmt | T_AlterOwnerStmt)
        || matches!(tag, T_CreateFunctionStmt | T_AlterFunctionStmt | T_DefineStmt | T_AlterEnumStmt)
        || matches!(tag, T_CreateSubscriptionStmt | T_AlterSubscriptionStmt)
}

/// Returns the statement that PostgreSQL is to execute; `None` if an attachment has executed it.
#[pg_guard]
pub extern "C-unwind" fn intercept(statement: UtilityPlan, is_top_level: bool) -> Option<UtilityPlan> {
    let original = statement.node();
    let node = companion_ddl::intercept(original)?;
    let node = attachments::all().iter().try_fold(node, |node, kind| (kind.intercept)(node, is_top_level))?;
    Some(if node.is(original) { statement } else { statement.with_node(node) })
}

/// Null if [`after`] has nothing to do. May lock tables, so the cluster's DDL lock has to be taken first.
#[pg_guard]
pub extern "C-unwind" fn before(statement: UtilityPlan, is_subcommand: bool) -> *mut FollowUp {
    let (statement, mut work) = (statement.node(), FollowUp::default());
    follow(statement, &mut work);
    if !is_subcommand {
        companion_ddl::follow(statement, &mut work);
        attachments::follow(statement, &mut work);
    }
    match work.0.is_empty() {
        true => std::ptr::null_mut(),
        false => PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(work),
    }
}

/// Schedules the work on chunks and shards. These statements keep their parse tree, whose names are resolved once they are locked.
fn follow(statement: NodeRef, work: &mut FollowUp) {
    if let Some(grant) = statement.cast() {
        privileges::before_grant(grant);
        work.after(Stage::ThisNode, move || privileges::after_grant(grant));
    } else if let Some(alter) = statement.cast() {
        work.after(Stage::ThisNode, move || after_alter_table(alter));
    } else if let Utility::Rename(rename) = statement.utility()
        && rename.renameType == pg_sys::ObjectType::OBJECT_SCHEMA
        && let Some((old, new)) = string!(rename.subname).zip(string!(rename.newname))
    {
        work.after(Stage::ThisNode, move || schema::after_rename(&old, &new));
    } else if statement.tag() == NodeTag::T_DropOwnedStmt
        || statement.as_drop().is_some_and(|drop| drop.is_for_schemas() || drop.is_for_extensions())
    {
        work.after(Stage::ThisNode, schema::after_drop);
    } else if let Utility::CreateTable(create) | Utility::CreateForeignTable(create) = statement.utility()
        && !create.partbound.is_null()
    {
        let existing = relation(field!(create.relation));
        work.after(Stage::ThisNode, move || {
            // IF NOT EXISTS may name any relation.
            let new = relation(field!(create.relation)).filter(|part| Some(*part) != existing);
            if let Some((table, part)) = new.and_then(super::table_of).zip(new) {
                inherit::adopt_new(table, part, !create.options.is_null());
            }
        });
    }
}

fn after_alter_table(statement: Ref<pg_sys::AlterTableStmt>) {
    let named = || relation(field!(statement.relation));
    for command in statement.commands() {
        let table = || named().into_iter().filter(|table| super::has_parts(*table));
        match rule(command.subtype) {
            Rule::Privileges => table().for_each(privileges::pass_on),
            Rule::Identity => table().for_each(identity::pass_on),
            Rule::Membership => {
                let Subcommand::AttachPartition(attach) = command.kind() else { continue };
                let part = relation(field!(attach.name));
                table().zip(part).for_each(|(table, part)| inherit::adopt(table, part));
            }
            _ => {}
        }
    }
}

/// Executes an ALTER TABLE that has to be repeated on parts; false for any other.
#[pg_guard]
pub extern "C-unwind" fn alter_table(statement: UtilityPlan, origin: Origin, next: &Next) -> bool {
    let Some(alter) = statement.node().as_alter_table() else { return false };
    alter::execute(alter, origin.text(), |own| next.run(statement.with_node(own))).is_some()
}

/// Whether a statement may separate parts from their table. Raises nothing.
pub fn may_separate(statement: NodeRef) -> bool {
    match statement.as_drop() {
        Some(drop) => drop.cascades() || drop.is_for_extensions() || drop.is_for_tables(),
        None => matches!(statement.tag(), NodeTag::T_AlterObjectSchemaStmt | NodeTag::T_DropOwnedStmt),
    }
}

/// Calls `execute`, which runs the statement on this node, and keeps the parts with their tables.
pub fn around(statement: NodeRef, execute: impl FnOnce()) {
    match statement.utility() {
        Utility::AlterObjectSchema(_) => schema::follow(execute),
        Utility::Drop(drop) => drop_guard::around_drop(drop, execute),
        _ => drop_guard::protect(&[], execute),
    }
}

/// # Safety
/// `work` must come from [`before`], for the statement that has reached this stage.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(work: *mut FollowUp, stage: Stage) {
    // SAFETY: the work lives in the statement's memory context, and only this statement refers to it.
    let pending = unsafe { &mut (*work).0 };
    let due: Vec<_> = pending.extract_if(.., |(at, _)| *at == stage).collect();
    for (_, work) in due {
        // Each step has to see the previous one's changes.
        server::next_command();
        work();
    }
}

//! The utility hook's entry points, in the order in which it calls them.

use super::subcommands::{Rule, rule};
use super::{alter, attachments, drop_guard, identity, inherit, privileges, schema};
use crate::pg::error::error_fields;
use crate::pg::node::parse_tree::relation;
use crate::pg::node::{NodeRef, Ref, child, field, items};
use crate::pg::pg_sys::{self, Node, NodeTag, PlannedStmt};
use pgrx::{PgMemoryContexts, pg_guard};
use std::ffi::{CStr, c_char};

/// Passes a statement to the next utility hook. It is not guarded.
pub struct Next<'a>(pub &'a dyn Fn(*mut PlannedStmt));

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
        || matches!(tag, T_RefreshMatViewStmt | T_TruncateStmt | T_DropStmt)
        || matches!(tag, T_DropRoleStmt | T_DropOwnedStmt | T_ReassignOwnedStmt)
        || matches!(tag, T_CreatePublicationStmt | T_AlterPublicationStmt | T_AlterOwnerStmt)
        || matches!(tag, T_CreateSubscriptionStmt | T_AlterSubscriptionStmt)
}

/// Returns the statement that PostgreSQL is to execute; null if an attachment has executed it.
///
/// # Safety
/// `statement` must be the utility hook's.
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(statement: *mut PlannedStmt, is_top_level: bool) -> *mut PlannedStmt {
    // SAFETY: the hook's statement is well-formed, and is not used after a commit. The copy shares its children.
    error_fields::keep(|| unsafe {
        let original = Ref::of((*statement).utilityStmt).node();
        match attachments::all().iter().try_fold(original, |node, kind| (kind.intercept)(node, is_top_level)) {
            None => std::ptr::null_mut(),
            Some(node) if node.raw::<Node>() == original.raw() => statement,
            Some(node) => Ref::alloc(PlannedStmt { utilityStmt: node.raw(), ..*statement }).raw(),
        }
    })
}

/// Null if [`after`] has nothing to do. May lock tables, so the cluster's DDL lock has to be taken first.
///
/// # Safety
/// `statement` must be the utility hook's.
#[pg_guard]
pub unsafe extern "C-unwind" fn before(statement: *mut Node, is_subcommand: bool) -> *mut FollowUp {
    // SAFETY: the hook's statement is well-formed.
    let (statement, mut work) = (unsafe { Ref::of(statement) }.node(), FollowUp::default());
    follow(statement, &mut work);
    if !is_subcommand {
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
    } else if matches!(statement.tag(), NodeTag::T_CreateStmt | NodeTag::T_CreateForeignTableStmt) {
        // SAFETY: CREATE FOREIGN TABLE starts with the structure of CREATE TABLE.
        let create = unsafe { Ref::<pg_sys::CreateStmt>::of(statement.raw()) };
        if !create.partbound.is_null() {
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
}

fn after_alter_table(statement: Ref<pg_sys::AlterTableStmt>) {
    let named = || relation(field!(statement.relation));
    for command in items!(statement.cmds, AlterTableCmd) {
        let table = || named().into_iter().filter(|table| super::has_parts(*table));
        match rule(command.subtype) {
            Rule::Privileges => table().for_each(privileges::pass_on),
            Rule::Identity => table().for_each(identity::pass_on),
            Rule::Membership if command.subtype == pg_sys::AlterTableType::AT_AttachPartition => {
                let attach = child!(command.def).and_then(NodeRef::cast::<pg_sys::PartitionCmd>);
                let part = attach.and_then(|attach| relation(field!(attach.name)));
                table().zip(part).for_each(|(table, part)| inherit::adopt(table, part));
            }
            _ => {}
        }
    }
}

/// Executes an ALTER TABLE that has to be repeated on parts; false for any other.
///
/// # Safety
/// `statement` and `text` must be the utility hook's, for an ALTER TABLE statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn alter_table(statement: *mut PlannedStmt, text: *const c_char, next: &Next) -> bool {
    // SAFETY: the statement is well-formed and its text terminated. `next` raises PostgreSQL's errors, so it is called behind a boundary.
    error_fields::keep(|| unsafe {
        let run = |own: Ref<pg_sys::AlterTableStmt>| {
            let own = Ref::alloc(PlannedStmt { utilityStmt: own.raw().cast(), ..*statement }).raw();
            pg_sys::ffi::pg_guard_ffi_boundary(|| next.0(own));
        };
        alter::execute(Ref::of((*statement).utilityStmt.cast()), CStr::from_ptr(text), run).is_some()
    })
}

/// Whether a statement may separate parts from their table. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn may_separate(statement: *const Node) -> bool {
    // SAFETY: the tag proves the cast.
    unsafe {
        match (*statement).type_ {
            NodeTag::T_DropStmt => {
                let drop = &*statement.cast::<pg_sys::DropStmt>();
                drop.behavior == pg_sys::DropBehavior::DROP_CASCADE
                    || drop.removeType == pg_sys::ObjectType::OBJECT_EXTENSION
            }
            tag => matches!(tag, NodeTag::T_AlterObjectSchemaStmt | NodeTag::T_DropOwnedStmt),
        }
    }
}

/// Calls `execute`, which runs the statement on this node, and keeps the parts with their tables.
///
/// # Safety
/// [`may_separate`] must hold for `statement`.
pub unsafe fn around(statement: *const Node, execute: impl FnOnce()) {
    // SAFETY: the tag proves the cast.
    unsafe {
        match (*statement).type_ {
            NodeTag::T_AlterObjectSchemaStmt => schema::follow(execute),
            NodeTag::T_DropStmt => drop_guard::around_drop(&*statement.cast(), execute),
            _ => drop_guard::protect(&[], execute),
        }
    }
}

/// # Safety
/// `work` must come from [`before`], for the statement that has reached this stage.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(work: *mut FollowUp, stage: Stage) {
    // SAFETY: the work lives in the statement's memory context, and only this statement refers to it.
    let pending = unsafe { &mut (*work).0 };
    let due: Vec<_> = pending.extract_if(.., |(at, _)| *at == stage).collect();
    error_fields::keep(|| {
        for (_, work) in due {
            // SAFETY: within a statement that writes. Each step has to see the previous one's changes.
            unsafe { pg_sys::CommandCounterIncrement() };
            work();
        }
    });
}

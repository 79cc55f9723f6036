//! The registry of what higher layers attach to tables: chunk options, continuous aggregates, policies and pipelines.

use super::{FollowUp, Stage};
use crate::pg::OidExt;
use crate::pg::node::{NodeRef, Ref, field, items};
use crate::pg::pg_sys::{self, Oid, RoleSpec};
use crate::pg::server::database;
use crate::workers;
use std::sync::{Mutex, PoisonError};

/// How one kind of attachment follows its table.
#[derive(Clone, Copy)]
pub struct Attachment {
    /// May replace a statement that names the attachment, or execute it and return `None`. The flag is true at top level.
    pub intercept: fn(NodeRef, bool) -> Option<NodeRef>,
    /// Sees a statement before PostgreSQL has checked privileges, on each node. It may refuse it, or schedule work.
    pub follow: fn(NodeRef, &mut FollowUp),
    /// Must call the function that converts the table, or refuse.
    pub around_conversion: fn(Conversion, Oid, &mut dyn FnMut()),
    pub ownership: Option<Ownership>,
}

impl Attachment {
    pub const DEFAULT: Self = Self {
        intercept: |statement, _| Some(statement),
        follow: |_, _| {},
        around_conversion: |_, _, convert| convert(),
        ownership: None,
    };
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Conversion {
    /// Any change of distribution, for the table that the user has named.
    Distribution,
    /// A table or partition is dropped on the other nodes.
    ToLocal,
}

static REGISTRY: Mutex<Vec<Attachment>> = Mutex::new(Vec::new());

/// In `_PG_init`. Attachments are called in the order of registration.
pub fn register(attachment: Attachment) {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner).push(attachment);
}

pub(super) fn all() -> Vec<Attachment> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(super) fn follow(statement: NodeRef, work: &mut FollowUp) {
    for attachment in all() {
        (attachment.follow)(statement, work);
        if let Some(ownership) = attachment.ownership {
            ownership.follow(statement, work);
        }
    }
}

/// Calls `convert`, and takes the table's attachments along.
pub fn around_conversion(kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
    fn nest(attachments: &[Attachment], kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
        let Some((first, rest)) = attachments.split_first() else { return convert() };
        (first.around_conversion)(kind, table, &mut || nest(rest, kind, table, convert));
    }
    nest(&all(), kind, table, convert);
}

/// For attachments whose owner PostgreSQL does not track.
#[derive(Clone, Copy)]
pub struct Ownership {
    /// Raises an error if one of the roles owns any.
    pub forbid_drop: fn(Vec<Oid>),
    /// Gives those of the roles to another one, or deletes them.
    pub transfer: fn(Vec<Oid>, Option<Oid>),
}

impl Ownership {
    /// Applies DROP ROLE, DROP OWNED and REASSIGN OWNED, in the current database only.
    fn follow(self, statement: NodeRef, work: &mut FollowUp) {
        let is_installed = || database::has_extension(workers::EXTENSION);
        let mut transfer = |roles, new| {
            work.after(Stage::ThisNode, move || {
                if is_installed() {
                    (self.transfer)(roles, new);
                }
            })
        };
        if let Some(drop) = statement.cast::<pg_sys::DropRoleStmt>().filter(|_| is_installed()) {
            (self.forbid_drop)(items!(drop.roles, RoleSpec).filter_map(role).collect());
        } else if let Some(drop) = statement.cast::<pg_sys::DropOwnedStmt>() {
            transfer(items!(drop.roles, RoleSpec).filter_map(role).collect(), None);
        } else if let Some(reassign) = statement.cast::<pg_sys::ReassignOwnedStmt>()
            && let Some(new) = field!(reassign.newrole).and_then(role)
        {
            transfer(items!(reassign.roles, RoleSpec).filter_map(role).collect(), Some(new));
        }
    }
}

fn role(name: Ref<RoleSpec>) -> Option<Oid> {
    // SAFETY: a catalog lookup by a well-formed name.
    unsafe { pg_sys::get_rolespec_oid(name.raw(), true) }.valid()
}

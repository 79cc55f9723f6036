//! The access method of a hypertable's new chunks.

use super::definition::{Definition, Options};
use crate::cluster::ddl::here;
use crate::partitioning::parts::{FollowUp, Stage};
use crate::pg::node::parse_tree::{relation, string};
use crate::pg::node::{NodeRef, field, items};
use crate::pg::pg_sys::{self, AlterTableType::AT_SetAccessMethod};
use crate::pg::{OpenRel, Rel, server};
use std::ffi::CString;

/// The hypertable must be the current user's, and locked against chunk creation.
pub fn set(table: Rel, options: Options, method: Option<&str>) {
    if let Some(method) = method {
        let name = CString::new(method).unwrap_or_default();
        // SAFETY: the name is terminated; an unknown one is an error.
        unsafe { pg_sys::get_table_am_oid(name.as_ptr(), false) };
    }
    Options { method: method.map(str::to_owned), ..options }.set(table);
}

/// Extends ALTER TABLE ... SET ACCESS METHOD to new chunks.
pub fn follow(statement: NodeRef, work: &mut FollowUp) {
    let Some(alter) = statement.cast::<pg_sys::AlterTableStmt>().filter(|_| !server::binary_upgrade()) else { return };
    for command in items!(alter.cmds, AlterTableCmd).filter(|command| command.subtype == AT_SetAccessMethod) {
        work.after(Stage::ThisNode, move || {
            if let Some(table) = relation(field!(alter.relation)).and_then(OpenRel::locked)
                && let Some(definition) = Definition::of(table.rel())
            {
                here(|| set(table.rel(), definition.options, string!(command.name).as_deref()));
            }
        });
    }
}

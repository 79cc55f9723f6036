//! Follows `ALTER TYPE ... RENAME VALUE`, so that the value keeps its [hash](enums) in sketches.

use crate::approx::hashing::enums;
use crate::cluster::metadata::map::{self, Version};
use crate::partitioning::parts::{self, Attachment, FollowUp, Stage};
use crate::pg::node::parse_tree::string;
use crate::pg::node::{NodeRef, Ref, object_names};
use crate::pg::pg_sys::AlterEnumStmt;
use crate::pg::server::{self, database};
use crate::workers::EXTENSION;

/// Once, in `_PG_init`.
pub fn register() {
    enums::register();
    parts::register(Attachment { follow, ..Attachment::DEFAULT });
}

fn follow(statement: NodeRef, work: &mut FollowUp) {
    if let Some(alter) = statement.cast() {
        follow_rename(alter, work);
    } else if statement.as_drop().is_some_and(|drop| drop.is_for_extensions()) {
        work.after(Stage::ThisNode, remove_unused_labels);
    }
}

fn follow_rename(alter: Ref<AlterEnumStmt>, work: &mut FollowUp) {
    let Some((old, new)) = string!(alter.oldVal).zip(string!(alter.newVal)) else { return };
    // Older nodes hash the current name.
    if !database::has_extension(EXTENSION) || map::cluster_version() < Version::V5 {
        return enums::forget_hashes();
    }
    if let Some((_, enum_type)) = object_names::changed(alter.node()).pop() {
        work.after(Stage::ThisNode, move || enums::record_rename(enum_type, &old, new));
    }
}

/// A server without Orochi could not restore them.
fn remove_unused_labels() {
    server::next_command();
    if !database::has_extension(EXTENSION) {
        enums::remove_labels();
    }
}

//! The parts of a table: the chunks of a hypertable, the shards of a distributed table, and the chunks within those.
//!
//! PostgreSQL treats partitions as independent tables. [`schema`] keeps parts in their table's schema, and [`drop_guard`] keeps
//! them from being dropped without it. A range or list partition of a distributed table is a table with parts of its own.

mod drop_guard;
mod schema;

use crate::pg::catalog::{self, label};
use crate::pg::partition;
use crate::pg::pg_sys::{self, Node, NodeTag, Oid};

/// Whether a relation is a hypertable, or a distributed table whose partitions are shards.
pub fn has_parts(relation: Oid) -> bool {
    let has_label = |provider| label::get(relation, 0, provider).is_some();
    catalog::relation_kind(relation) == pg_sys::RELKIND_PARTITIONED_TABLE
        && (has_label(label::HYPERTABLE) || partition::is_by_hash(relation) && has_label(label::DISTRIBUTED))
}

/// This node's parts of a table, parents first. None is locked.
pub fn of(table: Oid) -> Vec<Oid> {
    if has_parts(table) { partition::below(table) } else { Vec::new() }
}

/// The table of which a relation is a part.
pub fn table_of(part: Oid) -> Option<Oid> {
    partition::ancestors(part).filter(|table| has_parts(*table)).last()
}

/// Whether a statement may separate parts from their table. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn may_concern(statement: *const Node) -> bool {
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
/// [`may_concern`] must hold for `statement`.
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

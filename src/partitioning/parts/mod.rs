//! Everything that belongs to a table, and how it follows the table through DDL and conversions.
//!
//! *Parts* are the chunks of a hypertable, the shards of a distributed table, and the chunks within those. PostgreSQL treats
//! them as independent tables. A range or list partition of a distributed table is a table with parts of its own.
//! *Attachments* are continuous aggregates with their relations, policies and pipelines, whose subsystems [`register`] here.
//!
//! - [`statements`]: the utility hook's entry points. [`attachments`]: the registry.
//! - [`subcommands`] classifies ALTER TABLE, [`alter`] applies it to existing parts, and [`inherit`] to new ones.
//! - [`schema`], [`privileges`], [`identity`], [`parameters`], [`triggers`]: single properties. [`drop_guard`]: unintended drops.
//! - [`companion`], [`companion_ddl`]: the default schema of parts.
//! - [`storage_guard`]: extensions that take such a table for a plain one.

mod alter;
mod attachments;
pub mod companion;
pub mod companion_ddl;
mod drop_guard;
pub mod identity;
pub(super) mod inherit;
mod parameters;
mod privileges;
pub mod schema;
pub mod statements;
pub mod storage_guard;
pub mod subcommands;
pub mod triggers;

pub use attachments::{Attachment, Conversion, Ownership, around_conversion, register};
pub use statements::{FollowUp, Stage};

use crate::pg::catalog::{RelKind, label};
use crate::pg::partition;
use crate::pg::pg_sys::Oid;

/// Once, in `_PG_init`.
pub fn init() {
    super::sys::autovacuum::register();
    parameters::register();
    schema::register();
}

/// Whether a relation is a hypertable, distributed or not.
pub fn is_hypertable(relation: Oid) -> bool {
    has_parts(relation) && label::get(relation, 0, label::HYPERTABLE).is_some()
}

/// Whether a relation is a hypertable, or a distributed table whose partitions are shards.
pub fn has_parts(relation: Oid) -> bool {
    let has_label = |provider| label::get(relation, 0, provider).is_some();
    RelKind::of(relation) == RelKind::PARTITIONED_TABLE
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

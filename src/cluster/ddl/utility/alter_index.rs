//! Constraints on an existing partitioned index, which PostgreSQL implements only for ordinary indexes.

use crate::partitioning::sys::repartition::storage;
use crate::pg::commands::index_constraint::IndexConstraint;
use crate::pg::node::Ref;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{AlterTableStmt, Oid};
use crate::pg::{LockMode, OpenRel};
use std::collections::HashMap;
use std::ffi::CStr;

/// Executes ADD PRIMARY KEY or ADD UNIQUE ... USING INDEX for a partitioned table and its partitions.
///
/// `statement` is a private copy with that one command. The caller has checked that the current user owns the table.
pub fn add_constraint(table: Oid, statement: Ref<AlterTableStmt>, text: &CStr) {
    let lock = LockMode::AccessExclusive;
    partition::family(table, lock);
    drop(storage::lock_unused(table, c"ALTER TABLE"));
    for key in IndexConstraint::analyze(table, statement, text) {
        key.prepare_primary_key(table, |column| {
            let open = OpenRel::table(table, lock);
            let (name, column) = (open.rel().sql_name(), open.rel().sql_column(column));
            drop(open);
            ddl::execute(&format!("ALTER TABLE {name} ALTER {column} SET NOT NULL"));
        });
        key.rename_index();
        let mut constraints = HashMap::new();
        // Parents come before their partitions.
        for index in partition::family(key.index(), lock) {
            let parent = (index != key.index()).then(|| constraints.get(&partition::parent(index)).copied()).flatten();
            constraints.insert(index, key.create(index, parent));
        }
    }
}

//! Privileges on the partitions of hypertables and distributed tables.
//!
//! A partition has its parent's owner, privileges and row security setting, so a role that can read the whole table can
//! dump it. A partition never exposes more than its parent, whose policies the row security hooks apply to it.

use crate::pg::catalog::privileges;
use crate::pg::node::parse_tree::relation;
use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::{GrantStmt, GrantTargetType, ObjectType, Oid};
use crate::pg::{LockMode, OpenRel, partition, server, spi};

/// The relations that a GRANT or REVOKE names. ALL TABLES stands for all that may have parts, which can be in another schema.
fn granted(statement: Ref<GrantStmt>) -> Vec<Oid> {
    const LABELED: &str = "SELECT DISTINCT c.oid FROM pg_class c JOIN pg_seclabel l ON l.objoid = c.oid
        WHERE l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider IN ('orochi_hypertable', 'orochi_cluster') AND c.relkind = 'p' ORDER BY c.oid";
    match (statement.objtype, statement.targtype) {
        (ObjectType::OBJECT_TABLE, GrantTargetType::ACL_TARGET_OBJECT) => {
            items!(statement.objects, RangeVar).filter_map(|name| relation(Some(name))).collect()
        }
        (ObjectType::OBJECT_TABLE, GrantTargetType::ACL_TARGET_ALL_IN_SCHEMA) => {
            server::with_system_names(|| spi::column::<Oid>(LABELED, &[]))
        }
        _ => Vec::new(),
    }
}

/// Blocks the creation of parts, which would miss the change. A GRANT on a part locks its table too, since a parallel restore
/// would otherwise update the part's catalog row twice at once. Only owners get a lock before PostgreSQL has checked the statement.
pub fn before_grant(statement: Ref<GrantStmt>) {
    // PostgreSQL refuses the statement there.
    if server::in_recovery() {
        return;
    }
    for table in granted(statement).into_iter().flat_map(|named| partition::ancestors(named).chain([named])) {
        if super::has_parts(table) && server::owns(table) {
            drop(OpenRel::table(table, LockMode::ShareUpdateExclusive));
        }
    }
}

pub fn after_grant(statement: Ref<GrantStmt>) {
    granted(statement).into_iter().filter(|table| super::has_parts(*table)).for_each(pass_on);
}

/// Gives all parts their table's owner, privileges and row security flags.
pub fn pass_on(table: Oid) {
    drop(OpenRel::table(table, LockMode::ShareUpdateExclusive));
    super::of(table).into_iter().for_each(|part| privileges::copy(table, part));
}

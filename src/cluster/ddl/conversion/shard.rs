//! Creates the shards of a hash-partitioned table.

use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::part;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;

/// Creates an empty table that can become a shard.
pub fn create(table: Oid, method: &str, number: u32) -> Oid {
    // The memory that PostgreSQL leaks for each partition grows with their number.
    let _scratch = ScratchContext::enter();
    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
    part::create(open.rel(), &open.rel().c_name(), &format!("shard_{number}"), Some(method))
}

/// Attaches such a table as a shard, and validates its rows.
pub fn attach(table: Oid, shard: Oid, shards: u32, number: u32) {
    let _scratch = ScratchContext::enter();
    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
    part::attach(open.rel(), shard, &format!("WITH (MODULUS {shards}, REMAINDER {number})"))
}

/// The number of shards of a table that its owner is about to change.
fn owned(table: Oid) -> u32 {
    drop(OpenRel::owned(table, LockMode::ShareUpdateExclusive));
    let Some(Distribution::Hash { shards, .. }) =
        Distribution::of(table).filter(|_| !crate::cluster::ddl::unsharded::is(table))
    else {
        OrochiError::WrongObject { what: "the table is not hash-distributed".into() }.raise()
    };
    shards
}

/// Creates an empty table that can become a shard, for the node that will send its rows.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.create_shard(table_name regclass, access_method text, shard int) RETURNS regclass
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn create_shard(table_name: RegClass, access_method: &str, shard: i32) -> RegClass {
    server::forbid_if_read_only(c"orochi_internal.create_shard()");
    let number = u32::try_from(shard).ok().filter(|number| *number < owned(table_name.0));
    let wrong = || OrochiError::InvalidOption {
        what: format!("shard {shard} does not exist"),
        hint: "Shards are numbered from 0.".into(),
    };
    RegClass(server::with_system_names(|| create(table_name.0, access_method, number.ok_or_else(wrong).or_raise())))
}

/// Attaches a table from `create_shard` as a shard.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.attach_shard(table_name regclass, part regclass, shard int) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn attach_shard(table_name: RegClass, part: RegClass, shard: i32) {
    server::forbid_if_read_only(c"orochi_internal.attach_shard()");
    let shards = owned(table_name.0);
    drop(OpenRel::owned(part.0, LockMode::AccessExclusive));
    server::with_system_names(|| attach(table_name.0, part.0, shards, shard.unsigned_abs()));
}

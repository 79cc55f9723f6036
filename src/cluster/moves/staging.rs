//! The new shard on the target. It is created, filled and attached in one transaction, so a failed move leaves nothing there.

use super::catalog::{self, Definition, find};
use crate::columnar::{am, btree};
use crate::partitioning::convert::partition_table;
use crate::partitioning::sys::attach::loaded;
use crate::partitioning::sys::repartition::Strategy;
use crate::partitioning::{part, parts::identity};
use crate::pg::catalog::{label, privileges};
use crate::pg::error::OrochiError;
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::Oid;
use crate::pg::server::identity::role_name;
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, Rel, server};
use pgrx::spi::{quote_identifier, quote_literal};
use std::ffi::CString;

/// The lock is weak enough to be held for the whole move.
fn open(relation: Oid) -> OpenRel {
    OpenRel::table(relation, LockMode::AccessShare)
}

/// Creates a shard of `table`, or a chunk in `shard`.
pub fn create(table: &str, shard: Option<Oid>, definition: &Definition) -> Result<(u32, String), OrochiError> {
    let table = open(find(table));
    let table = table.rel();
    if !catalog::columns(table)
        .iter()
        .map(|column| table.column_name(column.attnum))
        .eq(definition.columns.iter().cloned())
    {
        let what =
            format!("cannot move a partition of {} whose column order differs from the table's", table.sql_name());
        return Err(OrochiError::Unsupported { what, hint: None });
    }
    let stem = open(shard.unwrap_or(table.oid())).rel().c_name();
    let new = part::create(table, &stem, &definition.name_suffix, definition.method.as_deref().or(Some("heap")));
    let (name, number) = (catalog::name(new), |column: &str| open(new).rel().column_number(column));
    for (column, provider, text) in &definition.labels {
        label::set(
            new,
            column.as_deref().map_or(0, number).into(),
            &CString::new(provider.as_str()).unwrap_or_default(),
            Some(text),
        );
    }
    part::inherit_not_valid(table.oid(), new);
    // An older source loads the rows as the owner, because indexes run user code. `attach` restores the privileges.
    ddl::execute(&format!("ALTER TABLE {name} DISABLE ROW LEVEL SECURITY"));
    ddl::execute(&format!("GRANT ALL ON {name} TO {}", quote_identifier(role_name(table.owner()).unwrap_or_default())));
    if let Some(parameters) = &definition.storage_parameters {
        ddl::execute(&format!("ALTER TABLE {name} SET ({parameters})"));
    }
    if let Some(comment) = &definition.comment {
        ddl::execute(&format!("COMMENT ON TABLE {name} IS {}", quote_literal(comment)));
    }
    if let Some(column) = &definition.time_column {
        partition_table(new, Strategy::Range, number(column), c"orochi.move_shard()");
    }
    if let Some(shard) = shard {
        part::attach(open(shard).rel(), new, &definition.bound);
    }
    Ok((new.to_u32(), name))
}

/// Runs a statement that writes to the copy of `leaf` as its owner. If the owner cannot name the table, only its code runs that way.
pub fn as_loader<R>(leaf: Rel, statement: impl FnOnce() -> R) -> R {
    let arguments = [leaf.owner().into(), leaf.schema().into()];
    if catalog::query::<(bool,)>("SELECT has_schema_privilege($1, $2, 'USAGE')", &arguments) == [(true,)] {
        return server::as_owner(leaf.owner(), statement);
    }
    owner_code::confine(leaf.owner(), || owner_code::restricted_statement(statement))
}

pub fn build_indexes(table: &str, shard: Oid) {
    let table = find(table);
    if shard != table {
        server::with_setting(c"search_path", None, || {
            owner_code::confine_table(table, || btree::build_for(table, || loaded::build_indexes(table, shard)))
        });
    }
    // Stripes have their own statistics.
    for leaf in catalog::leaves(shard).into_iter().filter(|leaf| !am::is_columnar(open(*leaf).rel())) {
        ddl::execute(&format!("ANALYZE {}", catalog::name(leaf)));
    }
}

pub fn attach(table: &str, shard: Oid, number: u32) {
    let table = find(table);
    let bound = format!("WITH (MODULUS {}, REMAINDER {number})", catalog::shard_count(table));
    let attach = || part::attach(open(table).rel(), shard, &bound);
    owner_code::confine_table(table, || loaded::without_validation(table, shard, &bound, attach));
    privileges::copy(table, shard);
    for chunk in partition::below(shard) {
        privileges::copy(table, chunk);
        identity::inherit(shard, chunk);
    }
}

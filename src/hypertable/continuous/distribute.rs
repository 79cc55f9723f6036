//! Places the parts of an aggregate over a distributed hypertable.
//!
//! The log is co-located with the hypertable, so a write needs no further node and a shard moves with its entries. The state is a
//! reference table. The storage is co-located if the distribution column is an output, and otherwise has one shard.

use super::aggregate::Aggregate;
use super::shape::resolve;
use super::{fetch, table_ddl, triggers, unsupported};
use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::parts::Conversion;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, spi};

/// The distribution column of a table.
pub fn key(table: Oid) -> Option<AttrNumber> {
    HashKey::of(OpenRel::table(table, LockMode::AccessShare).rel()).map(|key| key.column()).filter(|column| *column > 0)
}

/// The output column that has the hypertable's distribution value.
fn key_output(aggregate: &Aggregate) -> Option<AttrNumber> {
    let (shape, query) = (aggregate.shape(), relations::view_query(aggregate.definition)?);
    let wanted = (shape.time.varno, shape.parent.as_deref().map_or_else(|| key(shape.hypertable), key_output)?);
    let is_key = |node| resolve(query, node).as_var().is_some_and(|column| (column.varno, column.varattno) == wanted);
    query.outputs().find(|output| is_key(output.value())).map(|output| output.resno)
}

pub fn parts(aggregate: &Aggregate) {
    let hypertable = aggregate.shape().hypertable;
    let distribute = |table: Oid, column: Option<String>, is_colocated: bool| {
        let with = if is_colocated { sql_name(hypertable) } else { "default".into() };
        spi::run_with(
            "SELECT orochi.create_distributed_table($1::regclass, $2, colocate_with => $3)",
            &[table.into(), column.into(), with.into()],
        );
    };
    let key = key(hypertable);
    if let Some(key) = key {
        let query =
            format!("SELECT {} FROM pg_attribute WHERE attrelid = $1 AND attnum = $2", super::create::COLUMN_TYPE);
        let key_type: String = fetch(&query, &[hypertable.into(), key.into()]).unwrap_or_default();
        spi::run(&format!("ALTER TABLE {} ADD key {key_type}", sql_name(aggregate.log)));
    }
    distribute(aggregate.log, key.map(|_| "key".into()), true);
    let output = key_output(aggregate)
        .map(|number| OpenRel::table(aggregate.storage, LockMode::AccessShare).rel().column_name(number));
    let is_colocated = output.is_some() || key.is_none();
    distribute(aggregate.storage, output, is_colocated);
    spi::run_with("SELECT orochi.create_reference_table($1)", &[aggregate.state.into()]);
}

fn make_local(aggregate: &Aggregate) {
    let has_key = key(aggregate.log).is_some();
    for part in [aggregate.log, aggregate.storage, aggregate.state] {
        spi::run_with("SELECT orochi.undistribute_table($1)", &[part.into()]);
    }
    if has_key {
        spi::run(&format!("ALTER TABLE {} DROP key", sql_name(aggregate.log)));
    }
}

/// Converts a hypertable's aggregates together with it. No other table of an aggregate can change its distribution.
pub fn around_conversion(kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
    if kind != Conversion::Distribution || table_ddl::is_unobserved() {
        return convert();
    }
    let aggregates = triggers::aggregates_on(table);
    let joining = aggregates.iter().find(|aggregate| !aggregate.shape().joined.is_empty()).cloned();
    if let Some(aggregate) = joining.or_else(|| Aggregate::of_part(table)) {
        let what = format!("cannot change the distribution of table {}", sql_name(table));
        let detail = format!("The table belongs to, or is joined by, continuous aggregate {}.", aggregate.name());
        unsupported(what, detail, "Drop the aggregate, and create it again afterwards.").raise();
    }
    table_ddl::unobserved(|| aggregates.iter().for_each(|aggregate| triggers::remove(aggregate)));
    convert();
    table_ddl::unobserved(|| {
        for aggregate in &aggregates {
            server::require_owner_of(aggregate.log);
            owner_code::confine(aggregate.owner, || {
                if Distribution::of(table).is_some() { parts(aggregate) } else { make_local(aggregate) }
            });
            triggers::install(aggregate);
        }
    });
}

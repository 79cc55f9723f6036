//! Turning a table into a partitioned one.

use crate::columnar::am;
use crate::columnar::write::write_buffer;
use crate::pg::executor::select;
use crate::pg::partition::repartition::inherit_foreign_key;
use crate::pg::partition::repartition::{self, Strategy};
use crate::pg::partition::stand_in::StandIn;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel};
use pgrx::{Spi, spi};
use std::ffi::CStr;

/// What a table was before.
pub struct Before {
    /// Its rows, unless it never had any.
    pub rows: Option<StandIn>,
    pub is_columnar: bool,
}

/// Makes a table one that is partitioned by a column, and has no partitions. The caller has checked permissions and obstacles, and locked the table with
/// ACCESS EXCLUSIVE; `function` is what the user has called.
pub fn partition_table(
    table: Oid,
    strategy: Strategy,
    column: pg_sys::AttrNumber,
    function: &CStr,
) -> Result<Before, spi::Error> {
    let open = OpenRel::table(table, LockMode::NoLock);
    let is_columnar = am::is_columnar(open.rel().raw());
    write_buffer::settle(open.rel());
    // Rows that are deleted may be there for others.
    let has_file = open.rel().physical_blocks() > 0;
    drop(open);
    let rows = has_file.then(|| StandIn::take_rows(table, function));
    repartition::partition_by(table, strategy, column, function);
    foreign_keys(table)?.into_iter().for_each(inherit_foreign_key);
    Ok(Before { rows, is_columnar })
}

/// Takes a storage parameter from a table that says what holds without it. Some programs always write it, and a partitioned table cannot have any.
pub fn drop_default_parameter(table: Oid) -> Result<(), spi::Error> {
    let name = one(
        "SELECT oid::regclass::text FROM pg_catalog.pg_class WHERE oid = $1 AND reloptions = '{fillfactor=100}'",
        &[table.into()],
    )?;
    name.map_or(Ok(()), |name| Spi::run(&format!("ALTER TABLE {name} RESET (fillfactor)")))
}

/// The foreign keys of a table.
fn foreign_keys(table: Oid) -> Result<Vec<Oid>, spi::Error> {
    oids("SELECT oid FROM pg_catalog.pg_constraint WHERE conrelid = $1 AND contype = 'f'", &[table.into()])
}

/// The text that a query finds, if it finds a row.
pub fn one(query: &str, arguments: &[pgrx::datum::DatumWithOid]) -> Result<Option<String>, spi::Error> {
    select::one(query, arguments)
}

/// The OIDs in the first column of a query's rows.
pub fn oids(query: &str, arguments: &[pgrx::datum::DatumWithOid]) -> Result<Vec<Oid>, spi::Error> {
    Spi::connect(|client| client.select(query, None, arguments)?.filter_map(|row| row.get(1).transpose()).collect())
}

//! Turning a table into a partitioned one.

use super::sys::repartition::{self, Strategy, inherit_foreign_key};
use super::sys::stand_in::StandIn;
use crate::columnar::am;
use crate::columnar::write::write_buffer;
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::{LockMode, OpenRel, spi};
use std::ffi::CStr;

/// The state of a table before its conversion.
pub struct OriginalTable {
    /// Its rows, unless it never had any.
    pub rows: Option<StandIn>,
    pub is_columnar: bool,
}

/// Partitions a table by a column, without creating partitions. The caller has checked privileges and obstacles, and holds
/// ACCESS EXCLUSIVE. Errors name `function`.
pub fn partition_table(table: Oid, strategy: Strategy, column: AttrNumber, function: &CStr) -> OriginalTable {
    let open = OpenRel::table(table, LockMode::NoLock);
    let is_columnar = am::is_columnar(open.rel());
    write_buffer::flush_table(open.rel());
    // Deleted rows may be visible to older snapshots.
    let has_file = open.rel().physical_blocks() > 0;
    drop(open);
    let rows = has_file.then(|| StandIn::take_rows(table, function));
    repartition::partition_by(table, strategy, column, function);
    foreign_keys(table).into_iter().for_each(inherit_foreign_key);
    OriginalTable { rows, is_columnar }
}

/// Resets a storage parameter that has its default value. Some programs always set it, and a partitioned table cannot have any.
pub fn drop_default_parameter(table: Oid) {
    let name = spi::one::<String>(
        "SELECT oid::regclass::text FROM pg_catalog.pg_class WHERE oid = $1 AND reloptions = '{fillfactor=100}'",
        &[table.into()],
    );
    if let Some(name) = name {
        spi::run(&format!("ALTER TABLE {name} RESET (fillfactor)"));
    }
}

/// The foreign keys of a table.
fn foreign_keys(table: Oid) -> Vec<Oid> {
    spi::column::<Oid>(
        "SELECT oid FROM pg_catalog.pg_constraint WHERE conrelid = $1 AND contype = 'f'",
        &[table.into()],
    )
}

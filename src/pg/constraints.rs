//! Constraints by their names.

use super::compat::oid_list;
use pgrx::pg_sys::{self, Oid};

/// OIDs of pg_constraint, and of its index on name and schema.
const CATALOG: u32 = 2606;
const BY_NAME: u32 = 2664;

/// The schema that SET CONSTRAINTS finds a name in, and the tables that have such a constraint there. Takes no snapshot for the transaction, as that statement does not.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn find(name: *const pg_sys::RangeVar) -> Option<(Oid, Vec<Oid>)> {
    // SAFETY: the caller's promise; the keys are those of the index, and rows are read while the scan has them.
    unsafe {
        let schemas = match (*name).schemaname.is_null() {
            true => oid_list(pg_sys::fetch_search_path(true)),
            false => vec![pg_sys::LookupExplicitNamespace((*name).schemaname, false)],
        };
        let lock = pg_sys::AccessShareLock as pg_sys::LOCKMODE;
        let catalog = pg_sys::table_open(CATALOG.into(), lock);
        let mut key = pg_sys::ScanKeyData::default();
        let (column, equals) =
            (pg_sys::get_attnum(CATALOG.into(), c"conname".as_ptr()), pg_sys::BTEqualStrategyNumber as u16);
        pg_sys::ScanKeyInit(&mut key, column, equals, pg_sys::F_NAMEEQ.into(), (*name).relname.into());
        let scan = pg_sys::systable_beginscan(catalog, BY_NAME.into(), true, std::ptr::null_mut(), 1, &mut key);
        let columns = [c"connamespace", c"conrelid"].map(|column| pg_sys::get_attnum(CATALOG.into(), column.as_ptr()));
        let next = || {
            let row = std::ptr::NonNull::new(pg_sys::systable_getnext(scan))?.as_ptr();
            let value = |column: i16| pg_sys::heap_getattr(row, column.into(), (*catalog).rd_att, &mut false).value();
            Some((Oid::from(value(columns[0]) as u32), Oid::from(value(columns[1]) as u32)))
        };
        let all: Vec<_> = std::iter::from_fn(next).collect();
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(catalog, lock);
        let schema = schemas.into_iter().find(|schema| all.iter().any(|(own, _)| own == schema))?;
        Some((schema, all.into_iter().filter(|(own, _)| *own == schema).map(|(_, table)| table).collect()))
    }
}

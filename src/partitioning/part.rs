//! Creates partitions with the parent's owner, privileges, indexes, constraints and columnar options.

use super::convert::oids;
use super::parts::inherit;
use crate::columnar;
use crate::pg::catalog::constraints;
use crate::pg::partition::{attach as pg_attach, ddl};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, Rel, qualified_name, server};
use pgrx::spi;
use std::ffi::{CStr, CString};

/// Makes an empty table that can become a partition of another one, which is locked as ATTACH PARTITION locks it. Its name is a stem with a suffix; it has the
/// same access method if no other is given.
pub fn create(table: Rel, stem: &CStr, suffix: &str, method: Option<&str>) -> Oid {
    let (own, parent) = (free_name(table, stem, suffix), table.sql_name());
    let (name, storage) = (qualified_name(table.schema(), &own), table.storage_clauses(method));
    server::as_superuser(|| {
        // Defaults and constraints are copied, and nothing of them is evaluated.
        ddl::execute(&format!(
            "CREATE TABLE {name} (LIKE {parent} INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED \
             INCLUDING STORAGE INCLUDING COMPRESSION){storage}"
        ));
        // SAFETY: within a transaction; the name is terminated.
        let part = unsafe { pg_sys::get_relname_relid(own.as_ptr(), table.schema()) };
        if columnar::am::is_columnar(OpenRel::table(part, LockMode::NoLock).rel().raw()) {
            columnar::inherit_options(table.oid(), part);
        }
        inherit::at_creation(table, part);
        part
    })
}

/// For such a table that gets existing rows. CREATE TABLE ... LIKE marks all constraints as valid, so the planner would trust them,
/// and VALIDATE CONSTRAINT would skip the rows.
pub fn inherit_not_valid(table: Oid, part: Oid) -> Result<(), spi::Error> {
    const QUERY: &str = "SELECT c.oid FROM pg_constraint c JOIN pg_constraint t USING (conname)
        WHERE t.conrelid = $1 AND c.conrelid = $2 AND c.convalidated AND NOT t.convalidated";
    for constraint in server::with_system_names(|| oids(QUERY, &[table.into(), part.into()]))? {
        OpenRel::table(part, LockMode::AccessShare).rel().invalidate();
        constraints::set_validated(constraint, false);
    }
    Ok(())
}

/// Makes such a table a partition, which takes the rows that `values` says as ATTACH PARTITION has it. Statements may be using the partitioned table.
pub fn attach(table: Rel, part: Oid, values: &str) -> Result<(), spi::Error> {
    let name = OpenRel::table(part, LockMode::NoLock).rel().sql_name();
    let statement = format!("ALTER TABLE {} ATTACH PARTITION {name} FOR VALUES {values}", table.sql_name());
    server::as_superuser(|| {
        pg_attach::attach_empty(table.oid(), part, table.owner(), &statement)?;
        inherit::at_attachment(table.oid(), part)
    })
}

/// A name for a partition that nothing else in the table's schema has.
fn free_name(table: Rel, stem: &CStr, suffix: &str) -> CString {
    let suffix = CString::new(suffix).unwrap_or_default();
    // SAFETY: within a transaction; the strings are terminated, and so is the result.
    unsafe {
        let free = pg_sys::ChooseRelationName(stem.as_ptr(), std::ptr::null(), suffix.as_ptr(), table.schema(), false);
        CStr::from_ptr(free).to_owned()
    }
}

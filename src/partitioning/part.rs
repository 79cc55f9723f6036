//! Creates partitions with the parent's owner, privileges, indexes, constraints and columnar options.

use super::parts::inherit;
use super::sys::attach as pg_attach;
use crate::columnar;
use crate::pg::catalog::{constraints, lookup, names};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, Rel, qualified_name, server, spi};
use std::ffi::{CStr, CString};

/// Creates an empty table that can become a partition of `table`, which must be locked as for ATTACH PARTITION. The access method
/// defaults to the parent's.
pub fn create(table: Rel, stem: &CStr, suffix: &str, method: Option<&str>) -> Oid {
    let suffix = CString::new(suffix).unwrap_or_default();
    let schema = super::parts::schema::prepare_home(table.oid()).unwrap_or(table.schema());
    let own = names::choose_relation(schema, stem, None, &suffix);
    let name = qualified_name(schema, &own);
    let parent = table.sql_name();
    let storage = table.storage_clauses(method);
    server::as_superuser(|| {
        // Defaults and constraints are copied, and nothing of them is evaluated.
        ddl::execute(&format!(
            "CREATE TABLE {name} (LIKE {parent} INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED \
             INCLUDING STORAGE INCLUDING COMPRESSION){storage}"
        ));
        let part = lookup::relation_in(schema, &own).unwrap_or_default();
        if columnar::am::is_columnar(OpenRel::table(part, LockMode::NoLock).rel()) {
            columnar::inherit_options(table.oid(), part);
        }
        inherit::at_creation(table, part);
        part
    })
}

/// For such a table that gets existing rows. CREATE TABLE ... LIKE marks all constraints as valid, so the planner would trust them,
/// and VALIDATE CONSTRAINT would skip the rows.
pub fn inherit_not_valid(table: Oid, part: Oid) {
    const QUERY: &str = "SELECT c.oid FROM pg_constraint c JOIN pg_constraint t USING (conname)
        WHERE t.conrelid = $1 AND c.conrelid = $2 AND c.convalidated AND NOT t.convalidated";
    for constraint in server::with_system_names(|| spi::column::<Oid>(QUERY, &[table.into(), part.into()])) {
        OpenRel::table(part, LockMode::AccessShare).rel().invalidate();
        constraints::set_validated(constraint, false);
    }
}

/// Attaches such a table. `values` follows FOR VALUES. Statements of this session may be using the parent.
pub fn attach(table: Rel, part: Oid, values: &str) {
    let name = OpenRel::table(part, LockMode::NoLock).rel().sql_name();
    let statement = format!("ALTER TABLE {} ATTACH PARTITION {name} FOR VALUES {values}", table.sql_name());
    server::as_superuser(|| {
        pg_attach::attach_empty(table.oid(), part, table.owner(), &statement);
        inherit::at_attachment(table.oid(), part)
    })
}

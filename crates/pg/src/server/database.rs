//! Databases of the server and the extension in them.

use std::ffi::CStr;

use crate::{LockMode, pg_sys};

/// A database as `pg_database` describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Database {
    /// Its OID.
    pub oid: pg_sys::Oid,
    /// Whether connections are possible: allowed, and not left half dropped.
    pub connectable: bool,
    /// Neither template0 nor half dropped.
    pub may_have_data: bool,
}

/// Every database of the server. Only in a transaction; a connection to no database suffices.
pub fn list() -> Vec<Database> {
    scan(None)
}

/// Unlike `get_database_oid`, this uses no index, so a connection to no database suffices.
pub fn find(name: &CStr) -> Option<pg_sys::Oid> {
    scan(Some(name)).first().map(|database| database.oid)
}

fn scan(name: Option<&CStr>) -> Vec<Database> {
    let mut databases = Vec::new();
    // SAFETY: an ordinary catalog scan; the relation and the scan are closed before returning, an ERROR leaves
    // both to transaction abort. Tuples of pg_database start with the fixed part that FormData describes.
    unsafe {
        // Sets the horizon that the scan prunes with, as autovacuum's launcher does.
        pg_sys::GetTransactionSnapshot();
        let relation = pg_sys::table_open(pg_sys::DatabaseRelationId, pg_sys::AccessShareLock as pg_sys::LOCKMODE);
        let scan = pg_sys::table_beginscan_catalog(relation, 0, std::ptr::null_mut());
        loop {
            let tuple = pg_sys::heap_getnext(scan, pg_sys::ScanDirection::ForwardScanDirection);
            if tuple.is_null() {
                break;
            }
            let form = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_database>();
            /// `datconnlimit` of a database whose DROP was interrupted.
            const INVALID: i32 = -2;
            let connectable = form.datallowconn && form.datconnlimit != INVALID;
            /// `Template0DbOid`
            const TEMPLATE0: u32 = 4;
            let may_have_data = form.datconnlimit != INVALID && form.oid.to_u32() != TEMPLATE0;
            if name.is_none_or(|name| name == CStr::from_ptr(form.datname.data.as_ptr())) {
                databases.push(Database { oid: form.oid, connectable, may_have_data });
            }
        }
        pg_sys::table_endscan(scan);
        pg_sys::table_close(relation, pg_sys::AccessShareLock as pg_sys::LOCKMODE);
    }
    databases
}

/// True if this database has the extension. Only in a transaction.
pub fn has_extension(name: &'static CStr) -> bool {
    // SAFETY: a catalog lookup by a terminated string; a missing extension is no error.
    unsafe { pg_sys::get_extension_oid(name.as_ptr(), true) != pg_sys::InvalidOid }
}

/// Locks the extension until the end of the transaction. An exclusive lock conflicts with all other callers.
pub fn lock_extension(name: &'static CStr, is_exclusive: bool) {
    let mode = if is_exclusive { LockMode::ShareRowExclusive } else { LockMode::RowExclusive };
    // SAFETY: the name is terminated. Any OID can be locked, including the invalid one of a missing extension.
    unsafe {
        let extension = pg_sys::get_extension_oid(name.as_ptr(), true);
        pg_sys::LockDatabaseObject(pg_sys::ExtensionRelationId, extension, 0, mode.raw());
    }
}

/// OID of the database of this process.
pub fn current() -> pg_sys::Oid {
    // SAFETY: set once when the process connects.
    unsafe { pg_sys::MyDatabaseId }
}

/// Name of a database, or None if it does not exist. Only in a transaction.
pub fn name(oid: pg_sys::Oid) -> Option<String> {
    // SAFETY: a catalog lookup that returns null or a palloc'd, terminated string.
    unsafe {
        let name = pg_sys::get_database_name(oid);
        (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
    }
}

/// Whether this process is connected to a database with another name. False outside a transaction until the name has
/// been cached.
pub fn is_other_than(wanted: &str) -> bool {
    thread_local! {
        /// A database cannot be renamed while it has connections.
        static OWN: std::cell::OnceCell<String> = const { std::cell::OnceCell::new() };
    }
    // Unguarded hooks call this too. The row has been in the system cache since the process connected.
    // SAFETY: within a transaction; the name is null or terminated.
    let look_up = || unsafe {
        let name = crate::ffi::unguarded::get_database_name(current());
        (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
    };
    OWN.with(|own| {
        if own.get().is_none()
            && super::in_transaction()
            && let Some(found) = look_up()
        {
            own.get_or_init(|| found);
        }
        own.get().is_some_and(|own| own != wanted)
    })
}

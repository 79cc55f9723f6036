//! Security labels of relations and their columns.

use crate::node::{Ref, c_string};
use std::ffi::{CStr, CString};
use std::sync::{Once, OnceLock};

use crate::access::row_scan;
use crate::transaction::snapshot::Snap;
use crate::{LockMode, pg_sys};

/// The provider whose labels hold a hypertable's chunk options.
pub const HYPERTABLE: &CStr = c"orochi_hypertable";
/// The provider whose labels hold a table's distribution.
pub const DISTRIBUTED: &CStr = c"orochi_cluster";
/// The provider whose labels say where a function's calls run.
pub const FUNCTION: &CStr = c"orochi_function";
/// The provider whose labels hold the first names of an enum's renamed values.
pub const ENUM: &CStr = c"orochi_enum";
/// The provider whose labels mark the targets of mirrors.
pub const MIRROR: &CStr = c"orochi_mirror";

/// The provider whose labels name the schema of a table's chunks and shards.
pub const PART_SCHEMA: &CStr = c"orochi_part_schema";

/// A subquery that decodes the [`DISTRIBUTED`] labels of tables. It is not a view, because it also runs on nodes with an older catalog.
///
/// `layout` is `sharded`, `unsharded` or `reference`. `rows_are` is `here` or `elsewhere` for an unsharded table, and otherwise NULL.
pub const CLUSTER_TABLES: &str = "(SELECT objoid, label,
        CASE WHEN label = 'reference' THEN label WHEN label LIKE 'shards=1, rows=%' THEN 'unsharded' ELSE 'sharded' END AS layout,
        substring(label FROM '^shards=1, rows=([a-z]+)') AS rows_are, substring(label FROM ', group=(.*)') AS group_name
    FROM pg_catalog.pg_seclabel WHERE classoid = 'pg_catalog.pg_class'::pg_catalog.regclass AND objsubid = 0 AND provider = 'orochi_cluster')";

/// Decides whether an object may have a label; raises an error if not. `None` removes the label.
pub type Check = fn(&pg_sys::ObjectAddress, Option<&str>);

/// A label provider: PostgreSQL does not tell a hook whose label it is to check, so each has its own.
struct Provider {
    registered: OnceLock<(&'static CStr, Check)>,
    hook: unsafe extern "C-unwind" fn(*const pg_sys::ObjectAddress, *const std::ffi::c_char),
    /// Registers it with PostgreSQL.
    installed: Once,
}

static PROVIDERS: [Provider; 10] = [
    provider(check_label::<0>),
    provider(check_label::<1>),
    provider(check_label::<2>),
    provider(check_label::<3>),
    provider(check_label::<4>),
    provider(check_label::<5>),
    provider(check_label::<6>),
    provider(check_label::<7>),
    provider(check_label::<8>),
    provider(check_label::<9>),
];

const fn provider(
    hook: unsafe extern "C-unwind" fn(*const pg_sys::ObjectAddress, *const std::ffi::c_char),
) -> Provider {
    Provider { registered: OnceLock::new(), hook, installed: Once::new() }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn check_label<const INDEX: usize>(
    object: *const pg_sys::ObjectAddress,
    label: *const std::ffi::c_char,
) {
    // SAFETY: core passes a valid object and a terminated string or null.
    unsafe {
        let text = (!label.is_null()).then(|| CStr::from_ptr(label).to_string_lossy());
        if let Some((_, check)) = PROVIDERS[INDEX].registered.get() {
            check(&*object, text.as_deref());
        }
    }
}

/// Declares a label provider and its validation. Once per process and provider, in `_PG_init`.
pub fn register(name: &'static CStr, check: Check) {
    let free = PROVIDERS.iter().find(|provider| provider.registered.get().is_none());
    debug_assert!(free.is_some(), "too many security label providers");
    if let Some(provider) = free {
        let _ = provider.registered.set((name, check));
    }
}

/// Registers a provider with PostgreSQL when a statement first names it. Any earlier, it would receive statements without a FOR clause.
pub fn before_statement(statement: Ref<pg_sys::SecLabelStmt>) {
    let Some(named) = c_string!(statement.provider) else { return };
    for provider in &PROVIDERS {
        if let Some((name, _)) = provider.registered.get()
            && named == *name
        {
            // SAFETY: the name and the function live as long as the process.
            let register = || unsafe { pg_sys::register_label_provider(name.as_ptr(), Some(provider.hook)) };
            provider.installed.call_once(register);
        }
    }
}

fn address(relation: pg_sys::Oid, column: i32) -> pg_sys::ObjectAddress {
    pg_sys::ObjectAddress { classId: pg_sys::RelationRelationId, objectId: relation, objectSubId: column }
}

/// Label of a relation, if `column` is 0, or of one of its columns.
pub fn get(relation: pg_sys::Oid, column: i32, provider: &CStr) -> Option<String> {
    of_object(address(relation, column), provider)
}

pub fn of_object(object: pg_sys::ObjectAddress, provider: &CStr) -> Option<String> {
    // SAFETY: returns null or a palloc'd terminated string.
    unsafe {
        let label = pg_sys::GetSecurityLabel(&object, provider.as_ptr());
        if label.is_null() {
            return None;
        }
        let text = CStr::from_ptr(label).to_string_lossy().into_owned();
        pg_sys::pfree(label.cast());
        Some(text)
    }
}

/// Whether a relation has this label in a snapshot.
pub fn is_visible(relation: pg_sys::Oid, provider: &CStr, label: &str, snapshot: Snap) -> bool {
    let catalog = crate::OpenRel::table(pg_sys::SecLabelRelationId, LockMode::AccessShare);
    let keys = [(1, pg_sys::F_OIDEQ, relation.into()), (2, pg_sys::F_OIDEQ, pg_sys::RelationRelationId.into())];
    // SAFETY: the keys are the index's first columns. Columns 4 and 5 are the provider and the label, which are text and not null.
    let matches = unsafe {
        row_scan::catalog_rows_at(
            Some(snapshot),
            pg_sys::SecLabelRelationId,
            pg_sys::SecLabelObjectIndexId,
            &keys,
            |row| {
                let value = |column| pg_sys::heap_getattr(row, column, catalog.rel().desc(), &mut false);
                let text = |column| CStr::from_ptr(pg_sys::text_to_cstring(value(column).cast_mut_ptr()));
                text(4) == provider && text(5).to_bytes() == label.as_bytes()
            },
        )
    };
    catalog.unlock(LockMode::AccessShare);
    matches.contains(&true)
}

/// The relations that have a label of this provider. Needs no snapshot.
pub fn relations(provider: &CStr) -> Vec<pg_sys::Oid> {
    // SAFETY: the scan has no keys, and the catalog's first column is an OID that is never null.
    let mut objects = unsafe {
        row_scan::catalog_rows(pg_sys::SecLabelRelationId, pg_sys::SecLabelObjectIndexId, &[], |row| {
            *pg_sys::GETSTRUCT(row).cast::<pg_sys::Oid>()
        })
    };
    objects.dedup();
    objects.retain(|object| get(*object, 0, provider).is_some());
    objects
}

/// Sets or removes the label of a relation or a column. The caller has checked permissions and the label.
pub fn set(relation: pg_sys::Oid, column: i32, provider: &CStr, label: Option<&str>) {
    set_on_object(address(relation, column), provider, label);
}

pub fn set_on_object(object: pg_sys::ObjectAddress, provider: &CStr, label: Option<&str>) {
    let text = label.and_then(|label| CString::new(label).ok());
    // SAFETY: both strings are terminated and live during the call.
    unsafe {
        pg_sys::SetSecurityLabel(
            &object,
            provider.as_ptr(),
            text.as_ref().map_or(std::ptr::null(), |text| text.as_ptr()),
        );
    }
}

//! Options of a columnar table. Table access methods cannot define storage parameters, so options are stored in a
//! security label of the provider `orochi`, which pg_dump preserves:
//! `compression=zstd, compression_level=9, stripe_row_limit=50000`. Columns in segment_by, order_by and bloom_filter
//! have their own labels (`ordering.rs`).

use super::write::options::{Options, PROVIDER};
use super::write::ordering::{self, ROLES};
use super::{am, btree};
use crate::pg::catalog::{Catalog, label};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::pg_sys::Oid;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, Rel, pg_sys, server};
use pgrx::prelude::*;
use std::ffi::CStr;
use std::sync::OnceLock;

/// Callbacks that propagate a change of options to other nodes.
pub struct Sharing {
    /// Before the table is locked.
    pub before: fn(Oid),
    /// After the provider's labels have been updated.
    pub after: fn(Oid, &CStr),
}

static SHARING: OnceLock<Sharing> = OnceLock::new();

/// Registers the callbacks. Once, in `_PG_init`.
pub fn share(sharing: Sharing) {
    SHARING.get_or_init(|| sharing);
}

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, check_label);
}

/// Accepts a label only on a columnar table, and only with options that exist.
fn check_label(object: &pg_sys::ObjectAddress, text: Option<&str>) {
    let Some(text) = text else { return };
    if object.classId != Catalog::Relation.oid() {
        OrochiError::WrongObject { what: "columnar options can only be set on a table or a column".into() }.raise();
    }
    // pg_dump may restore a hypertable's options before its hypertable label.
    let open = OpenRel::table(object.objectId, LockMode::AccessShare);
    let table = if open.rel().is_partitioned() { open } else { columnar(object.objectId) };
    match object.objectSubId {
        0 => check_version(table.rel(), Options::parse(text).or_raise()),
        column => ordering::check_label(table.rel(), column, text),
    }
}

/// Refuses an option that servers of the previous release could not parse.
fn check_version(table: Rel, options: Options) {
    if options.index_format.is_some() && !btree::can_pack() {
        OrochiError::OperationFailed {
            what: format!("cannot set the index format of table \"{}\" during a rolling upgrade", table.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "All indexes are dense before cluster version 3.".into(),
            hint: Some("Upgrade all nodes and call orochi.finalize_upgrade()."),
        }
        .raise();
    }
}

fn store(table: Oid, options: Options) {
    let text = options.to_string();
    label::set(table, 0, PROVIDER, (!text.is_empty()).then_some(text.as_str()));
}

/// Removes the options of a table that is no longer columnar.
pub fn forget(table: Oid) {
    if label::get(table, 0, PROVIDER).is_some() {
        label::set(table, 0, PROVIDER, None);
    }
    ordering::forget(OpenRel::table(table, LockMode::NoLock).rel());
}

/// Gives a chunk that is columnar, or about to become so, the options of its hypertable.
pub fn inherit(parent: Oid, chunk: Oid) {
    let chunk = OpenRel::table(chunk, LockMode::NoLock);
    // A chunk without an index format of its own follows later changes of its hypertable's.
    let mut options = Options::of_oid(parent);
    options.index_format = None;
    if options != Options::default() {
        options.index_format = Options::of(chunk.rel()).index_format;
        store(chunk.rel().oid(), options);
    }
    let parent = OpenRel::table(parent, LockMode::NoLock);
    for role in ROLES {
        let columns = ordering::list(parent.rel(), role);
        if !columns.is_empty() {
            ordering::set_list(chunk.rel(), role, &columns);
            server::next_command();
        }
    }
}

/// Opens a columnar table or a hypertable, whose options are those of new columnar chunks; raises an error if the relation is neither.
fn columnar(oid: Oid) -> OpenRel {
    let table = OpenRel::table(oid, LockMode::AccessShare);
    let is_hypertable = || table.rel().is_partitioned() && label::get(oid, 0, label::HYPERTABLE).is_some();
    if !am::is_columnar(table.rel()) && !is_hypertable() {
        OrochiError::WrongObject { what: format!("\"{}\" is not a columnar table", table.rel().name()) }.raise();
    }
    table
}

/// Sets options for a columnar table's future stripes. NULL leaves an option unchanged, and `reset` first clears them
/// all. `segment_by`, `order_by` and `bloom_filter` list columns; an empty list clears the option.
#[pg_extern(volatile, parallel_unsafe)]
fn columnar_set_options(
    table_name: RegClass,
    compression: default!(Option<&str>, "NULL"),
    compression_level: default!(Option<i32>, "NULL"),
    stripe_row_limit: default!(Option<i32>, "NULL"),
    recluster_stripes: default!(Option<i32>, "NULL"),
    segment_by: default!(Option<&str>, "NULL"),
    order_by: default!(Option<&str>, "NULL"),
    bloom_filter: default!(Option<&str>, "NULL"),
    reset: default!(NotNull<bool>, false),
) {
    server::forbid_if_read_only(c"orochi.columnar_set_options()");
    server::require_owner_of(table_name.0);
    SHARING.get().inspect(|sharing| (sharing.before)(table_name.0));
    let table = columnar(table_name.0);
    let NotNull(reset) = reset;
    let mut options = if reset { Options::default() } else { Options::of(table.rel()) };
    let given = [
        compression.map(|v| ("compression", v.to_owned())),
        compression_level.map(|v| ("compression_level", v.to_string())),
        stripe_row_limit.map(|v| ("stripe_row_limit", v.to_string())),
        recluster_stripes.map(|v| ("recluster_stripes", v.to_string())),
    ];
    for (name, value) in given.into_iter().flatten() {
        options.set(name, &value).or_raise();
    }
    store(table_name.0, options);
    if reset {
        ordering::forget(table.rel());
        server::next_command();
    }
    for (role, columns) in ROLES.into_iter().zip([segment_by, order_by, bloom_filter]) {
        if let Some(columns) = columns {
            ordering::set_list(table.rel(), role, columns);
            server::next_command();
        }
    }
    SHARING.get().inspect(|sharing| (sharing.after)(table_name.0, PROVIDER));
}

/// Sets the format of future index builds. NULL restores the default.
#[pg_extern(sql = false)]
fn columnar_set_index_format(table_name: RegClass, index_format: Option<&str>) {
    server::forbid_if_read_only(c"orochi.columnar_set_index_format()");
    server::require_owner_of(table_name.0);
    SHARING.get().inspect(|sharing| (sharing.before)(table_name.0));
    let table = columnar(table_name.0);
    let mut options = Options::of(table.rel());
    match index_format {
        Some(format) => options.set("index_format", format).or_raise(),
        None => options.index_format = None,
    }
    check_version(table.rel(), options);
    store(table_name.0, options);
    server::next_command();
    SHARING.get().inspect(|sharing| (sharing.after)(table_name.0, PROVIDER));
}

/// Options of a columnar table as text, empty if it has none of its own.
#[pg_extern(stable, parallel_safe)]
fn columnar_options(table_name: RegClass) -> String {
    let table = columnar(table_name.0);
    let mut shown = vec![Options::of(table.rel()).to_string()];
    shown.extend(ROLES.map(|role| {
        let columns = ordering::list(table.rel(), role);
        if columns.is_empty() { columns } else { format!("{}=({columns})", role.option()) }
    }));
    shown.retain(|text| !text.is_empty());
    shown.join(", ")
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.columnar_set_options(regclass, text, int, int, int, text, text, text, bool) IS
    'sets options of a columnar table: compression, compression_level, stripe_row_limit, recluster_stripes, segment_by, order_by, bloom_filter';
COMMENT ON FUNCTION orochi.columnar_options(regclass) IS 'options of a columnar table as text';
CREATE FUNCTION orochi.columnar_set_index_format(table_name regclass, index_format text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'columnar_set_index_format_wrapper';
COMMENT ON FUNCTION orochi.columnar_set_index_format(regclass, text) IS 'chooses whether the B-trees of a columnar table or hypertable are built packed or dense';
"#,
    name = "columnar_options_comments",
    requires = [columnar_set_options, columnar_options]
);

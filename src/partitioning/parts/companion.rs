//! The *companion* of a schema, which holds the parts of its tables: `_public_parts` for `public`.
//!
//! Tools that compare a schema with a model would drop the parts as unknown tables. A single schema for all parts would expose them
//! to roles that cannot use their table's schema, and their names would collide between the dumps of different schemas. So each
//! schema has its own, with the same owner and privileges. Each node creates it on demand, like the parts themselves.

use crate::pg::LockMode;
use crate::pg::catalog::{invalidation, lookup, names, schemas};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::storage::locks::Lock;
use crate::pg::types::encoding;
use crate::pg::{server, spi};
use std::ffi::{CStr, CString};

const PREFIX: &[u8] = b"_";
const SUFFIX: &[u8] = b"_parts";
/// A longer name is cut, and gets a hash of the whole.
const MAX_STEM_BYTES: usize = pg_sys::NAMEDATALEN as usize - 1 - PREFIX.len() - SUFFIX.len();

/// Whether a name has the form of a companion's.
pub fn is_name(name: &CStr) -> bool {
    name.to_bytes().strip_prefix(PREFIX).is_some_and(|rest| rest.ends_with(SUFFIX))
}

/// The name of a schema's companion; `None` if it cannot have one.
pub fn name_for(schema: &CStr) -> Option<CString> {
    let is_reserved = [c"information_schema", c"orochi", c"orochi_internal"].contains(&schema);
    let name = schema.to_bytes();
    if is_reserved || name.starts_with(b"pg_") || is_name(schema) {
        return None;
    }
    if name.len() <= MAX_STEM_BYTES {
        return CString::new([PREFIX, name, SUFFIX].concat()).ok();
    }
    let hash = format!("_{:08x}", orochi_encoding::checksum(name) as u32);
    let stem = encoding::clip(name, MAX_STEM_BYTES - hash.len());
    CString::new([PREFIX, stem, hash.as_bytes(), SUFFIX].concat()).ok()
}

/// The schema that has the name of this one's companion, whoever owns it.
pub fn by_name(schema: Oid) -> Option<Oid> {
    lookup::schema(&name_for(&names::schema(schema)?)?)
}

/// A schema's companion. Any role can take its name, so the owners must be the same.
pub fn of(schema: Oid) -> Option<Oid> {
    by_name(schema).filter(|companion| schemas::owner(*companion) == schemas::owner(schema))
}

/// The schema whose companion would have this name.
pub fn base_of(name: &CStr) -> Option<Oid> {
    let stem = name.to_bytes().strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    if let Some(schema) = lookup::schema(&CString::new(stem).ok()?) {
        return Some(schema);
    }
    const LONG_NAMES: &str = "SELECT oid FROM pg_namespace WHERE octet_length(nspname::text) > $1";
    let long = server::with_system_names(|| spi::column::<Oid>(LONG_NAMES, &[(MAX_STEM_BYTES as i32).into()]));
    long.into_iter().find(|schema| names::schema(*schema).and_then(|own| name_for(&own)).as_deref() == Some(name))
}

fn lock(schema: Oid) -> Lock {
    Lock::object(pg_sys::NamespaceRelationId, schema)
}

/// The same as [`of`], for a statement that changes the schema. A companion that is created meanwhile would miss the change.
pub fn before_change(schema: Oid) -> Option<Oid> {
    of(schema).or_else(|| {
        lock(schema).acquire(LockMode::Share);
        invalidation::accept_messages();
        of(schema)
    })
}

/// Creates a schema's companion, unless its name is taken.
///
/// A background worker does not wait for another transaction that creates or changes it, because that may be waiting for the worker.
pub fn create(schema: Oid) {
    if by_name(schema).is_some() || names::schema(schema).and_then(|name| name_for(&name)).is_none() {
        return;
    }
    if !server::is_background_worker() {
        lock(schema).acquire(LockMode::ShareUpdateExclusive);
    } else if !lock(schema).try_acquire(LockMode::ShareUpdateExclusive) {
        return;
    }
    invalidation::accept_messages();
    let name = names::schema(schema).and_then(|name| name_for(&name));
    if let Some(name) = name.filter(|name| lookup::schema(name).is_none()) {
        schemas::create_like(&name, schema);
    }
}

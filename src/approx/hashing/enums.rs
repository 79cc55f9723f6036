//! The hash of an enum value: that of the first name it has had, so that stored sketches outlive `RENAME VALUE`.
//!
//! The type's security label maps the current names of renamed values to their first ones. Dumps keep it, unlike the values' OIDs.

use crate::pg::catalog::{Catalog, label};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::function::output_with;
use crate::pg::pg_sys::{self, Datum, ObjectAddress, Oid};
use crate::pg::server;
use crate::pg::session_state::PerTransaction;
use crate::pg::spi;
use std::collections::{BTreeMap, HashMap};
use xxhash_rust::xxh3::xxh3_64;

type FirstNames = BTreeMap<String, String>;

const LABELED_TYPES: &str = "SELECT objoid FROM pg_catalog.pg_seclabel WHERE provider = 'orochi_enum'";

thread_local! {
    /// By the OID of the value.
    static HASHES: PerTransaction<HashMap<usize, u64>> = PerTransaction::default();
}

/// Once, in `_PG_init`.
pub fn register() {
    label::register(label::ENUM, |object, text| {
        let is_valid = |text| Catalog::Type.is(object.classId) && serde_json::from_str::<FirstNames>(text).is_ok();
        if !text.is_none_or(is_valid) {
            OrochiError::WrongObject { what: "the label must be a JSON object of names, on an enum type".into() }
                .raise();
        }
        forget_hashes();
    });
}

/// # Safety
/// `value` must be of this enum type.
pub(super) unsafe fn hash(enum_type: Oid, value: Datum) -> u64 {
    if let Some(known) = PerTransaction::with(&HASHES, |hashes| hashes.get(&value.value()).copied()) {
        return known;
    }
    // SAFETY: the function accepts the values of all enums.
    let name = unsafe { output_with(pg_sys::F_ENUM_OUT, value) };
    let hash = match name.to_str() {
        Ok(name) => xxh3_64(hashed_name(&first_names(enum_type), name).as_bytes()),
        Err(_) => xxh3_64(name.to_bytes()),
    };
    PerTransaction::with(&HASHES, |hashes| hashes.insert(value.value(), hash));
    hash
}

pub fn forget_hashes() {
    PerTransaction::with(&HASHES, HashMap::clear);
}

fn address(enum_type: Oid) -> ObjectAddress {
    ObjectAddress { classId: Catalog::Type.oid(), objectId: enum_type, objectSubId: 0 }
}

fn first_names(enum_type: Oid) -> FirstNames {
    let text = label::of_object(address(enum_type), label::ENUM);
    text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// A new value that takes the first name of a renamed one gets a suffix.
fn hashed_name(first_names: &FirstNames, name: &str) -> String {
    if let Some(first) = first_names.get(name) {
        return first.clone();
    }
    let mut hashed = name.to_owned();
    while first_names.values().any(|first| *first == hashed) {
        hashed.push('\u{1}');
    }
    hashed
}

/// Called after a value has been renamed.
pub fn record_rename(enum_type: Oid, old: &str, new: String) {
    let mut names = first_names(enum_type);
    let first = hashed_name(&names, old);
    names.remove(old);
    if first != new {
        names.insert(new, first);
    }
    let text = serde_json::to_string(&names).ok().filter(|_| !names.is_empty());
    label::set_on_object(address(enum_type), label::ENUM, text.as_deref());
}

pub fn remove_labels() {
    for enum_type in server::as_superuser(|| server::with_system_names(|| spi::column(LABELED_TYPES, &[]))) {
        label::set_on_object(address(enum_type), label::ENUM, None);
    }
}

//! Chunk creation times, which PostgreSQL does not record. They are stored in a label on the chunk, in microseconds
//! since 2000 (UTC).

use super::definition::PROVIDER;
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel};

/// The label's prefix.
const CREATED: &str = "created_at=";

/// Records this transaction's start as a chunk's creation time.
pub fn note(chunk: Oid) {
    set(chunk, state::start_time());
}

pub fn set(chunk: Oid, time: i64) {
    label::set(chunk, 0, PROVIDER, Some(&format!("{CREATED}{time}")));
}

/// A chunk's creation time; `None` for a table that a user has attached.
pub fn of(chunk: Oid) -> Option<i64> {
    label::get(chunk, 0, PROVIDER)?.strip_prefix(CREATED)?.parse().ok()
}

/// Checks such a label, which pg_dump writes before the chunk is attached. False if it is another one.
pub fn check(object: &pg_sys::ObjectAddress, text: &str) -> bool {
    let Some(time) = text.strip_prefix(CREATED) else { return false };
    if OpenRel::table(object.objectId, LockMode::AccessShare).rel().is_partitioned() {
        OrochiError::WrongObject {
            what: format!("option \"{CREATED}\" can only be set on a chunk, not on a hypertable"),
        }
        .raise();
    }
    if time.parse::<i64>().is_err() {
        let hint = "The value must be the chunk's creation time in microseconds since 2000-01-01.";
        OrochiError::InvalidOption { what: format!("invalid chunk option: \"{text}\""), hint: hint.into() }.raise();
    }
    true
}

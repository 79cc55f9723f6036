//! Chunk creation times, which PostgreSQL does not record. They are stored in a label on the chunk, in microseconds
//! since 2000 (UTC).

use super::definition::PROVIDER;
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::{LockMode, OpenRel, pg_sys};

/// What the label begins with.
const CREATED: &str = "created_at=";

/// Notes that a chunk was made by this transaction.
pub fn note(chunk: pg_sys::Oid) {
    // SAFETY: within a transaction.
    let now = unsafe { pg_sys::GetCurrentTransactionStartTimestamp() };
    label::set(chunk, 0, PROVIDER, Some(&format!("{CREATED}{now}")));
}

/// When a chunk was made; `None` of a table that was attached.
pub fn of(chunk: pg_sys::Oid) -> Option<i64> {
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

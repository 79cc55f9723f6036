//! Makes keys such as `('jobs'::regclass::int, 42)` exclude each other, although the table has another OID on each node.
//!
//! A client may send the OID as a plain number, so it is recognized by its value. That may be a coincidence, so the key itself is still locked.
//! An *alias*, which is a hash with the table's name in place of its OID, is locked as well.

use super::lock::{Key, Lock};
use crate::cluster::session::object_ids;
use crate::pg::catalog::{inventory, lookup, names, relations};
use crate::pg::pg_sys::Oid;

/// Not quoted, because quoting depends on a setting.
fn name(number: u32) -> Option<Vec<u8>> {
    let relation = Some(Oid::from(number)).filter(|it| inventory::has_relation(*it))?;
    let class = relations::class(relation)
        .filter(|_| object_ids::is_shared(lookup::index_table(relation).unwrap_or(relation)))?;
    Some([names::schema(class.relnamespace)?, names::relation(relation)?].map(|it| it.into_bytes_with_nul()).concat())
}

/// One for each way to read the two halves of the key as numbers or relations.
pub fn of(lock: Lock) -> Vec<Lock> {
    let (form, halves) = match lock.key {
        Key::Single(key) => (1, [(key >> 32) as u32, key as u32]),
        Key::Pair(first, second) => (2, [first as u32, second as u32]),
    };
    // A name never begins with a zero.
    let [first, second] = halves.map(|half| [Some(u64::from(half).to_be_bytes().to_vec()), name(half)]);
    let readings = first.iter().flatten().flat_map(|first| second.iter().flatten().map(move |second| (first, second)));
    let hashes =
        readings.skip(1).map(|(first, second)| xxhash_rust::xxh3::xxh3_64(&[&[form][..], first, second].concat()));
    hashes.map(|hash| Lock { key: Key::Single(hash.cast_signed()), ..lock }).collect()
}

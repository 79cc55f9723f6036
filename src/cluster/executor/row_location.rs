//! How the rows of a query say where they are stored. A remote row that is locked later has a small number as its `tableoid`.

use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, c_string, items};
use crate::pg::pg_sys::{self, Oid};
use std::cell::RefCell;

/// Begins the names of the hidden columns that locate the rows of a cursor.
pub const LOCATION_PREFIX: &str = "orochi_key_location_";

/// OIDs below this belong to system catalogs.
const MAX_SHARD_NUMBER: u32 = pg_sys::FirstGenbkiObjectId;

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RemoteShard {
    pub node: NodeId,
    /// On that node.
    pub oid: u32,
    pub table: Oid,
    /// Invalid for the current user.
    pub reader: Oid,
}

thread_local! {
    /// The shards that this session has numbered.
    static SHARDS: RefCell<Vec<RemoteShard>> = const { RefCell::new(Vec::new()) };
}

pub fn shard_number(node: NodeId, oid: u32, (table, reader): (Oid, Oid)) -> Result<u32, OrochiError> {
    let shard = RemoteShard { node, oid, table, reader };
    SHARDS.with_borrow_mut(|shards| {
        // Rows of a shard mostly come together.
        let index = shards.iter().rposition(|known| *known == shard).unwrap_or_else(|| {
            shards.push(shard);
            shards.len() - 1
        });
        let number = u32::try_from(index + 1).ok().filter(|number| *number < MAX_SHARD_NUMBER);
        number.ok_or_else(|| OrochiError::LimitExceeded {
            what: "this session has locked rows in too many shards".into(),
        })
    })
}

pub fn numbered_shard(number: u32) -> Option<RemoteShard> {
    SHARDS.with_borrow(|shards| shards.get((number as usize).checked_sub(1)?).copied())
}

/// Whether a cursor has hidden system columns for WHERE CURRENT OF.
pub fn has_row_locations(query: Ref<pg_sys::Query>) -> bool {
    let mut names = items!(query.targetList, TargetEntry)
        .filter(|entry| entry.resjunk)
        .filter_map(|entry| c_string!(entry.resname));
    names.any(|name| name.to_bytes().starts_with(LOCATION_PREFIX.as_bytes()))
}

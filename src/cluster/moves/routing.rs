//! Finds the new shard of a row, before its table has that partition key or shard count.

use crate::cluster::transport::codec::Decoder;
use crate::pg::Rel;
use crate::pg::catalog::lookup;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{self, Datum};
use serde::{Deserialize, Serialize};
use std::ffi::CString;

#[derive(Clone, Serialize, Deserialize)]
pub struct Routing {
    pub column: String,
    pub shards: u32,
}

/// Returns positions in a sorted list of shard numbers. Valid as long as the memory context in which it was created.
pub struct RowRouter<'a> {
    key: HashKey<'a>,
    shards: u32,
    numbers: &'a [u32],
    decoder: Decoder,
}

impl Routing {
    pub fn for_rows_of<'a>(&self, table: Rel, numbers: &'a [u32]) -> Result<RowRouter<'a>, OrochiError> {
        let key = HashKey::for_column(table, table.column_number(&self.column))
            .ok_or_else(|| OrochiError::Internal(format!("column \"{}\" has no hash function", self.column)))?;
        Ok(RowRouter { key, shards: self.shards, numbers, decoder: Decoder::new(lookup::row_type(table.oid()), -1) })
    }
}

impl RowRouter<'_> {
    pub fn route(&self, values: &[Datum], nulls: &[bool]) -> Result<usize, OrochiError> {
        // Hash functions may detoast the key.
        let _scratch = ScratchContext::enter();
        let column = self.key.column() as usize - 1;
        self.position((!nulls[column]).then_some(values[column]))
    }

    pub fn route_text(&mut self, row: &str) -> Result<usize, OrochiError> {
        let _scratch = ScratchContext::enter();
        let (row, mut is_null) = (self.decoder.decode(&CString::new(row).unwrap_or_default()), false);
        // SAFETY: the row was decoded as the row type of the key's table.
        let value = unsafe { pg_sys::GetAttributeByNum(row.cast_mut_ptr(), self.key.column(), &mut is_null) };
        self.position((!is_null).then_some(value))
    }

    fn position(&self, value: Option<Datum>) -> Result<usize, OrochiError> {
        let shard = self.key.remainder(value, self.shards);
        self.numbers
            .binary_search(&shard)
            .map_err(|_| OrochiError::Internal(format!("a row of shard {shard} is in the wrong shard")))
    }
}

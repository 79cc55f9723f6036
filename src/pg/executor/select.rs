//! Queries that only read. pgrx's `Spi::get_one` gives the transaction an id first, which a standby cannot.

use pgrx::datum::DatumWithOid;
use pgrx::{FromDatum, IntoDatum, Spi, spi};

/// The first value of the first row that a query finds, if it finds one. The type must own what it holds.
pub fn one<T: FromDatum + IntoDatum>(query: &str, arguments: &[DatumWithOid]) -> Result<Option<T>, spi::Error> {
    Spi::connect(|client| {
        let found = client.select(query, Some(1), arguments)?;
        if found.is_empty() { Ok(None) } else { found.first().get_one() }
    })
}

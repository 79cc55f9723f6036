//! Queries that assign no transaction ID themselves. pgrx's `Spi::get_one` does, which fails on a standby and makes every poll write WAL.

use pgrx::datum::DatumWithOid;
use pgrx::{FromDatum, IntoDatum, Spi, spi};

/// The first value of the first row that a query finds, if it finds one. The type must own what it holds.
pub fn one<T: FromDatum + IntoDatum>(query: &str, arguments: &[DatumWithOid]) -> Result<Option<T>, spi::Error> {
    Spi::connect(|client| {
        let found = client.select(query, Some(1), arguments)?;
        if found.is_empty() { Ok(None) } else { found.first().get_one() }
    })
}

/// The first two values of a query's only row. The types must own what they hold.
pub fn pair<A: FromDatum + IntoDatum, B: FromDatum + IntoDatum>(query: &str) -> spi::Result<(Option<A>, Option<B>)> {
    Spi::connect(|client| client.select(query, Some(1), &[])?.first().get_two())
}

//! Additions to PostgreSQL's logical decoding: [`decode`] turns Orochi's WAL records into changes, which pass the [`filter`].

pub mod decode;
pub mod filter;

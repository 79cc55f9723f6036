//! Additions to PostgreSQL's logical decoding: [`decode`] turns Orochi's WAL records into changes, which pass the [`filter`].

pub(super) mod decode;
pub(super) mod filter;

//! The parts of the alias extension `timescaledb` (`sql/timescaledb/`, docs/guides/migration.md) that SQL cannot express.
//!
//! - [`statements`]: CREATE EXTENSION, and the options of CREATE TABLE, ALTER TABLE and CREATE INDEX.
//! - [`functions`]: functions with arguments of any type.
//! - [`settings`]: the setting `timescaledb.license`.

mod functions;
pub mod settings;
pub mod statements;

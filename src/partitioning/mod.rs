//! In-place conversion of an ordinary table to a partitioned table, shared by hypertables and distributed tables.
//!
//! - [`convert`]: the conversion. [`obstacles`]: its preconditions. [`moving`]: row migration.
//! - [`part`]: partition creation. [`concurrent_index`]: CREATE INDEX CONCURRENTLY.
//! - [`parts`]: which relations and attachments belong to a table, and how they follow it. [`positions`]: `ctid` and ONLY.

pub mod concurrent_index;
pub mod convert;
pub mod moving;
pub mod obstacles;
pub mod part;
pub mod parts;
pub mod positions;
pub mod sys;

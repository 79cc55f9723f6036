//! Mirrors: live copies of tables in another PostgreSQL database (docs/guides/mirrors.md, docs/internals/mirrors.md).
//!
//! The invariant: in every committed local state, all readable rows equal the source's at the mirror's `applied_lsn`.
//!
//! - [`sql`], [`preflight`], [`requests`] and [`transfer`] are the SQL functions; [`catalog`] and `schema.sql` hold the state.
//! - [`worker`] runs one [`session`] after another, which [`apply`]s the changes of a [`source`] to each [`target`].
//! - [`sync`] follows [`schema`] changes and copies tables. [`membership`] decides which tables are mirrored.
//! - [`definitions`] compares all other objects. [`suspension`] keeps a table's failure from the others.
//! - The source's expressions run in its [`environment`]. [`locale`] compares what no DDL can change.
//! - [`verify`] compares both sides, and [`cutover`] ends a mirror, while their [`caller`] waits. [`guard`] protects its targets until then.

mod apply;
mod caller;
mod catalog;
mod cutover;
mod definitions;
mod environment;
mod errors;
pub mod guard;
mod health;
mod local;
mod locale;
mod membership;
mod owners;
mod preflight;
mod remote;
mod requests;
mod schema;
mod session;
pub mod settings;
mod source;
mod sql;
mod supervisor;
mod suspension;
mod sync;
mod target;
mod transfer;
mod verify;
mod worker;

use crate::partitioning::parts::{self, Attachment};

pub use catalog::is_installed;

/// Called from `_PG_init`.
pub fn init() {
    guard::register();
    supervisor::register();
    parts::register(Attachment { follow: owners::follow, ownership: Some(owners::OWNERSHIP), ..Attachment::DEFAULT });
    crate::monitor::health::register(health::check);
}

pgrx::extension_sql_file!("schema.sql", name = "mirrors", requires = ["pipelines"]);

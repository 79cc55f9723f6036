//! Exactly-once ingestion from files, Kafka and S3. docs/guides/pipelines.md is the manual.
//!
//! - [`sql`], [`operations`] and [`preview`] are the SQL functions; [`catalog`] and `schema.sql` hold the state.
//! - [`supervisor`] starts one worker per pipeline, whose main loop is in [`process`].
//! - [`owners`] and [`target_ddl`] follow changes of roles and tables. [`transfer`] moves a pipeline to another node.
//! - [`remote`] and [`dead_letter_view`] reach the pipelines of other nodes.
//! - [`stream`] takes batches of messages from a [`source`], and [`replay`] takes them from the dead letters.
//! - [`load`] commits a batch: [`orochi_formats`] parses it, [`transform`] computes typed rows, and [`write`] stores them.
//! - [`load_once`] does the same for a list of files, in the caller's transaction.
//! - [`change_state`] holds the order of a change stream, and [`warnings`] what may make its target differ from the source.
//! - [`coverage`] reports fields without a column, and columns without a value.

mod catalog;
mod change_state;
mod coverage;
mod dead_letter_view;
mod dead_letters;
mod dump;
mod dump_state;
mod health;
mod load;
pub mod load_once;
mod message;
mod operations;
mod out_of_memory;
mod owners;
mod preview;
mod process;
mod remote;
mod replay;
pub mod settings;
mod source;
mod sql;
mod stream;
mod supervisor;
mod sys;
mod target_ddl;
mod transfer;
pub mod transform;
mod warnings;
mod write;

use crate::cluster::session::hosted;
use crate::partitioning::parts::{self, Attachment};
use crate::pg::catalog::roles;
use crate::pg::server;
use crate::pg::types::encoding::{character_lengths, is_known, to_utf8};

/// Registers the encoding conversions, the supervisor and the health check. Called from `_PG_init`.
pub fn init() {
    orochi_formats::Conversions { is_known, character_lengths, to_utf8 }.install();
    supervisor::register();
    parts::register(Attachment {
        follow: target_ddl::follow,
        around_conversion: target_ddl::around_conversion,
        ownership: Some(owners::OWNERSHIP),
        ..Attachment::DEFAULT
    });
    crate::monitor::health::register(health::check);
}

/// Runs `body` as a superuser, to access the pipeline tables. It must not evaluate user code. Views show only this node's pipelines.
fn as_superuser<R>(body: impl FnOnce() -> R) -> R {
    server::as_user(roles::BOOTSTRAP_SUPERUSER, || hosted::locally(body))
}

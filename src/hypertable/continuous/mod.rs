//! Continuous aggregates (docs/guides/continuous-aggregates.md).
//!
//! Invariant: in every snapshot, a bucket is stored correctly, or is stale according to the state and the invalidation log, or is sealed.
//! Reads compute stale buckets, so a refresh changes speed and never results. All parts are ordinary relations, which is why
//! standbys, failover and shard moves need no code here.
//!
//! - [`aggregate`]: finds the parts. [`shape`], [`validate`], [`stability`]: the defining query. [`buckets`], [`ranges`]: arithmetic on ticks.
//! - [`triggers`], [`capture`], [`table_ddl`], [`replicated_truncate`], [`functions`]: invalidation by rows and by statements. [`state`]: what is materialized.
//! - [`scan`], [`pushdown`], [`chunk_locks`], [`row_security`]: reads. [`refresh`], [`group_indexes`]: materializing. Both use [`compute`].
//! - [`retention`], [`import`], [`restore`]: where history comes from. [`sealed`]: protects it.
//! - [`view_ddl`], [`create`], [`options`], [`invoker`], [`distribute`], [`privileges`]: DDL. [`sql`]: functions, and the health check.

mod aggregate;
mod buckets;
mod capture;
pub mod chunk_locks;
mod compute;
mod create;
mod distribute;
mod functions;
mod group_indexes;
mod import;
mod invoker;
mod options;
mod privileges;
mod pushdown;
mod ranges;
mod readability;
mod refresh;
mod replicated_truncate;
pub mod restore;
pub(super) mod retention;
pub mod row_security;
mod scan;
mod sealed;
mod shape;
mod sql;
mod stability;
mod state;
mod table_ddl;
mod triggers;
mod validate;
mod view_ddl;

pub(super) use aggregate::storage_or_self;

use crate::partitioning::parts::{self, Attachment};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree;
use crate::pg::{server, spi};
use pgrx::datum::DatumWithOid;
use pgrx::{FromDatum, IntoDatum, PgSqlErrorCode};

/// Once, in `_PG_init`.
pub(super) fn register() {
    crate::monitor::health::register(sql::check_health);
    readability::register();
    parts::register(Attachment {
        intercept: view_ddl::intercept,
        follow: table_ddl::follow,
        around_conversion: distribute::around_conversion,
        ..Attachment::DEFAULT
    });
    parts::register(Attachment { follow: functions::follow, ..Attachment::DEFAULT });
    replicated_truncate::register();
    crate::pg::logical::publication::set_work_tables(create::is_part);
}

/// The first value that a statement returns under a new snapshot.
fn fetch<T: FromDatum + IntoDatum>(statement: &str, arguments: &[DatumWithOid]) -> Option<T> {
    server::begin_writing();
    spi::one(statement, arguments)
}

fn unsupported(what: impl Into<String>, detail: impl Into<String>, hint: &'static str) -> OrochiError {
    let sqlstate = PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED;
    OrochiError::OperationFailed { what: what.into(), sqlstate, detail: detail.into(), hint: Some(hint) }
}

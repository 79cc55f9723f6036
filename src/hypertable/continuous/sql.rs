//! The SQL functions of continuous aggregates, and their health check.

use super::aggregate::{self, Aggregate};
use super::import::Import;
use super::ranges::below;
use super::refresh::{Batching, Refresh};
use super::{create, retention, state, view_ddl};
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::hypertable::time_argument;
use crate::monitor::health::{HealthRow, Status};
use crate::pg::catalog::{BuiltinType, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::{Frame, NotNull};
use crate::pg::node::sql_text;
use crate::pg::pg_sys::Oid;
use crate::pg::types::jsonb::JsonbArgument;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, server, transaction};
use pgrx::prelude::*;
use std::ffi::CString;

/// The whole buckets between arguments 1 and 2.
fn window(aggregate: &Aggregate, call: Frame) -> Result<Span, OrochiError> {
    let buckets = &aggregate.shape().buckets;
    let start = time_argument::tick("window_start", call.given(1), buckets.kind)?.unwrap_or(i64::MIN);
    let end = time_argument::tick("window_end", call.given(2), buckets.kind)?.unwrap_or(i64::MAX);
    if start >= end {
        let what = format!("invalid window for continuous aggregate {}", aggregate.name());
        return Err(OrochiError::InvalidOption { what, hint: "window_start must be before window_end.".into() });
    }
    let before_end = Some(buckets.floor(end)).filter(|end| *end < i64::MAX).map_or(Span::ALL, below);
    Ok(before_end.and(Span { first: buckets.ceil(start), ..Span::ALL }))
}

fn batching(options: &JsonbArgument) -> Result<Batching, OrochiError> {
    serde_json::from_value(options.parse("options")?).map_err(|error| OrochiError::InvalidOption {
        what: format!("invalid refresh options: {error}"),
        hint: "Valid options are buckets_per_batch, max_batches_per_execution, refresh_newest_first and skip_real_time_buckets.".into(),
    })
}

#[pg_extern(sql = false)]
fn refresh_continuous_aggregate(
    view: RegClass,
    _start: Option<pgrx::AnyElement>,
    _end: Option<pgrx::AnyElement>,
    force: Option<bool>,
    options: Option<JsonbArgument>,
    call: Frame,
) {
    const NAME: &std::ffi::CStr = c"refresh_continuous_aggregate()";
    server::forbid_if_read_only(NAME);
    transaction::state::prevent_in_block(!call.is_atomic(), NAME);
    let batching = options.map(|options| batching(&options).or_raise()).unwrap_or_default();
    let window = server::with_snapshot(|| window(&Aggregate::owned(view.0, LockMode::AccessShare), call)).or_raise();
    if window.first > window.last {
        return pgrx::notice!("the refresh window contains no whole bucket");
    }
    Refresh { view: view.0, window, force: force == Some(true), batching }.run();
}

#[pg_extern(sql = false)]
fn unseal_continuous_aggregate(view: RegClass, call: Frame) {
    server::forbid_if_read_only(c"unseal_continuous_aggregate()");
    let aggregate = Aggregate::owned(view.0, LockMode::AccessShare);
    retention::unseal(&aggregate, window(&aggregate, call).or_raise());
}

#[pg_extern(sql = false)]
fn import_continuous_aggregate(
    view: RegClass,
    _start: Option<pgrx::AnyElement>,
    _end: Option<pgrx::AnyElement>,
    source: RegClass,
    overwrite: NotNull<bool>,
    call: Frame,
) -> i64 {
    server::forbid_if_read_only(c"import_continuous_aggregate()");
    let aggregate = Aggregate::owned(view.0, LockMode::AccessShare);
    let window = window(&aggregate, call).or_raise();
    let import = Import { aggregate: &aggregate, source: source.0, window, overwrite: overwrite.0 };
    server::with_system_names(|| import.run()).or_raise()
}

#[pg_extern(sql = false)]
fn redefine_continuous_aggregate(view: RegClass, query: NotNull<&str>) {
    let aggregate = view_ddl::lock_for_ddl(view.0);
    let text = CString::new(query.0).unwrap_or_default();
    let query = sql_text::analyze(&text);
    let invalid = || OrochiError::InvalidOption {
        what: "invalid continuous aggregate query".into(),
        hint: "Pass a single SELECT statement.".into(),
    };
    create::redefine(&aggregate, query.filter(|query| query.is_select()).ok_or_else(invalid).or_raise());
}

#[pg_extern(sql = false)]
fn aggregate_storage(relation: RegClass) -> RegClass {
    RegClass(aggregate::storage_or_self(relation.0))
}

fn watermark(aggregate: &Aggregate, kind: Kind) -> Option<String> {
    let tick = Some(state::tick(aggregate, "watermark"))
        .filter(|tick| *tick > kind.limits().first && *tick <= kind.limits().last)?;
    Some(kind.literal(tick).replace('\'', "").replace(".000000", ""))
}

#[pg_extern(sql = false)]
fn list_continuous_aggregates() -> TableIterator<
    'static,
    (name!(view, Oid), name!(storage, Oid), name!(definition, Oid), name!(materialized_only, bool)),
> {
    TableIterator::new(
        Aggregate::all()
            .into_iter()
            .map(|found| (found.view, found.storage, found.definition, found.materialized_only))
            .collect::<Vec<_>>(),
    )
}

#[pg_extern(sql = false)]
fn aggregate_hypertable(view: RegClass) -> Option<RegClass> {
    Some(RegClass(Aggregate::of_view(view.0)?.shape().hypertable))
}

#[pg_extern(sql = false)]
fn aggregate_watermark(view: RegClass) -> Option<String> {
    let aggregate = Aggregate::of_view(view.0).filter(|_| relations::may_select(view.0))?;
    watermark(&aggregate, aggregate.shape().buckets.kind)
}

pub fn check_health(rows: &mut Vec<HealthRow>) {
    for aggregate in Aggregate::all() {
        let Some(_state) = crate::pg::OpenRel::try_table(aggregate.state, LockMode::AccessShare) else { continue };
        if ["ignored", "materialized"]
            .iter()
            .all(|name| state::column_number(&aggregate, name, BuiltinType::Int8Multirange.oid()).is_some())
            && !state::ranges(&aggregate, "ignored").minus(&state::expired(&aggregate)).is_empty()
        {
            let detail = "Rows have changed in buckets that retention has sealed. The aggregate ignores these changes.";
            let hint = "Drop the late rows with drop_chunks(), or reload the whole buckets and call unseal_continuous_aggregate().";
            rows.push(HealthRow::new("continuous aggregate", Status::Warn, detail).object(aggregate.name()).hint(hint));
        }
    }
}

extension_sql_file!("schema.sql", name = "continuous_aggregates", requires = ["hypertables"]);

//! Computes stale buckets for a query. They are planned at execution, so a cached plan knows neither the watermark nor the chunks.

use super::aggregate::Aggregate;
use super::pushdown::Filter;
use super::ranges::Ranges;
use super::{compute, refresh, state};
use crate::pg::catalog::{self, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::node::Ref;
use crate::pg::{LockMode, OpenRel, pg_sys};
use pgrx::{FromDatum, PgSqlErrorCode, pg_extern};

/// More stale ranges than this are merged, since each is planned separately.
const MAX_QUERIES: usize = 32;

// The arguments of `continuous_rows`. The others only name the parts.
const ROW: usize = 0;
const TOKEN: usize = 4;
const STALE: usize = 5;

#[pg_extern(sql = false)]
fn continuous_rows(call: Frame) {
    // SAFETY: this argument is declared as a uuid.
    let token = call.value(TOKEN).and_then(|token| unsafe { pgrx::Uuid::from_datum(token, false) });
    // SAFETY: this argument is declared as an int8multirange.
    let stale = call.value(STALE).map(|stale| unsafe { state::ranges_of(stale) }).unwrap_or_default();
    let row_type = call.given(ROW).r#type;
    let storage = catalog::type_relation(row_type);
    let wrong = || OrochiError::WrongObject {
        what: format!("{} is not the storage of a continuous aggregate", catalog::type_name(row_type)),
    };
    let aggregate = Aggregate::of_part(storage).filter(|found| found.storage == storage).ok_or_else(wrong).or_raise();
    let mismatch = c"the storage of a continuous aggregate does not match its query";
    let misplaced = || OrochiError::WrongObject { what: "continuous_rows() must be called in FROM".into() };
    let receiver = call.result_receiver(row_type, mismatch).ok_or_else(misplaced).or_raise();
    if !stale.is_empty() {
        authorize(&aggregate, token).or_raise();
        let filters = Filter::all(call);
        super::readability::observe(&aggregate, filters.is_empty(), || {
            scan(&aggregate, &stale, &filters, receiver).or_raise()
        });
    }
}

/// A role that reads the aggregate through another view has no privilege on it. The token proves that the view has passed the checks.
fn authorize(aggregate: &Aggregate, token: Option<pgrx::Uuid>) -> Result<(), OrochiError> {
    if relations::may_select(aggregate.view) || token.is_some() && token == state::token(aggregate) {
        return Ok(());
    }
    Err(OrochiError::Forbidden { what: format!("permission denied for continuous aggregate {}", aggregate.name()) })
}

/// Merges nearby ranges, but not across a gap that may hold a whole chunk, which could be cold or frozen.
fn query_spans(aggregate: &Aggregate, needed: &Ranges) -> Ranges {
    let merged = needed.coarsened(MAX_QUERIES);
    let gaps = merged.minus(needed);
    if gaps.is_empty() {
        return merged;
    }
    let half_chunk = refresh::chunk_width(aggregate.shape().hypertable).unsigned_abs() / 2;
    merged.minus(&gaps.spans().filter(|gap| gap.last.abs_diff(gap.first) >= half_chunk).collect())
}

fn scan(
    aggregate: &Aggregate,
    stale: &Ranges,
    filters: &[Filter],
    receiver: Ref<pg_sys::DestReceiver>,
) -> Result<(), OrochiError> {
    let definition = OpenRel::table(aggregate.definition, LockMode::AccessShare);
    let (shape, column) = (aggregate.shape(), |number| definition.rel().sql_column(number));
    let on_others: Vec<_> = filters.iter().filter(|filter| filter.column != shape.bucket_column).collect();
    let needed = stale.within(Filter::buckets(aggregate, filters));
    // Retention has committed since the snapshot, and DROP TABLE is not MVCC-safe.
    if !needed.intersection(&state::ranges(aggregate, "sealed")).is_empty() {
        return Err(OrochiError::OperationFailed {
            what: format!("could not read continuous aggregate {}", aggregate.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: "Chunks that this snapshot needs have been dropped.".into(),
            hint: Some("Retry the transaction."),
        });
    }
    let mut statement = format!("SELECT * FROM {} WHERE true", compute::from_item(aggregate));
    for (filter, number) in on_others.iter().zip(1..) {
        statement += &format!(" AND {} {} (${number})", column(filter.column), filter.operator);
    }
    let values: Vec<_> = on_others.iter().map(|filter| filter.value).collect();
    for span in query_spans(aggregate, &needed).spans() {
        let (exact, mut statement) = (needed.within(span), statement.clone());
        if exact != span.into() {
            statement +=
                &format!(" AND orochi_internal.ticks({}) <@ '{exact}'::int8multirange", column(shape.bucket_column));
        }
        aggregate.as_owner(|| compute::execute(aggregate, &statement, &values, span, Some(receiver)));
    }
    Ok(())
}

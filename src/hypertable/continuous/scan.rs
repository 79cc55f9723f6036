//! Computes stale buckets for a query. They are planned at execution, so a cached plan knows neither the watermark nor the chunks.

use super::aggregate::Aggregate;
use super::pushdown::Filter;
use super::ranges::Ranges;
use super::{compute, state};
use crate::pg::catalog::relations;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::node::Ref;
use crate::pg::statement::SetTuplestoreDestReceiverParams;
use crate::pg::{LockMode, OpenRel, catalog, pg_sys};
use pgrx::{FromDatum, PgSqlErrorCode, pg_extern};

/// More stale ranges than this are merged, since each is planned separately.
const MAX_QUERIES: usize = 32;

// The arguments of `continuous_rows`. The others only name the parts.
const ROW: usize = 0;
const TOKEN: usize = 4;
const STALE: usize = 5;

#[pg_extern(sql = false)]
fn continuous_rows(info: pg_sys::FunctionCallInfo) {
    // SAFETY: the frame of this call, whose arguments have their declared types.
    error_fields::keep(|| unsafe {
        let call = Frame::new(info);
        let token = call.value(TOKEN).and_then(|token| pgrx::Uuid::from_datum(token, false));
        let stale = call.value(STALE).map(|stale| state::ranges_of(stale)).unwrap_or_default();
        let row_type = call.given(ROW).r#type;
        let storage = catalog::type_relation(row_type);
        let wrong = || OrochiError::WrongObject {
            what: format!("{} is not the storage of a continuous aggregate", catalog::type_name(row_type)),
        };
        let aggregate =
            Aggregate::of_part(storage).filter(|found| found.storage == storage).ok_or_else(wrong).or_raise();
        let receiver = materialized_result(info, row_type);
        if !stale.is_empty() {
            authorize(&aggregate, token).or_raise();
            let filters = Filter::all(call);
            super::readability::observe(&aggregate, filters.is_empty(), || {
                scan(&aggregate, &stale, &filters, receiver).or_raise()
            });
        }
    });
}

/// A role that reads the aggregate through another view has no privilege on it. The token proves that the view has passed the checks.
fn authorize(aggregate: &Aggregate, token: Option<pgrx::Uuid>) -> Result<(), OrochiError> {
    if relations::may_select(aggregate.view) || token.is_some() && token == state::token(aggregate) {
        return Ok(());
    }
    Err(OrochiError::Forbidden { what: format!("permission denied for continuous aggregate {}", aggregate.name()) })
}

/// A receiver whose rows are the function's result. They spill to disk beyond `work_mem`.
///
/// # Safety
/// `info` must be the frame of a function that returns a set of this composite type.
unsafe fn materialized_result(info: pg_sys::FunctionCallInfo, row_type: pg_sys::Oid) -> Ref<pg_sys::DestReceiver> {
    // SAFETY: the executor passes such a function a `ReturnSetInfo`, and frees the store and the descriptor. The receiver checks the row type.
    unsafe {
        let missing = || OrochiError::WrongObject { what: "continuous_rows() must be called in FROM".into() };
        let result = (*info).resultinfo.cast::<pg_sys::ReturnSetInfo>().as_mut().ok_or_else(missing).or_raise();
        let memory = (*result.econtext).ecxt_per_query_memory;
        let previous = pg_sys::MemoryContextSwitchTo(memory);
        result.returnMode = pg_sys::SetFunctionReturnMode::SFRM_Materialize;
        result.setResult = pg_sys::tuplestore_begin_heap(true, false, pg_sys::work_mem);
        result.setDesc = pg_sys::lookup_rowtype_tupdesc_copy(row_type, -1);
        pg_sys::MemoryContextSwitchTo(previous);
        let receiver = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestTuplestore);
        let mismatch = c"the storage of a continuous aggregate does not match its query";
        SetTuplestoreDestReceiverParams(receiver, result.setResult, memory, false, result.setDesc, mismatch.as_ptr());
        Ref::of(receiver)
    }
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
        return Err(OrochiError::NotDone {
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
    for span in needed.coarsened(MAX_QUERIES).spans() {
        let (exact, mut statement) = (needed.within(span), statement.clone());
        if exact != span.into() {
            statement +=
                &format!(" AND orochi_internal.ticks({}) <@ '{exact}'::int8multirange", column(shape.bucket_column));
        }
        aggregate.as_owner(|| compute::execute(aggregate, &statement, &values, span, Some(receiver)));
    }
    Ok(())
}

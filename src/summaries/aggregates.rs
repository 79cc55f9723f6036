//! Aggregate support functions. A row is added by combining the group's state with that of the row alone.

use super::call::{Call, Returned, export};
use crate::pg::error::OrochiError;
use crate::pg::fmgr::internal::aggregate_context;
use crate::pg::memory::Context;
use crate::pg::memory::context_buffer::ContextBuffer;
use crate::pg::pg_sys::Datum;
use crate::pg::types::varlena;
use orochi_summaries::Summary;
use orochi_summaries::candlestick::Candlestick;
use orochi_summaries::state::{MAX_BUFFER_BYTES, Operation, POINT_BYTES, SUMMARY_BYTES, State};
use orochi_summaries::statistics::{Moments, Regression};
use orochi_summaries::time_weight::Method;
use orochi_summaries::timevector::{self, MIN_RESOLUTION};
use pgrx::PgSqlErrorCode;

export!(time_weight_add, counter_add, lttb_add, timevector_add, moments_add, regression_add, candlestick_add);
export!(summary_union, timevector_union, summary_combine, summary_serialize, summary_deserialize, summary_result);

/// The `internal` value. It owns nothing outside its memory context, so it is never dropped.
struct Group {
    state: State,
    buffer: ContextBuffer,
}

impl Group {
    /// # Safety
    /// The context must outlive all uses of the result.
    unsafe fn allocate(context: Context, state: State, records: &[u8]) -> Datum {
        // SAFETY: the buffer is used only through the group, which is in the same context.
        let mut buffer = unsafe { ContextBuffer::new(context.raw()) };
        buffer.append(records);
        context.alloc(Self { state, buffer }).into()
    }

    /// # Safety
    /// No other reference to this argument may be used while the result lives.
    #[expect(clippy::mut_from_ref, reason = "the call only points to the state")]
    unsafe fn argument(call: &Call, number: usize) -> Option<&mut Self> {
        // SAFETY: every state of these aggregates comes from `allocate`, and outlives the call.
        unsafe { call.datum(number)?.cast_mut_ptr::<Self>().as_mut() }
    }
}

fn buffer_full() -> OrochiError {
    OrochiError::OperationFailed {
        what: "too many rows in one group of a time-series aggregate".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
        detail: format!(
            "A group can buffer {} points or {} summaries.",
            MAX_BUFFER_BYTES / POINT_BYTES,
            MAX_BUFFER_BYTES / SUMMARY_BYTES
        ),
        hint: Some("Aggregate by time_bucket() first, and combine the buckets with rollup()."),
    }
}

fn add(call: &Call, state: &State, records: &[u8]) -> Returned {
    // SAFETY: `state` and `records` belong to the input or to the other group of a combination.
    let Some(group) = (unsafe { Group::argument(call, 0) }) else {
        // SAFETY: the aggregate context lives as long as the group.
        return Ok(Some(unsafe { Group::allocate(aggregate_context(call.frame()), *state, records) }));
    };
    if group.buffer.bytes().len() + records.len() > MAX_BUFFER_BYTES {
        return Err(buffer_full().into());
    }
    group.state.combine(state)?;
    group.buffer.append(records);
    Ok(call.datum(0))
}

/// Adds the point whose time and value start at argument `time`.
fn add_point(call: &Call, operation: Operation, time: usize) -> Returned {
    let Some(point) = call.point(time, time + 1)? else { return Ok(call.datum(0)) };
    add(call, &State::new(operation), &point.pack())
}

fn add_summary(call: &Call, summary: Option<Summary>) -> Returned {
    let Some(summary) = summary else { return Ok(call.datum(0)) };
    let (state, records) = State::of_summary(summary)?;
    add(call, &state, &records)
}

fn time_weight_add(call: &Call) -> Returned {
    let method = call.text(1).ok_or_else(|| OrochiError::NullArgument { argument: "method".into() })?;
    add_point(call, Operation::TimeWeight(Method::parse(&method)?), 2)
}

fn counter_add(call: &Call) -> Returned {
    add_point(call, Operation::Counter(call.bounds(3)), 1)
}

fn lttb_add(call: &Call) -> Returned {
    let given =
        call.datum(3).ok_or_else(|| OrochiError::NullArgument { argument: "resolution".into() })?.value() as i32;
    match u32::try_from(given) {
        Ok(resolution @ MIN_RESOLUTION..) => add_point(call, Operation::Lttb(resolution), 1),
        _ => Err(OrochiError::InvalidOption {
            what: format!("lttb resolution {given} is out of range"),
            hint: format!("Use a resolution of at least {MIN_RESOLUTION}."),
        }
        .into()),
    }
}

fn timevector_add(call: &Call) -> Returned {
    add_point(call, Operation::Timevector, 1)
}

fn moments_add(call: &Call) -> Returned {
    add_summary(call, call.float(1).map(|value| Summary::Moments(Moments::new(value))))
}

fn regression_add(call: &Call) -> Returned {
    add_summary(call, call.float(1).zip(call.float(2)).map(|(y, x)| Summary::Regression(Regression::new(y, x))))
}

fn candlestick_add(call: &Call) -> Returned {
    add_summary(call, call.point(1, 2)?.map(|trade| Summary::Candlestick(Candlestick::of_trade(trade, call.float(3)))))
}

fn summary_union(call: &Call) -> Returned {
    add_summary(call, call.summary(1)?)
}

fn timevector_union(call: &Call) -> Returned {
    let Some(series) = call.bytes(1) else { return Ok(call.datum(0)) };
    add(call, &State::new(Operation::Timevector), timevector::points(series)?.as_flattened())
}

fn summary_combine(call: &Call) -> Returned {
    // SAFETY: `add` borrows only the first argument, which is another group.
    let Some(other) = (unsafe { Group::argument(call, 1) }) else { return Ok(call.datum(0)) };
    add(call, &other.state, other.buffer.bytes())
}

fn summary_serialize(call: &Call) -> Returned {
    // SAFETY: this is the only reference to the state during the call.
    let Some(group) = (unsafe { Group::argument(call, 0) }) else { return Ok(None) };
    Ok(Some(varlena::value(&[&group.state.serialize()?, group.buffer.bytes()])))
}

fn summary_deserialize(call: &Call) -> Returned {
    let (state, records) = State::deserialize(call.bytes(0).unwrap_or_default())?;
    // SAFETY: the per-row context lives until the combine function has copied the state.
    Ok(Some(unsafe { Group::allocate(Context::current(), state, records) }))
}

fn summary_result(call: &Call) -> Returned {
    // SAFETY: this is the only reference to the state during the call.
    let Some(group) = (unsafe { Group::argument(call, 0) }) else { return Ok(None) };
    // SAFETY: the current context outlives this call.
    let mut result = unsafe { ContextBuffer::new(Context::current().raw()) };
    group.state.finish(group.buffer.bytes(), &mut |piece| result.append(piece))?;
    Ok(Some(varlena::value(&[result.bytes()])))
}

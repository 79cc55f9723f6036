//! Emits groups as tuple slots.

use super::plan::Mode;
use super::server::copied;
use super::spread;
use super::state::{Call, State};
use crate::pg::pg_sys::{self, Datum, Oid, TupleTableSlot};
use orochi_kernels::aggregate::{KeyValue, Outcome};
use orochi_kernels::batch::float4_word;

/// Puts a group into a slot, values in the current memory context.
///
/// # Safety
/// `slot` must have the plan's `custom_scan_tlist` as its columns.
pub unsafe fn fill(state: &mut State, group: usize, slot: *mut TupleTableSlot) {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::ExecClearTuple(slot);
        let columns = (*(*slot).tts_tupleDescriptor).natts as usize;
        let values = std::slice::from_raw_parts_mut((*slot).tts_values, columns);
        let nulls = std::slice::from_raw_parts_mut((*slot).tts_isnull, columns);
        nulls.fill(true);
        for (number, place) in state.keys.iter().enumerate() {
            let value = match state.groups.key(group, number) {
                KeyValue::Null => continue,
                KeyValue::Word(word) => Datum::from(word),
                KeyValue::Bytes(bytes) => copied(bytes),
            };
            if let (Some(to), Some(null)) = (values.get_mut(*place), nulls.get_mut(*place)) {
                (*to, *null) = (value, false);
            }
        }
        for (place, question) in &state.questions {
            if let (Some(to), Some(null)) = (values.get_mut(*place), nulls.get_mut(*place)) {
                (*to, *null) = (Datum::from(state.answer(group, question)), false);
            }
        }
        for call in &state.calls {
            if state.mode == Mode::Partial {
                let mut saved = vec![0; 4];
                if let Some(aggregate) = state.aggregates.get(call.number) {
                    aggregate.save(group, &mut saved);
                }
                // The header of a value of variable length: four times its length.
                let header = ((saved.len() as u32) << 2).to_le_bytes();
                saved.iter_mut().zip(header).for_each(|(to, from)| *to = from);
                if let (Some(to), Some(null)) = (values.get_mut(call.place), nulls.get_mut(call.place)) {
                    (*to, *null) = (copied(&saved), false);
                }
                continue;
            }
            let outcome =
                state.aggregates.get(call.number).map(|aggregate| aggregate.outcome(group, &mut state.server));
            let value = outcome.and_then(|outcome| datum(outcome, call));
            if let (Some(value), Some(to), Some(null)) = (value, values.get_mut(call.place), nulls.get_mut(call.place))
            {
                (*to, *null) = (value, false);
            }
        }
        pg_sys::ExecStoreVirtualTuple(slot);
    }
}

/// An outcome as a value of PostgreSQL's, in the current memory context; `None` for NULL.
///
/// # Safety
/// The outcome must be that of this call.
pub unsafe fn datum(outcome: Outcome, call: &Call) -> Option<Datum> {
    // SAFETY: the caller's promise; the functions are those of numerics.
    unsafe {
        Some(match outcome {
            Outcome::Null => return None,
            Outcome::Word(word) => Datum::from(word),
            Outcome::Double(value) if call.type_oid == pg_sys::FLOAT4OID => Datum::from(float4_word(value as f32)),
            Outcome::Double(value) => Datum::from(value.to_bits()),
            Outcome::Bytes(bytes) => copied(&bytes),
            Outcome::Sketch(sketch) => call.approximate.as_ref()?.result(sketch.map(|sketch| *sketch))?,
            Outcome::Spread(spread) => spread::numeric(&spread),
            Outcome::NumericLiteral(text) => {
                let text = copied((text + "\0").as_bytes()).cast_mut_ptr();
                pg_sys::OidInputFunctionCall(Oid::from(pg_sys::F_NUMERIC_IN), text, pg_sys::InvalidOid, -1)
            }
            Outcome::Quotient(sum, count) => {
                let sum = copied(&sum);
                let count = pg_sys::OidFunctionCall1Coll(
                    Oid::from(pg_sys::F_NUMERIC_INT8),
                    pg_sys::InvalidOid,
                    Datum::from(count),
                );
                pg_sys::OidFunctionCall2Coll(Oid::from(pg_sys::F_NUMERIC_DIV), pg_sys::InvalidOid, sum, count)
            }
        })
    }
}

//! A random sample of values of any type: the state of `reservoir_sample`.

use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::ffi::externs::guarded;
use crate::pg::fmgr::aggregate_state::{datum, get, keep};
use crate::pg::fmgr::frame;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, MemoryContext, Oid};
use std::collections::BinaryHeap;
use std::ffi::c_int;

guarded! {
    /// Copies a value into the current memory context (utils/datum.h).
    fn datumCopy(value: Datum, by_value: bool, len: c_int) -> Datum;
}

/// How a type's values are kept.
#[derive(Clone, Copy)]
struct Element {
    oid: Oid,
    len: i16,
    by_value: bool,
    align: std::ffi::c_char,
}

/// A value and its random number; those with the least numbers stay, so that samples of parts merge into one of the whole.
struct SampledValue {
    number: u64,
    value: Datum,
    is_null: bool,
}

impl PartialEq for SampledValue {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for SampledValue {}
impl PartialOrd for SampledValue {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for SampledValue {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.number.cmp(&other.number)
    }
}

/// The state of one group.
struct Reservoir {
    drawn: BinaryHeap<SampledValue>,
    size: usize,
    element: Element,
    memory: MemoryContext,
}

impl Reservoir {
    fn new(size: usize, oid: Oid, memory: MemoryContext) -> Self {
        let mut element = Element { oid, len: 0, by_value: false, align: 0 };
        // SAFETY: within a transaction; a type that is not there is an error.
        unsafe { pg_sys::get_typlenbyvalalign(oid, &mut element.len, &mut element.by_value, &mut element.align) };
        Self { drawn: BinaryHeap::new(), size, element, memory }
    }

    /// Keeps a copy of a value, unless enough lesser numbers are there.
    ///
    /// # Safety
    /// `value` must be of the reservoir's type, unless it is null.
    unsafe fn offer(&mut self, number: u64, value: Datum, is_null: bool) {
        if self.drawn.len() == self.size {
            if self.drawn.peek().is_none_or(|greatest| number >= greatest.number) {
                return;
            }
            if let Some(gone) = self.drawn.pop()
                && !gone.is_null
                && !self.element.by_value
            {
                // SAFETY: a copy of ours.
                unsafe { pg_sys::pfree(gone.value.cast_mut_ptr()) };
            }
        }
        let copy = match is_null {
            true => Datum::null(),
            // SAFETY: the caller's promise; the context is that of the groups, in which the state is.
            false => unsafe {
                let old = pg_sys::MemoryContextSwitchTo(self.memory);
                let plain = if self.element.len == -1 {
                    Datum::from(pg_sys::pg_detoast_datum(value.cast_mut_ptr()))
                } else {
                    value
                };
                let copy = if plain == value {
                    datumCopy(value, self.element.by_value, self.element.len.into())
                } else {
                    plain
                };
                pg_sys::MemoryContextSwitchTo(old);
                copy
            },
        };
        self.drawn.push(SampledValue { number, value: copy, is_null });
    }

    /// The sample as an array in the current memory context, with its numbers in the same order.
    fn array(&self) -> (Datum, Vec<u64>) {
        let mut sorted: Vec<&SampledValue> = self.drawn.iter().collect();
        sorted.sort_unstable();
        let mut values: Vec<Datum> = sorted.iter().map(|drawn| drawn.value).collect();
        let mut nulls: Vec<bool> = sorted.iter().map(|drawn| drawn.is_null).collect();
        let Element { oid, len, by_value, align } = self.element;
        // SAFETY: as many values and flags as the one dimension says, all of the element's type.
        let array = unsafe {
            let (mut dimension, mut bound) = (values.len() as c_int, 1);
            pg_sys::construct_md_array(
                values.as_mut_ptr(),
                nulls.as_mut_ptr(),
                1,
                &mut dimension,
                &mut bound,
                oid,
                len.into(),
                by_value,
                align,
            )
        };
        (Datum::from(array), sorted.iter().map(|drawn| drawn.number).collect())
    }
}

/// The transition function: `(state, value, size)`.
///
/// # Safety
/// Must be called with the frame of such a function, and a size that is allowed.
pub unsafe fn add(info: FunctionCallInfo, size: usize) -> Datum {
    // SAFETY: the caller's promise.
    unsafe {
        let state = get::<Reservoir>(info, 0).unwrap_or_else(|| {
            let r#type = pg_sys::get_fn_expr_argtype((*info).flinfo, 1);
            if r#type.is_invalid() {
                OrochiError::Internal("could not determine the argument type".into()).raise();
            }
            keep(info, Reservoir::new(size, r#type, frame::aggregate_memory(info)))
        });
        let value = frame::argument(info, 1);
        state.offer(pg_sys::pg_prng_uint64(&raw mut pg_sys::pg_global_prng_state), value.value, value.isnull);
        datum(state)
    }
}

/// Puts the states of two processes together: `(state, other)`.
///
/// # Safety
/// Must be called with the frame of such a function.
pub unsafe fn merge(info: FunctionCallInfo) -> Option<Datum> {
    // SAFETY: the caller's promise.
    unsafe {
        let (state, other) = (get::<Reservoir>(info, 0), get::<Reservoir>(info, 1));
        let Some(other) = other else { return state.map(datum) };
        let state = state.unwrap_or_else(|| {
            keep(info, Reservoir::new(other.size, other.element.oid, frame::aggregate_memory(info)))
        });
        for drawn in &other.drawn {
            state.offer(drawn.number, drawn.value, drawn.is_null);
        }
        Some(datum(state))
    }
}

/// The state as bytes for another process of the server: size, length, random numbers, then an array as PostgreSQL stores it.
///
/// # Safety
/// As for [`merge`].
pub unsafe fn serialize(info: FunctionCallInfo) -> Option<Vec<u8>> {
    // SAFETY: the caller's promise; an array that has just been made is one piece of memory of the length that its header says.
    unsafe {
        let state = get::<Reservoir>(info, 0)?;
        let (array, numbers) = state.array();
        let header = [state.size as u64, numbers.len() as u64];
        let mut bytes: Vec<u8> = header.iter().chain(&numbers).flat_map(|number| number.to_le_bytes()).collect();
        let array = array.cast_mut_ptr::<pg_sys::varlena>();
        bytes.extend_from_slice(std::slice::from_raw_parts(array.cast::<u8>(), pgrx::varsize_any(array)));
        Some(bytes)
    }
}

/// Reads what [`serialize`] wrote.
///
/// # Safety
/// As for [`merge`]; `bytes` must come from there.
pub unsafe fn deserialize(info: FunctionCallInfo, bytes: &[u8]) -> Option<Datum> {
    let (words, _) = bytes.as_chunks::<8>();
    let word = |at: usize| words.get(at).map(|word| u64::from_le_bytes(*word));
    let (size, len) = (word(0)? as usize, word(1)? as usize);
    let array = bytes.get(8 * (len + 2)..)?;
    // SAFETY: the caller's promise; the copy is aligned as memory of PostgreSQL is, and outlives the loop.
    unsafe {
        let copy = pg_sys::palloc(array.len()).cast::<u8>();
        std::ptr::copy_nonoverlapping(array.as_ptr(), copy, array.len());
        let copy = copy.cast::<pg_sys::ArrayType>();
        let state = keep(info, Reservoir::new(size, (*copy).elemtype, frame::aggregate_memory(info)));
        let Element { oid, len: width, by_value, align } = state.element;
        let (mut values, mut nulls, mut found) = (std::ptr::null_mut(), std::ptr::null_mut(), 0);
        pg_sys::deconstruct_array(copy, oid, width.into(), by_value, align, &mut values, &mut nulls, &mut found);
        for at in 0..len.min(found as usize) {
            state.offer(word(at + 2)?, *values.add(at), *nulls.add(at));
        }
        Some(datum(state))
    }
}

/// The sample as an array, in random order.
///
/// # Safety
/// As for [`merge`].
pub unsafe fn result(info: FunctionCallInfo) -> Option<Datum> {
    // SAFETY: the caller's promise.
    unsafe { get::<Reservoir>(info, 0) }.map(|state| state.array().0)
}

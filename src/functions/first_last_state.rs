//! The transition state of `first` and `last`: the value from the row with the smallest or largest sort key.

use crate::pg::OidExt;
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::types::{CachedFunction, TypeLayout};
use crate::pg::error::OrochiError;
use crate::pg::ffi::externs::guarded;
use crate::pg::fmgr::frame;
use crate::pg::fmgr::frame::Frame;
use crate::pg::fmgr::function::Callable;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, Datum, Oid};
use std::cmp::Ordering;
use std::ffi::{c_char, c_int};

guarded! {
    /// Copies a value into the current memory context (utils/datum.h).
    fn datumCopy(value: Datum, by_value: bool, len: c_int) -> Datum;
    /// Bytes that [`datumSerialize`] writes.
    fn datumEstimateSpace(value: Datum, is_null: bool, by_value: bool, len: c_int) -> usize;
    /// Serializes a value for a parallel process, and advances the cursor.
    fn datumSerialize(value: Datum, is_null: bool, by_value: bool, len: c_int, cursor: *mut *mut c_char);
    /// Reads what [`datumSerialize`] wrote into the current memory context.
    fn datumRestore(cursor: *mut *mut c_char, is_null: *mut bool) -> Datum;
}

/// What copying a value requires of its type.
#[repr(C)]
#[derive(Clone, Copy)]
struct Type {
    oid: Oid,
    len: i16,
    by_value: bool,
}

impl Type {
    /// Of an argument of the call.
    fn of_argument(frame: Frame, number: usize) -> Self {
        let oid = frame.argument_type(number);
        if oid.is_invalid() {
            OrochiError::Internal("could not determine the argument type".into()).raise();
        }
        let TypeLayout { len, by_value, .. } = TypeLayout::of(oid);
        Self { oid, len, by_value }
    }
}

/// A copied value. Invariant: it has this type.
#[repr(C)]
#[derive(Clone, Copy)]
struct OwnedDatum {
    value: Datum,
    is_null: bool,
    r#type: Type,
}

impl OwnedDatum {
    const NOTHING: Self =
        Self { value: Datum::null(), is_null: true, r#type: Type { oid: Oid::INVALID, len: 0, by_value: true } };

    /// Replaces the value with a copy of another one, which must have the same type.
    unsafe fn set(&mut self, value: Datum, is_null: bool, memory: Context) {
        // SAFETY: `value` has this type, and the previous value is a copy that only this state refers to.
        unsafe {
            let before = (!self.is_null && !self.r#type.by_value).then_some(self.value);
            let old = memory.switch_to();
            self.value = match is_null {
                true => Datum::null(),
                false => datumCopy(value, self.r#type.by_value, self.r#type.len.into()),
            };
            self.is_null = is_null;
            old.switch_to();
            if let Some(before) = before {
                pg_sys::pfree(before.cast_mut_ptr());
            }
        }
    }

    fn space(&self) -> usize {
        // SAFETY: the value has the type whose layout is passed with it.
        unsafe { datumEstimateSpace(self.value, self.is_null, self.r#type.by_value, self.r#type.len.into()) }
    }
}

/// The state of one group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Edge {
    value: OwnedDatum,
    /// The sort key; NULL until a row has one.
    key: OwnedDatum,
    collation: Oid,
}

/// The state in an argument, which must exist and be NULL or a state of these aggregates.
unsafe fn state<'a>(frame: Frame, number: usize) -> Option<&'a mut Edge> {
    // SAFETY: the argument exists and points to a live state, which PostgreSQL passes to one function at a time.
    unsafe {
        let argument = frame::argument(frame.raw(), number);
        if argument.isnull { None } else { argument.value.cast_mut_ptr::<Edge>().as_mut() }
    }
}

impl Edge {
    /// Whether a key sorts on the given side of the current one.
    ///
    /// # Safety
    /// `key` must have the type of the state's key.
    unsafe fn is_beyond(&self, key: Datum, side: Ordering) -> bool {
        if self.key.is_null {
            return true;
        }
        let oid = self.key.r#type.oid;
        if BuiltinType::TimestampTz.is(oid) || BuiltinType::Timestamp.is(oid) || BuiltinType::Int8.is(oid) {
            return (key.value() as i64).cmp(&(self.key.value.value() as i64)) == side;
        }
        let compare = CachedFunction::Comparison.of(oid);
        if compare.fn_oid.is_invalid() {
            let what = "could not identify an ordering operator for the type of the second argument".into();
            OrochiError::InvalidOption { what, hint: "Pass the time column.".into() }.raise();
        }
        // SAFETY: the type cache has initialized the comparison function of the type that both keys have.
        let order = unsafe { Callable::from_raw(compare.raw()).call(self.collation, [key, self.key.value]) };
        (order.value() as i32).cmp(&0) == side
    }
}

/// The transition function: `(state, value, key)`. It ignores NULL keys, and keeps the first of equal keys.
///
/// # Safety
/// Must be called with the frame of such a function.
pub unsafe fn add(frame: Frame, side: Ordering) -> Datum {
    // SAFETY: the call has three arguments, and the state's types were taken from the last two.
    unsafe {
        let memory = frame.aggregate_context();
        let state = match state(frame, 0) {
            Some(state) => state,
            None => {
                let kept = |number| OwnedDatum { r#type: Type::of_argument(frame, number), ..OwnedDatum::NOTHING };
                &mut *memory.alloc(Edge { value: kept(1), key: kept(2), collation: frame.collation() })
            }
        };
        let (value, key) = (frame::argument(frame.raw(), 1), frame::argument(frame.raw(), 2));
        if !key.isnull && state.is_beyond(key.value, side) {
            state.value.set(value.value, value.isnull, memory);
            state.key.set(key.value, false, memory);
        }
        Datum::from(std::ptr::from_mut(state))
    }
}

/// The combine function: `(state, other)`.
///
/// # Safety
/// As for [`add`].
pub unsafe fn merge(frame: Frame, side: Ordering) -> Option<Datum> {
    // SAFETY: both arguments are NULL or distinct states of one aggregate call, so their types match.
    unsafe {
        let memory = frame.aggregate_context();
        let Some(other) = state(frame, 1) else {
            return state(frame, 0).map(|state| Datum::from(std::ptr::from_mut(state)));
        };
        let state = match state(frame, 0) {
            Some(state) => state,
            None => {
                let empty = |kept: &OwnedDatum| OwnedDatum { r#type: kept.r#type, ..OwnedDatum::NOTHING };
                &mut *memory.alloc(Edge {
                    value: empty(&other.value),
                    key: empty(&other.key),
                    collation: other.collation,
                })
            }
        };
        if !other.key.is_null && state.is_beyond(other.key.value, side) {
            state.value.set(other.value.value, other.value.is_null, memory);
            state.key.set(other.key.value, false, memory);
        }
        Some(Datum::from(std::ptr::from_mut(state)))
    }
}

/// Serializes the state for a parallel leader.
///
/// # Safety
/// As for [`add`].
pub unsafe fn serialize(frame: Frame) -> Vec<u8> {
    // SAFETY: the argument is a state, and the buffer has its size plus the estimates for both values.
    unsafe {
        let Some(state) = state(frame, 0) else { return Vec::new() };
        let mut bytes = vec![0u8; size_of::<Edge>() + state.value.space() + state.key.space()];
        bytes.as_mut_ptr().cast::<Edge>().write_unaligned(*state);
        let mut cursor = bytes.as_mut_ptr().add(size_of::<Edge>()).cast::<c_char>();
        for OwnedDatum { value, is_null, r#type } in [state.value, state.key] {
            datumSerialize(value, is_null, r#type.by_value, r#type.len.into(), &mut cursor);
        }
        bytes
    }
}

/// Reads what [`serialize`] wrote.
///
/// # Safety
/// `bytes` must come from [`serialize`] on this server.
pub unsafe fn deserialize(frame: Frame, bytes: &[u8]) -> Option<Datum> {
    if bytes.len() < size_of::<Edge>() {
        return None;
    }
    // SAFETY: `serialize` wrote a state and two datums. The stale pointers in the state are replaced before use.
    unsafe {
        let memory = frame.aggregate_context();
        let mut state = bytes.as_ptr().cast::<Edge>().read_unaligned();
        let mut cursor = bytes.as_ptr().add(size_of::<Edge>()).cast_mut().cast::<c_char>();
        let old = memory.switch_to();
        for kept in [&mut state.value, &mut state.key] {
            kept.value = datumRestore(&mut cursor, &mut kept.is_null);
        }
        old.switch_to();
        Some(Datum::from(memory.alloc(state)))
    }
}

/// The final function.
///
/// # Safety
/// As for [`add`].
pub unsafe fn result(frame: Frame) -> Option<Datum> {
    // SAFETY: the first argument of the final function is the state.
    let state = unsafe { state(frame, 0) }?;
    (!state.value.is_null).then_some(state.value.value)
}

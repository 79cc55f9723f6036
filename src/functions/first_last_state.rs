//! The transition state of `first` and `last`: the value from the row with the smallest or largest sort key.

use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::ffi::externs::guarded;
use crate::pg::fmgr::frame;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, MemoryContext, Oid};
use std::cmp::Ordering;
use std::ffi::{c_char, c_int};

guarded! {
    /// Copies a value into the current memory context (utils/datum.h).
    fn datumCopy(value: Datum, by_value: bool, len: c_int) -> Datum;
    /// Bytes that [`datumSerialize`] writes.
    fn datumEstimateSpace(value: Datum, is_null: bool, by_value: bool, len: c_int) -> usize;
    /// Writes a value for another process of the server, and moves the place behind it.
    fn datumSerialize(value: Datum, is_null: bool, by_value: bool, len: c_int, place: *mut *mut c_char);
    /// Reads what [`datumSerialize`] wrote into the current memory context.
    fn datumRestore(place: *mut *mut c_char, is_null: *mut bool) -> Datum;
}

/// A type as far as values are copied.
#[repr(C)]
#[derive(Clone, Copy)]
struct Type {
    oid: Oid,
    len: i16,
    by_value: bool,
}

impl Type {
    /// Of an argument of the call.
    unsafe fn of_argument(info: FunctionCallInfo, number: c_int) -> Self {
        // SAFETY: the caller passes a call with so many arguments.
        unsafe {
            let oid = pg_sys::get_fn_expr_argtype((*info).flinfo, number);
            if oid.is_invalid() {
                OrochiError::Internal("could not determine the argument type".into()).raise();
            }
            let mut found = Self { oid, len: 0, by_value: false };
            pg_sys::get_typlenbyval(oid, &mut found.len, &mut found.by_value);
            found
        }
    }
}

/// A value that is kept.
#[repr(C)]
#[derive(Clone, Copy)]
struct OwnedDatum {
    value: Datum,
    is_null: bool,
    r#type: Type,
}

impl OwnedDatum {
    const NOTHING: Self =
        Self { value: Datum::null(), is_null: true, r#type: Type { oid: pg_sys::InvalidOid, len: 0, by_value: true } };

    /// Keeps a copy of another value of the type.
    unsafe fn set(&mut self, value: Datum, is_null: bool, memory: MemoryContext) {
        // SAFETY: the caller's promise that the value is of the type; what was kept is a copy of ours.
        unsafe {
            let before = (!self.is_null && !self.r#type.by_value).then_some(self.value);
            let old = pg_sys::MemoryContextSwitchTo(memory);
            self.value = match is_null {
                true => Datum::null(),
                false => datumCopy(value, self.r#type.by_value, self.r#type.len.into()),
            };
            self.is_null = is_null;
            pg_sys::MemoryContextSwitchTo(old);
            if let Some(before) = before {
                pg_sys::pfree(before.cast_mut_ptr());
            }
        }
    }

    unsafe fn space(&self) -> usize {
        // SAFETY: a value that is kept is of its type.
        unsafe { datumEstimateSpace(self.value, self.is_null, self.r#type.by_value, self.r#type.len.into()) }
    }
}

/// The state of one group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Edge {
    value: OwnedDatum,
    /// By which rows are compared; NULL as long as there is none.
    key: OwnedDatum,
    collation: Oid,
}

/// The state that a function of an aggregate was passed as an argument, if there is one.
unsafe fn state<'a>(info: FunctionCallInfo, number: usize) -> Option<&'a mut Edge> {
    // SAFETY: the caller passes a call whose argument is of type internal, and a state of ours.
    unsafe {
        let argument = frame::argument(info, number);
        if argument.isnull { None } else { argument.value.cast_mut_ptr::<Edge>().as_mut() }
    }
}

impl Edge {
    /// A state in memory of its own.
    unsafe fn allocate(self, memory: MemoryContext) -> &'static mut Self {
        // SAFETY: the memory is as long as the type, and aligned for all.
        unsafe {
            let state = pg_sys::MemoryContextAlloc(memory, size_of::<Self>()).cast::<Self>();
            state.write(self);
            &mut *state
        }
    }

    /// Whether a key lies on the wanted side of the one that is kept.
    unsafe fn is_beyond(&self, key: Datum, side: Ordering) -> bool {
        if self.key.is_null {
            return true;
        }
        // SAFETY: both are of the key's type, and not null.
        unsafe {
            let order = match self.key.r#type.oid {
                pg_sys::TIMESTAMPTZOID | pg_sys::TIMESTAMPOID | pg_sys::INT8OID => {
                    (key.value() as i64).cmp(&(self.key.value.value() as i64))
                }
                oid => {
                    let entry = pg_sys::lookup_type_cache(oid, pg_sys::TYPECACHE_CMP_PROC_FINFO as c_int);
                    if (*entry).cmp_proc_finfo.fn_oid.is_invalid() {
                        let what = "could not identify an ordering operator for the type of the second argument".into();
                        OrochiError::InvalidOption { what, hint: "Pass the time column.".into() }.raise();
                    }
                    let found =
                        pg_sys::FunctionCall2Coll(&mut (*entry).cmp_proc_finfo, self.collation, key, self.key.value);
                    (found.value() as i32).cmp(&0)
                }
            };
            order == side
        }
    }
}

/// The transition function: `(state, value, key)`. Rows without a key do not count; of rows with the same key the first that comes stays.
///
/// # Safety
/// Must be called with the frame of such a function.
pub unsafe fn add(info: FunctionCallInfo, side: Ordering) -> Datum {
    // SAFETY: the caller's promise.
    unsafe {
        let memory = frame::aggregate_memory(info);
        let state = match state(info, 0) {
            Some(state) => state,
            None => {
                let kept = |number| OwnedDatum { r#type: Type::of_argument(info, number), ..OwnedDatum::NOTHING };
                Edge { value: kept(1), key: kept(2), collation: (*info).fncollation }.allocate(memory)
            }
        };
        let (value, key) = (frame::argument(info, 1), frame::argument(info, 2));
        if !key.isnull && state.is_beyond(key.value, side) {
            state.value.set(value.value, value.isnull, memory);
            state.key.set(key.value, false, memory);
        }
        Datum::from(std::ptr::from_mut(state))
    }
}

/// The function that puts the states of two processes together: `(state, other)`.
///
/// # Safety
/// As for [`add`].
pub unsafe fn merge(info: FunctionCallInfo, side: Ordering) -> Option<Datum> {
    // SAFETY: the caller's promise.
    unsafe {
        let memory = frame::aggregate_memory(info);
        let Some(other) = state(info, 1) else {
            return state(info, 0).map(|state| Datum::from(std::ptr::from_mut(state)));
        };
        let state = match state(info, 0) {
            Some(state) => state,
            None => {
                let empty = |kept: &OwnedDatum| OwnedDatum { r#type: kept.r#type, ..OwnedDatum::NOTHING };
                Edge { value: empty(&other.value), key: empty(&other.key), collation: other.collation }.allocate(memory)
            }
        };
        if !other.key.is_null && state.is_beyond(other.key.value, side) {
            state.value.set(other.value.value, other.value.is_null, memory);
            state.key.set(other.key.value, false, memory);
        }
        Some(Datum::from(std::ptr::from_mut(state)))
    }
}

/// The state as bytes for another process of the server.
///
/// # Safety
/// As for [`add`].
pub unsafe fn serialize(info: FunctionCallInfo) -> Vec<u8> {
    // SAFETY: the caller's promise; the buffer has room for the state and what its values were said to take.
    unsafe {
        let Some(state) = state(info, 0) else { return Vec::new() };
        let mut bytes = vec![0u8; size_of::<Edge>() + state.value.space() + state.key.space()];
        bytes.as_mut_ptr().cast::<Edge>().write_unaligned(*state);
        let mut place = bytes.as_mut_ptr().add(size_of::<Edge>()).cast::<c_char>();
        for OwnedDatum { value, is_null, r#type } in [state.value, state.key] {
            datumSerialize(value, is_null, r#type.by_value, r#type.len.into(), &mut place);
        }
        bytes
    }
}

/// Reads what [`serialize`] wrote.
///
/// # Safety
/// As for [`add`]; `bytes` must come from there.
pub unsafe fn deserialize(info: FunctionCallInfo, bytes: &[u8]) -> Option<Datum> {
    if bytes.len() < size_of::<Edge>() {
        return None;
    }
    // SAFETY: the caller's promise.
    unsafe {
        let memory = frame::aggregate_memory(info);
        let mut state = bytes.as_ptr().cast::<Edge>().read_unaligned();
        let mut place = bytes.as_ptr().add(size_of::<Edge>()).cast_mut().cast::<c_char>();
        let old = pg_sys::MemoryContextSwitchTo(memory);
        for kept in [&mut state.value, &mut state.key] {
            kept.value = datumRestore(&mut place, &mut kept.is_null);
        }
        pg_sys::MemoryContextSwitchTo(old);
        Some(Datum::from(std::ptr::from_mut(state.allocate(memory))))
    }
}

/// The result: the value that was kept.
///
/// # Safety
/// As for [`add`].
pub unsafe fn result(info: FunctionCallInfo) -> Option<Datum> {
    // SAFETY: the caller's promise.
    let state = unsafe { state(info, 0) }?;
    (!state.value.is_null).then_some(state.value.value)
}

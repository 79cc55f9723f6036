//! Typed `#[pg_extern]` arguments for the SQL type `internal`. As with any argument, the SQL declaration must match the Rust type.

use super::frame::{self, Frame};
use crate::memory::Context;
use crate::pg_sys::Datum;
use crate::types::wire;
use pgrx::PgMemoryContexts;
use pgrx::callconv::{Arg, ArgAbi};
use pgrx::datum::Internal;
use pgrx::pgrx_sql_entity_graph::metadata::{
    ArgumentError, ReturnsError, ReturnsRef, SqlMappingRef, SqlTranslatable, TypeOrigin,
};

/// The unread bytes of the buffer that a receive function gets as its first argument.
pub struct Message(pub Vec<u8>);

pgrx::impl_sql_translatable!(Message, "internal");

// SAFETY: only PostgreSQL can pass an `internal`, and it passes a `StringInfo` to a receive function.
unsafe impl<'call> ArgAbi<'call> for Message {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'call>) -> Self {
        // SAFETY: receive functions are STRICT, so the frame's first argument points to the buffer.
        Self(unsafe { wire::rest_of_message(Frame::unbox_arg_unchecked(arg).raw()) })
    }
}

/// The transition state of an aggregate, all of whose functions use the same `T`.
///
/// Invariant: `value` is null or points to a `T` that nothing else accesses during the call.
pub struct State<T> {
    frame: Frame,
    value: *mut T,
}

// SAFETY: the executor passes NULL or a pointer that a function of the same aggregate has returned, to one function at a time.
unsafe impl<'call, T> ArgAbi<'call> for State<T> {
    #[inline]
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'call>) -> Self {
        let position = arg.index();
        // SAFETY: every argument refers to the frame of its call.
        let frame = unsafe { Frame::unbox_arg_unchecked(arg) };
        Self { frame, value: frame.value(position).map_or(std::ptr::null_mut(), |value| value.cast_mut_ptr()) }
    }
}

// SAFETY: a state is passed as a pointer, like any `internal`.
unsafe impl<T> SqlTranslatable for State<T> {
    const TYPE_IDENT: &'static str = Internal::TYPE_IDENT;
    const TYPE_ORIGIN: TypeOrigin = Internal::TYPE_ORIGIN;
    const ARGUMENT_SQL: Result<SqlMappingRef, ArgumentError> = Internal::ARGUMENT_SQL;
    const RETURN_SQL: Result<ReturnsRef, ReturnsError> = Internal::RETURN_SQL;
}

impl<T> State<T> {
    /// Moves a value into the aggregate's memory context, which drops it. Raises an error outside an aggregate.
    pub fn new(frame: Frame, value: T) -> Self {
        Self { frame, value: PgMemoryContexts::For(aggregate_context(frame).raw()).leak_and_drop_on_delete(value) }
    }

    #[inline]
    pub fn frame(&self) -> Frame {
        self.frame
    }

    /// `None` if the state is NULL.
    #[inline]
    pub fn get(&mut self) -> Option<&mut T> {
        // SAFETY: the value lives in a memory context that outlasts the call, and this handle is the only way to it.
        unsafe { self.value.as_mut() }
    }

    /// For final and serialization functions. `None` if the state is NULL.
    pub fn map<R>(mut self, read: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.get().map(read)
    }

    /// Changes the state, after creating it if it is NULL.
    #[inline]
    pub fn update(self, create: impl FnOnce() -> T, change: impl FnOnce(&mut T)) -> Internal {
        let mut state = if self.value.is_null() { Self::new(self.frame, create()) } else { self };
        if let Some(value) = state.get() {
            change(value);
        }
        state.into()
    }

    /// Merges `other`, if there is one, into the state. A NULL state is created from it instead.
    #[inline]
    pub fn combine<O>(
        mut self,
        other: Option<O>,
        create: impl FnOnce(O) -> T,
        merge: impl FnOnce(&mut T, O),
    ) -> Internal {
        match (self.get(), other) {
            (Some(value), Some(other)) => merge(value, other),
            (None, Some(other)) => self = Self::new(self.frame, create(other)),
            (_, None) => {}
        }
        self.into()
    }
}

impl<T> From<State<T>> for Internal {
    #[inline]
    fn from(state: State<T>) -> Self {
        Self::from((!state.value.is_null()).then(|| Datum::from(state.value)))
    }
}

/// The memory context that lives as long as the aggregate's groups. Raises an error outside an aggregate.
pub fn aggregate_context(frame: Frame) -> Context {
    // SAFETY: the frame belongs to a running call, and the executor deletes the context only when the aggregate ends.
    unsafe { Context::of(frame::aggregate_memory(frame.raw())) }
}

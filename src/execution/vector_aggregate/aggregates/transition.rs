//! Calls an aggregate's support functions as PostgreSQL's Agg node does.
//!
//! One error guard covers a whole loop, whose frames own nothing.

use super::values::{NumericImage, datum};
use crate::execution::expression::Gatherer;
use crate::execution::vector_aggregate::functions::arguments;
use crate::execution::vector_aggregate::plan::Mode;
use crate::execution::vector_aggregate::server::copied;
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::types::TypeLayout;
use crate::pg::error::OrochiError;
use crate::pg::executor::aggregate_context::AggregateContext;
use crate::pg::executor::interrupts::check_unguarded;
use crate::pg::executor::values::pointed_bytes;
use crate::pg::executor::{CompiledExpr, ExecNode};
use crate::pg::ffi::unguarded::{MemoryContextReset, datumCopy, pfree};
use crate::pg::fmgr::call_frame::CallFrame;
use crate::pg::node::{NodeRef, Ref, children, items};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Aggref, Datum, MemoryContext, Oid};
use orochi_kernels::aggregate::Value;

unsafe extern "C-unwind" {
    fn MemoryContextGetParent(context: MemoryContext) -> MemoryContext;
    fn DatumGetEOHP(value: Datum) -> *mut pg_sys::ExpandedObjectHeader;
    fn DeleteExpandedObject(value: Datum);
    fn MakeExpandedObjectReadOnlyInternal(value: Datum) -> Datum;
}

#[derive(Clone, Copy)]
pub enum State {
    /// NULL, but a strict function starts from its first input.
    Unset,
    Null,
    Value(Datum),
}

impl State {
    fn value(self) -> Option<Datum> {
        if let Self::Value(value) = self { Some(value) } else { None }
    }
}

/// Must only be given values of the call's argument types, and its own states since the last [`Self::free_states`].
pub struct Transition {
    transition: CallFrame,
    finalize: Option<CallFrame>,
    combine: Option<CallFrame>,
    serialization: Option<(CallFrame, CallFrame)>,
    direct: Vec<CompiledExpr>,
    initial: Option<Datum>,
    len: i16,
    by_value: bool,
    declared_bytes: usize,
    context: AggregateContext,
    /// One for each input of the transition function.
    images: Vec<NumericImage>,
}

impl Transition {
    /// `direct` are the direct arguments, as the plan's expressions have them. Must run in the query's memory context.
    pub fn new(call: Ref<Aggref>, direct: &[NodeRef], mode: Mode, combines: bool, node: ExecNode) -> Self {
        let (support, state_type) = (AggregateSupport::get(call.aggfnoid), call.aggtranstype);
        let TypeLayout { len, by_value, .. } = TypeLayout::of(state_type);
        let context = AggregateContext::new(call, node.executor());
        let direct = direct.iter().map(|argument| node.compile(*argument)).collect();
        let frame = |function: Oid, types: &[Oid], result: Oid| {
            support.check_execute(function);
            context.frame(function, types, result, call.aggvariadic && function == support.transition)
        };
        let inputs = &arguments(call)[..items!(call.args, TargetEntry).filter(|entry| !entry.resjunk).count()];
        let after_state = |others: &[NodeRef]| -> Vec<Oid> {
            [state_type].into_iter().chain(others.iter().map(|other| other.result_type())).collect()
        };
        let last =
            [&children!(call.aggdirectargs)[..], if support.has_extra_arguments { inputs } else { &[] }].concat();
        let serialization = support.serialize.zip(support.deserialize).filter(|_| combines).map(|(write, read)| {
            (
                frame(write, &[state_type], BuiltinType::Bytea.oid()),
                frame(read, &[BuiltinType::Bytea.oid(), state_type], state_type),
            )
        });
        Self {
            transition: frame(support.transition, &after_state(inputs), state_type),
            finalize: support
                .finalize
                .filter(|_| mode != Mode::Partial)
                .map(|function| frame(function, &after_state(&last), call.aggtype)),
            combine: support.combine.filter(|_| combines).map(|function| frame(function, &[state_type; 2], state_type)),
            declared_bytes: support.state_bytes,
            initial: support.initial_state(state_type),
            images: vec![NumericImage::default(); inputs.len()],
            serialization,
            direct,
            len,
            by_value,
            context,
        }
    }

    /// The bytes of this many states. Their declared size covers those that allocate outside the memory context.
    pub fn memory(&self, states: usize) -> usize {
        self.context.state_memory().allocated_bytes().max(states * self.declared_bytes)
    }

    /// Also runs the callbacks that the functions have registered.
    pub fn free_states(&mut self) {
        // SAFETY: by the type's invariant, earlier states are not passed in again.
        unsafe { self.context.free_states() };
    }

    /// Runs unguarded calls in the emptied temporary context.
    ///
    /// # Safety
    /// `body` must own nothing that has a destructor.
    #[inline(never)]
    unsafe fn guarded(&self, body: &mut dyn FnMut() -> Option<Datum>) -> Option<Datum> {
        let memory = self.context.temporary.row_memory();
        // SAFETY: an error skips no destructor, and earlier results have been copied.
        unsafe {
            pg_guard_ffi_boundary(|| {
                MemoryContextReset(memory.raw());
                memory.run(&mut *body)
            })
        }
    }

    pub fn initial_state(&self) -> State {
        // SAFETY: the initial value has the state's type.
        let copy = self.initial.and_then(|value| unsafe { self.guarded(&mut || Some(self.copy(value))) });
        copy.map_or(State::Unset, State::Value)
    }

    /// # Safety
    /// `value` must have the state's type, and the caller must be guarded.
    unsafe fn copy(&self, value: Datum) -> Datum {
        // SAFETY: the length and the passing convention are those of that type.
        self.context.state_memory().run(|| unsafe { datumCopy(value, self.by_value, self.len.into()) })
    }

    /// Calls the transition or combine function, whose inputs have been set.
    ///
    /// # Safety
    /// As for [`CallFrame::call`].
    #[inline(always)]
    unsafe fn step(&self, frame: CallFrame, state: &mut State) {
        // SAFETY: by-reference states are allocated in `states`. An external varlena has its tag in the second byte.
        unsafe {
            if frame.is_strict() {
                let inputs = &(&*frame.arguments())[1..];
                if inputs.iter().any(|input| input.isnull) {
                    return;
                }
                if let (State::Unset, [first, ..]) = (*state, inputs) {
                    *state = State::Value(self.copy(first.value));
                    return;
                }
            }
            let (old, mut new) = (state.value(), frame.call(state.value()));
            if !self.by_value && new != old {
                let is_expanded = |value: Datum| {
                    let bytes = value.cast_mut_ptr::<u8>();
                    self.len == -1
                        && *bytes == 1
                        && u32::from(*bytes.add(1)) == pg_sys::vartag_external::VARTAG_EXPANDED_RW
                };
                let is_owned = |value| {
                    is_expanded(value)
                        && MemoryContextGetParent((*DatumGetEOHP(value)).eoh_context)
                            == self.context.state_memory().raw()
                };
                new = new.map(|value| if is_owned(value) { value } else { self.copy(value) });
                match old {
                    Some(old) if is_expanded(old) => DeleteExpandedObject(old),
                    Some(old) => pfree(old.cast_mut_ptr()),
                    None => {}
                }
            }
            *state = new.map_or(State::Null, State::Value);
        }
    }

    /// Adds rows, each with the index of its state. `value` takes an argument's number and a row.
    pub fn advance<'a>(
        &mut self,
        states: &mut [State],
        mut rows: impl Iterator<Item = (usize, usize)>,
        value: impl Fn(usize, usize) -> Value<'a>,
    ) {
        let (mut images, memory) = (std::mem::take(&mut self.images), self.context.temporary.row_memory());
        // SAFETY: the closure only borrows, and the values have the argument types.
        unsafe {
            self.guarded(&mut || {
                for (row, state) in &mut rows {
                    for (argument, image) in images.iter_mut().enumerate() {
                        self.transition.set(argument + 1, datum(value(argument, row), image));
                    }
                    self.step(self.transition, &mut states[state]);
                    MemoryContextReset(memory.raw());
                    check_unguarded();
                }
                None
            });
        }
        self.images = images;
    }

    /// Appends the result. The state may be unusable afterwards.
    pub fn finalize(&mut self, state: State, out: &mut Gatherer) -> Result<(), OrochiError> {
        // SAFETY: the direct arguments use no columns. The result is copied before the temporary context is reset.
        unsafe {
            let Some(frame) = self.finalize else { return out.push(state.value()) };
            out.push(self.guarded(&mut || {
                for (index, expression) in self.direct.iter().enumerate() {
                    let mut is_null = false;
                    let value = expression.evalfunc?(expression.raw(), self.context.temporary.raw(), &mut is_null);
                    frame.set(index + 1, (!is_null).then_some(value));
                }
                frame.call(
                    state
                        .value()
                        .map(|value| if self.len == -1 { MakeExpandedObjectReadOnlyInternal(value) } else { value }),
                )
            }))
        }
    }

    /// The result may be in the current memory context.
    pub fn serialize(&mut self, state: State) -> Value<'_> {
        // SAFETY: a serialization function returns bytea. Other states have the recorded length.
        unsafe {
            let (value, len) = match self.serialization {
                Some((write, _)) => (self.guarded(&mut || write.call(state.value())), -1),
                None if self.by_value => {
                    return state.value().map_or(Value::Null, |value| Value::Word(value.value() as i64));
                }
                None => (state.value(), self.len),
            };
            let flat =
                |value: Datum| if len == -1 { pg_sys::pg_detoast_datum(value.cast_mut_ptr()).into() } else { value };
            value.map_or(Value::Null, |value| Value::Bytes(pointed_bytes(flat(value), len)))
        }
    }

    /// Adds a result of [`Self::serialize`] to a state.
    pub fn combine(&mut self, state: &mut State, other: Value<'_>) {
        // SAFETY: the copy is aligned, and has the type that the first function called expects.
        unsafe {
            let other = if let Value::Bytes(bytes) = other {
                Some(copied(bytes))
            } else {
                datum(other, &mut NumericImage::default())
            };
            self.guarded(&mut || {
                let other = self.serialization.map_or(other, |(_, read)| {
                    read.set(1, Some(Datum::null()));
                    read.call(other)
                });
                self.combine?.set(1, other);
                self.step(self.combine?, state);
                None
            });
        }
    }
}

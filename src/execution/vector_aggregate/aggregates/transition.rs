//! Calls an aggregate's support functions as PostgreSQL's Agg node does.
//!
//! They receive a stand-in `AggState` with the fields that `AggCheckCallContext`, `AggGetAggref`, `AggGetTempMemoryContext`,
//! `AggStateIsShared` and `AggRegisterCallback` read. One error guard covers a whole loop, whose frames own nothing.

use super::values::{NumericImage, datum};
use crate::execution::expression::Gatherer;
use crate::execution::vector_aggregate::functions::arguments;
use crate::execution::vector_aggregate::plan::Mode;
use crate::execution::vector_aggregate::server::copied;
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::pointed_bytes;
use crate::pg::ffi::unguarded::{datumCopy, pfree};
use crate::pg::node::{NodeRef, Ref, children, items, list_of};
use crate::pg::pg_sys::{
    self, Aggref, Datum, ExprContext, MemoryContext, NodeTag, NullableDatum, Oid, ffi::pg_guard_ffi_boundary,
};
use orochi_kernels::aggregate::Value;

unsafe extern "C-unwind" {
    fn MemoryContextReset(context: MemoryContext);
    fn MemoryContextGetParent(context: MemoryContext) -> MemoryContext;
    fn ProcessInterrupts();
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

/// A call frame in the query's memory. Its arguments start as NULL.
#[derive(Clone, Copy)]
struct Frame(pg_sys::FunctionCallInfo);

impl Frame {
    fn new(
        function: Oid,
        types: &[Oid],
        result: Oid,
        collation: Oid,
        is_variadic: bool,
        context: Ref<pg_sys::AggState>,
    ) -> Self {
        // SAFETY: the frame is zeroed and has space for its arguments. The expression is only read for its types.
        unsafe {
            let parameter = |paramtype: &Oid| {
                NodeRef::alloc(pg_sys::Param {
                    xpr: pg_sys::Expr { type_: NodeTag::T_Param },
                    paramkind: pg_sys::ParamKind::PARAM_EXEC,
                    paramid: -1,
                    paramtype: *paramtype,
                    paramtypmod: -1,
                    paramcollid: collation,
                    location: -1,
                })
            };
            let expression = pg_sys::makeFuncExpr(
                function,
                result,
                list_of(types.iter().map(parameter)),
                pg_sys::InvalidOid,
                collation,
                pg_sys::CoercionForm::COERCE_EXPLICIT_CALL,
            );
            (*expression).funcvariadic = is_variadic;
            let info = Ref::alloc(pg_sys::FmgrInfo::default()).raw();
            pg_sys::fmgr_info(function, info);
            (*info).fn_expr = expression.cast();
            let size = size_of::<pg_sys::FunctionCallInfoBaseData>() + types.len() * size_of::<NullableDatum>();
            let frame = Self(pg_sys::palloc0(size).cast());
            let header = &mut *frame.0;
            (header.flinfo, header.context) = (info, context.raw().cast());
            (header.fncollation, header.nargs) = (collation, types.len() as i16);
            (0..types.len()).for_each(|index| frame.set(index, None));
            frame
        }
    }

    #[inline(always)]
    fn arguments(self) -> *mut [NullableDatum] {
        // SAFETY: `new` has allocated the header and this many arguments.
        unsafe { std::ptr::slice_from_raw_parts_mut((&raw mut (*self.0).args).cast(), (*self.0).nargs as usize) }
    }

    #[inline(always)]
    fn set(self, index: usize, value: Option<Datum>) {
        // SAFETY: no call is in progress, and the index is checked.
        unsafe {
            (*self.arguments())[index] =
                NullableDatum { value: value.unwrap_or(Datum::null()), isnull: value.is_none() }
        };
    }

    /// Calls the function, unless it is strict and an argument is NULL.
    ///
    /// # Safety
    /// The arguments must have their declared types, and the caller must be guarded.
    #[inline(always)]
    unsafe fn call(self, first: Option<Datum>) -> Option<Datum> {
        self.set(0, first);
        // SAFETY: the frame is complete.
        unsafe {
            let info = (*self.0).flinfo;
            if (*info).fn_strict && (&*self.arguments()).iter().any(|argument| argument.isnull) {
                return None;
            }
            (*self.0).isnull = false;
            let result = (*info).fn_addr?(self.0);
            (!(*self.0).isnull).then_some(result)
        }
    }
}

/// Must only be given values of the call's argument types, and its own states since the last [`Self::free_states`].
pub struct Transition {
    transition: Frame,
    finalize: Option<Frame>,
    combine: Option<Frame>,
    serialization: Option<(Frame, Frame)>,
    direct: Vec<*mut pg_sys::ExprState>,
    initial: Option<Datum>,
    len: i16,
    by_value: bool,
    states: Ref<ExprContext>,
    temporary: Ref<ExprContext>,
    /// One for each input of the transition function.
    images: Vec<NumericImage>,
}

impl Transition {
    /// `direct` are the direct arguments, as the plan's expressions have them. Must run in the query's memory context.
    pub fn new(
        call: Ref<Aggref>,
        direct: &[NodeRef],
        mode: Mode,
        combines: bool,
        node: Ref<pg_sys::PlanState>,
    ) -> Self {
        let (support, state_type) = (AggregateSupport::get(call.aggfnoid), call.aggtranstype);
        let (mut len, mut by_value) = (0, false);
        // SAFETY: the node is being initialized. All of this lives as long as its executor state.
        let (states, temporary, context, direct) = unsafe {
            pg_sys::get_typlenbyval(state_type, &mut len, &mut by_value);
            let [states, temporary] = [(); 2].map(|()| Ref::of(pg_sys::CreateExprContext(node.state)));
            let mut context =
                pg_sys::AggState { curaggcontext: states.raw(), tmpcontext: temporary.raw(), ..Default::default() };
            context.curpertrans =
                Ref::alloc(pg_sys::AggStatePerTransData { aggref: call.raw(), ..Default::default() }).raw();
            (context.ss.ps.type_, context.ss.ps.state) = (NodeTag::T_AggState, node.state);
            context.ss.ps.ps_ExprContext = temporary.raw();
            let direct = direct.iter().map(|argument| pg_sys::ExecInitExpr(argument.raw(), node.raw())).collect();
            (states, temporary, Ref::alloc(context), direct)
        };
        let frame = |function: Oid, types: &[Oid], result: Oid| {
            support.check_execute(function);
            Frame::new(
                function,
                types,
                result,
                call.inputcollid,
                call.aggvariadic && function == support.transition,
                context,
            )
        };
        let inputs = &arguments(call)[..items!(call.args, TargetEntry).filter(|entry| !entry.resjunk).count()];
        let after_state = |others: &[NodeRef]| -> Vec<Oid> {
            [state_type].into_iter().chain(others.iter().map(|other| other.result_type())).collect()
        };
        let last =
            [&children!(call.aggdirectargs)[..], if support.has_extra_arguments { inputs } else { &[] }].concat();
        let serialization = support.serialize.zip(support.deserialize).filter(|_| combines).map(|(write, read)| {
            (frame(write, &[state_type], pg_sys::BYTEAOID), frame(read, &[pg_sys::BYTEAOID, state_type], state_type))
        });
        Self {
            transition: frame(support.transition, &after_state(inputs), state_type),
            finalize: support
                .finalize
                .filter(|_| mode != Mode::Partial)
                .map(|function| frame(function, &after_state(&last), call.aggtype)),
            combine: support.combine.filter(|_| combines).map(|function| frame(function, &[state_type; 2], state_type)),
            initial: support.initial_state(state_type),
            images: vec![NumericImage::default(); inputs.len()],
            serialization,
            direct,
            len,
            by_value,
            states,
            temporary,
        }
    }

    pub fn memory(&self) -> usize {
        // SAFETY: the context lives as long as the query.
        unsafe { pg_sys::MemoryContextMemAllocated(self.states.ecxt_per_tuple_memory, true) }
    }

    /// Also runs the callbacks that the functions have registered.
    pub fn free_states(&mut self) {
        // SAFETY: the context belongs to this call alone.
        unsafe { pg_sys::ReScanExprContext(self.states.raw()) };
    }

    /// Runs unguarded calls in the emptied temporary context.
    ///
    /// # Safety
    /// `body` must own nothing that has a destructor.
    #[inline(never)]
    unsafe fn guarded(&self, body: &mut dyn FnMut() -> Option<Datum>) -> Option<Datum> {
        let memory = self.temporary.ecxt_per_tuple_memory;
        // SAFETY: an error skips no destructor, and earlier results have been copied.
        unsafe {
            pg_guard_ffi_boundary(|| {
                MemoryContextReset(memory);
                let old = std::ptr::replace(&raw mut pg_sys::CurrentMemoryContext, memory);
                let result = body();
                pg_sys::CurrentMemoryContext = old;
                result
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
        unsafe {
            let old = std::ptr::replace(&raw mut pg_sys::CurrentMemoryContext, self.states.ecxt_per_tuple_memory);
            let copy = datumCopy(value, self.by_value, self.len.into());
            pg_sys::CurrentMemoryContext = old;
            copy
        }
    }

    /// Calls the transition or combine function, whose inputs have been set.
    ///
    /// # Safety
    /// As for [`Frame::call`].
    #[inline(always)]
    unsafe fn step(&self, frame: Frame, state: &mut State) {
        // SAFETY: by-reference states are allocated in `states`. An external varlena has its tag in the second byte.
        unsafe {
            if (*(*frame.0).flinfo).fn_strict {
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
                            == self.states.ecxt_per_tuple_memory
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
        let (mut images, memory) = (std::mem::take(&mut self.images), self.temporary.ecxt_per_tuple_memory);
        // SAFETY: the closure only borrows, and the values have the argument types.
        unsafe {
            self.guarded(&mut || {
                for (row, state) in &mut rows {
                    for (argument, image) in images.iter_mut().enumerate() {
                        self.transition.set(argument + 1, datum(value(argument, row), image));
                    }
                    self.step(self.transition, &mut states[state]);
                    MemoryContextReset(memory);
                    if (&raw const pg_sys::InterruptPending).read_volatile() != 0 {
                        ProcessInterrupts();
                    }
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
                    let value = (**expression).evalfunc?(*expression, self.temporary.raw(), &mut is_null);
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

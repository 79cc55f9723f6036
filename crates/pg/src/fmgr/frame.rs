//! Access to `FunctionCallInfo` beyond what pgrx's argument types expose.

use crate::error::OrochiError;
use crate::executor::{Descriptor, Tuplestore};
use crate::memory::Context;
use crate::pg_sys::{self, FunctionCallInfo, MemoryContext, NullableDatum};
use pgrx::callconv::{Arg, ArgAbi};
use pgrx::datum::DatumWithOid;
use pgrx::pg_catalog::pg_proc::PgProc;
use pgrx::pgrx_sql_entity_graph::metadata::{
    ArgumentError, ReturnsError, ReturnsRef, SqlMappingRef, SqlTranslatable, TypeOrigin,
};

/// A required argument of a function that cannot be STRICT. NULL raises an error that names the argument.
#[derive(Debug, Clone, Copy)]
pub struct NotNull<T>(pub T);

// SAFETY: the wrapper has the same SQL type and representation as `T`.
unsafe impl<'fcx, T: ArgAbi<'fcx>> ArgAbi<'fcx> for NotNull<T> {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'fcx>) -> Self {
        // SAFETY: the function's SQL signature gives the argument the type of `T`.
        Self(unsafe { given(arg) })
    }
}

// SAFETY: the argument has the type of `T`, and `given` rejects NULL.
unsafe impl<T: SqlTranslatable> SqlTranslatable for NotNull<T> {
    const TYPE_IDENT: &'static str = T::TYPE_IDENT;
    const TYPE_ORIGIN: TypeOrigin = T::TYPE_ORIGIN;
    const ARGUMENT_SQL: Result<SqlMappingRef, ArgumentError> = T::ARGUMENT_SQL;
    const RETURN_SQL: Result<ReturnsRef, ReturnsError> = T::RETURN_SQL;
}

/// The value of an argument; raises an error that names it if it is NULL.
///
/// # Safety
/// The argument must have the SQL type of `T`.
pub unsafe fn given<'fcx, T: ArgAbi<'fcx>>(arg: Arg<'_, 'fcx>) -> T {
    if !arg.is_null() {
        // SAFETY: the argument has the type of `T` and was just checked for NULL.
        return unsafe { T::unbox_arg_unchecked(arg) };
    }
    let number = arg.index();
    // SAFETY: pgrx exposes the argument's own frame, and calls from SQL always set `flinfo`.
    let function = unsafe { (*(*FunctionCallInfo::unbox_arg_unchecked(arg)).flinfo).fn_oid };
    let name = PgProc::new(function).and_then(|function| function.proargnames().get(number).cloned().flatten());
    OrochiError::NullArgument { argument: name.unwrap_or_else(|| format!("${}", number + 1)) }.raise()
}

/// An argument, counted from 0.
///
/// # Safety
/// `info` must be a call frame that has this argument.
pub unsafe fn argument(info: FunctionCallInfo, number: usize) -> NullableDatum {
    // SAFETY: the index is within the frame's flexible array.
    unsafe { *(&raw const (*info).args).cast::<NullableDatum>().add(number) }
}

/// The aggregate context. Raises an error if the function was not called as part of an aggregate.
///
/// # Safety
/// `info` must be the frame of a call.
pub(crate) unsafe fn aggregate_memory(info: FunctionCallInfo) -> MemoryContext {
    let mut memory = std::ptr::null_mut();
    // SAFETY: `AggCheckCallContext` accepts any call frame.
    if unsafe { pg_sys::AggCheckCallContext(info, &mut memory) } == 0 {
        OrochiError::WrongObject { what: "aggregate support function called in non-aggregate context".into() }.raise();
    }
    memory
}

/// A call frame with bounds-checked arguments. A function receives fewer than it expects if the database still has an
/// older version's definition.
#[derive(Clone, Copy)]
pub struct Frame(FunctionCallInfo);

/// A polymorphic argument with its actual type.
#[derive(Clone, Copy)]
pub struct TypedArgument {
    pub r#type: pg_sys::Oid,
    /// `None` if it is NULL.
    pub value: Option<pg_sys::Datum>,
}

// SAFETY: like `FunctionCallInfo`, this is a virtual argument that consumes none of the SQL arguments.
unsafe impl<'fcx> ArgAbi<'fcx> for Frame {
    #[inline]
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'fcx>) -> Self {
        // SAFETY: returns the frame of the running call without reading an argument.
        Self(unsafe { FunctionCallInfo::unbox_arg_unchecked(arg) })
    }

    #[inline]
    fn is_virtual_arg() -> bool {
        true
    }
}

// SAFETY: like `FunctionCallInfo`, it does not appear in the SQL signature.
unsafe impl SqlTranslatable for Frame {
    const TYPE_IDENT: &'static str = FunctionCallInfo::TYPE_IDENT;
    const TYPE_ORIGIN: TypeOrigin = FunctionCallInfo::TYPE_ORIGIN;
    const ARGUMENT_SQL: Result<SqlMappingRef, ArgumentError> = FunctionCallInfo::ARGUMENT_SQL;
    const RETURN_SQL: Result<ReturnsRef, ReturnsError> = FunctionCallInfo::RETURN_SQL;
}

impl Frame {
    #[inline]
    pub fn raw(self) -> FunctionCallInfo {
        self.0
    }

    #[inline]
    pub fn argument_count(self) -> usize {
        // SAFETY: the frame is valid while its call runs.
        unsafe { (*self.0).nargs as usize }
    }

    /// Invalid if the caller supplied no expression.
    pub fn argument_type(self, number: usize) -> pg_sys::Oid {
        // SAFETY: the frame is valid while its call runs. The function accepts a null `flinfo` and checks the number.
        unsafe { pg_sys::get_fn_expr_argtype((*self.0).flinfo, number as i32) }
    }

    #[inline]
    pub fn collation(self) -> pg_sys::Oid {
        // SAFETY: the frame is valid while its call runs.
        unsafe { (*self.0).fncollation }
    }

    /// The called function; invalid in a `DirectFunctionCall`.
    pub fn function(self) -> pg_sys::Oid {
        // SAFETY: the frame is valid while its call runs, and so is its `flinfo` unless it is null.
        unsafe { (*self.0).flinfo.as_ref() }.map_or(pg_sys::InvalidOid, |info| info.fn_oid)
    }

    /// Whether this is the evaluation of an expression of the plan.
    pub fn evaluates(self, call: crate::node::NodeRef) -> bool {
        // SAFETY: the frame is valid while its call runs, and so is its `flinfo` unless it is null.
        unsafe { (*self.0).flinfo.as_ref() }.is_some_and(|info| info.fn_expr == call.raw())
    }

    /// Makes a set-returning function return the rows of a new tuplestore. Raises an error unless the caller accepts a set.
    pub fn materialized_result(self) -> Tuplestore {
        // SAFETY: the call checks that `resultinfo` is a `ReturnSetInfo`, and creates its tuplestore in the query's context.
        unsafe {
            pg_sys::InitMaterializedSRF(self.0, 0);
            Tuplestore::of((*(*self.0).resultinfo.cast::<pg_sys::ReturnSetInfo>()).setResult)
        }
    }

    /// The same for any result type, with the columns of the store.
    pub fn materialized_set(self) -> (Tuplestore, Descriptor<'static>) {
        let flags =
            if self.result_columns().is_some() { pg_sys::MAT_SRF_BLESS } else { pg_sys::MAT_SRF_USE_EXPECTED_DESC };
        // SAFETY: the call checks that `resultinfo` is a `ReturnSetInfo`, and fills both fields in the query's context.
        unsafe {
            pg_sys::InitMaterializedSRF(self.0, flags);
            let result = &*(*self.0).resultinfo.cast::<pg_sys::ReturnSetInfo>();
            (Tuplestore::of(result.setResult), Descriptor::of(result.setDesc))
        }
    }

    /// Whether the caller reads the whole set before it continues, as a function scan does.
    pub fn prefers_materialized_set(self) -> bool {
        // SAFETY: `resultinfo` is null or a `ReturnSetInfo` that lives as long as the call.
        let result = unsafe { (*self.0).resultinfo.cast::<pg_sys::ReturnSetInfo>().as_ref() };
        result.is_some_and(|it| it.allowedModes as u32 & pg_sys::SetFunctionReturnMode::SFRM_Materialize_Preferred != 0)
    }

    /// The blessed descriptor of a composite result, or of the OUT arguments.
    pub fn result_columns(self) -> Option<Descriptor<'static>> {
        let mut columns = std::ptr::null_mut();
        // SAFETY: the frame is valid while its call runs. The descriptor is null, or new in the current memory context.
        unsafe {
            pg_sys::get_call_result_type(self.0, std::ptr::null_mut(), &raw mut columns);
            (!columns.is_null()).then(|| Descriptor::of(columns).bless())
        }
    }

    /// The memory context of an aggregate's states. Raises an error in any other call.
    #[inline]
    pub fn aggregate_context(self) -> Context {
        // SAFETY: the frame is valid while its call runs, and the aggregate's context outlives the call.
        unsafe { Context::of(aggregate_memory(self.0)) }
    }

    /// False in a procedure that may commit.
    pub fn is_atomic(self) -> bool {
        // SAFETY: the frame's context is null or a node, whose tag is checked before the cast.
        unsafe {
            let context = (*self.0).context;
            !pgrx::is_a(context, pg_sys::NodeTag::T_CallContext) || (*context.cast::<pg_sys::CallContext>()).atomic
        }
    }

    /// # Safety
    /// `info` must be a call frame that outlives the handle.
    pub unsafe fn new(info: FunctionCallInfo) -> Self {
        Self(info)
    }

    /// An argument, counted from 0; `None` if it is NULL or was not passed.
    #[inline]
    pub fn value(self, number: usize) -> Option<pg_sys::Datum> {
        // SAFETY: the frame outlives the handle, and the index is checked against `nargs`.
        let found = unsafe { (number < (*self.0).nargs as usize).then(|| argument(self.0, number)) };
        found.filter(|argument| !argument.isnull).map(|argument| argument.value)
    }

    /// An argument of type `regclass`.
    pub fn relation(self, number: usize) -> Option<pg_sys::Oid> {
        self.value(number).map(|value| pg_sys::Oid::from(value.value() as u32))
    }

    /// A `boolean` argument, or the default if it is NULL or missing.
    pub fn flag(self, number: usize, default: bool) -> bool {
        self.value(number).map_or(default, |value| value.value() as u8 != 0)
    }

    /// An argument of any type.
    pub fn given(self, number: usize) -> TypedArgument {
        // SAFETY: the frame outlives the handle. An unknown argument yields `InvalidOid`.
        let r#type = unsafe { pg_sys::get_fn_expr_argtype((*self.0).flinfo, number as i32) };
        TypedArgument { r#type, value: self.value(number) }
    }

    /// An argument of any type, as a parameter of a query within the call. An untyped literal becomes text.
    pub fn spi_argument(&self, number: usize) -> DatumWithOid<'_> {
        match self.given(number) {
            given if given.r#type == pg_sys::UNKNOWNOID => given.text().into(),
            // SAFETY: the value has the type that the call reports, and lives as long as the call.
            given => unsafe { DatumWithOid::new(given.value, given.r#type) },
        }
    }
}

impl TypedArgument {
    /// Whether this is a typed NULL, as opposed to a NULL literal or a missing argument.
    pub fn is_null_of_a_type(self) -> bool {
        self.value.is_none() && ![pg_sys::InvalidOid, pg_sys::UNKNOWNOID].contains(&self.r#type)
    }

    /// The contents of an untyped literal or a `text` value.
    pub fn text(self) -> Option<String> {
        use pgrx::FromDatum;
        match (self.r#type, self.value?) {
            (pg_sys::UNKNOWNOID, value) => {
                // SAFETY: an `unknown` datum is a C string.
                let text = unsafe { std::ffi::CStr::from_ptr(value.cast_mut_ptr()) };
                Some(text.to_string_lossy().into_owned())
            }
            // SAFETY: the type was just checked, and the value is not NULL.
            (pg_sys::TEXTOID | pg_sys::VARCHAROID, value) => unsafe { String::from_datum(value, false) },
            _ => None,
        }
    }
}

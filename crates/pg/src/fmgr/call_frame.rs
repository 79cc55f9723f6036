//! Reusable call frames, for loops that call a function within a single error guard.

use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, AggState, Datum, FmgrInfo, FunctionCallInfoBaseData, NullableDatum, Oid};

/// Invariant: a complete frame, whose memory context outlives the handle.
#[derive(Clone, Copy)]
pub struct CallFrame(*mut FunctionCallInfoBaseData);

impl CallFrame {
    /// In the current memory context, with NULL arguments. `expression` supplies the collation and the argument types.
    pub fn new(function: Oid, expression: NodeRef, arguments: usize, context: Option<Ref<AggState>>) -> Self {
        assert!(arguments <= i16::MAX as usize);
        // SAFETY: both structures are zeroed, and the frame has space for its arguments.
        let frame = unsafe {
            let info = Ref::alloc(FmgrInfo::default()).raw();
            pg_sys::fmgr_info(function, info);
            (*info).fn_expr = expression.raw();
            let size = size_of::<FunctionCallInfoBaseData>() + arguments * size_of::<NullableDatum>();
            let frame = pg_sys::palloc0(size).cast::<FunctionCallInfoBaseData>();
            ((*frame).flinfo, (*frame).context) =
                (info, context.map_or(std::ptr::null_mut(), |node| node.raw().cast()));
            ((*frame).fncollation, (*frame).nargs) = (expression.input_collation(), arguments as i16);
            Self(frame)
        };
        (0..arguments).for_each(|index| frame.set(index, None));
        frame
    }

    #[inline(always)]
    pub fn arguments(self) -> *mut [NullableDatum] {
        // SAFETY: `new` has allocated the header and this many arguments.
        unsafe { std::ptr::slice_from_raw_parts_mut((&raw mut (*self.0).args).cast(), (*self.0).nargs as usize) }
    }

    #[inline(always)]
    pub fn set(self, index: usize, value: Option<Datum>) {
        let argument = NullableDatum { value: value.unwrap_or(Datum::null()), isnull: value.is_none() };
        // SAFETY: no call is in progress, and the index is checked.
        unsafe { (*self.arguments())[index] = argument };
    }

    #[inline(always)]
    pub fn is_strict(self) -> bool {
        // SAFETY: `new` has looked up the function.
        unsafe { (*(*self.0).flinfo).fn_strict }
    }

    /// # Safety
    /// The arguments must have their declared types, and not be NULL if the function is strict. The caller must be within a guard.
    #[inline(always)]
    pub unsafe fn invoke(self) -> Option<Datum> {
        // SAFETY: the frame is complete, and the enclosing guard catches errors.
        unsafe {
            (*self.0).isnull = false;
            let result = (*(*self.0).flinfo).fn_addr?(self.0);
            (!(*self.0).isnull).then_some(result)
        }
    }

    /// Sets the first argument and calls the function, unless it is strict and an argument is NULL.
    ///
    /// # Safety
    /// The arguments must have their declared types, and the caller must be within a guard.
    #[inline(always)]
    pub unsafe fn call(self, first: Option<Datum>) -> Option<Datum> {
        self.set(0, first);
        // SAFETY: the arguments are initialized, and a strict function gets no NULL.
        unsafe {
            if self.is_strict() && (&*self.arguments()).iter().any(|argument| argument.isnull) {
                None
            } else {
                self.invoke()
            }
        }
    }
}

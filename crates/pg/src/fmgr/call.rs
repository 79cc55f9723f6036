//! Calls of functions whose result may be null, and composite results.

use crate::pg_sys::{self, Datum, FunctionCallInfo, FunctionCallInfoBaseData, NullableDatum, Oid};

const MAX_ARGUMENTS: usize = 3;

/// Calls a function without checking privileges.
///
/// # Safety
/// The function must take these arguments, of which there are at most three, and need no collation.
pub unsafe fn function(function: Oid, arguments: &[Datum]) -> Option<Datum> {
    #[repr(C)]
    struct Frame(FunctionCallInfoBaseData, [NullableDatum; MAX_ARGUMENTS]);
    let mut info = pg_sys::FmgrInfo::default();
    let header =
        FunctionCallInfoBaseData { flinfo: &raw mut info, nargs: arguments.len() as i16, ..Default::default() };
    let mut frame = Frame(header, [NullableDatum { value: Datum::null(), isnull: false }; MAX_ARGUMENTS]);
    frame.1[..arguments.len()].iter_mut().zip(arguments).for_each(|(slot, value)| slot.value = *value);
    // SAFETY: the arguments follow the header as its flexible array, and the function's errors stop at the boundary.
    unsafe {
        pg_sys::fmgr_info(function, frame.0.flinfo);
        let (address, call) = ((*frame.0.flinfo).fn_addr?, (&raw mut frame).cast());
        let result = pg_sys::ffi::pg_guard_ffi_boundary(|| address(call));
        (!frame.0.isnull).then_some(result)
    }
}

/// The result of a function with OUT parameters.
///
/// # Safety
/// `info` must be the function's frame, and the values must have the parameters' types.
pub unsafe fn result_row<const N: usize>(info: FunctionCallInfo, mut values: [Datum; N]) -> Datum {
    let mut descriptor = std::ptr::null_mut();
    // SAFETY: such a function has a descriptor with one column for each value.
    unsafe {
        pg_sys::get_call_result_type(info, std::ptr::null_mut(), &mut descriptor);
        let descriptor = pg_sys::BlessTupleDesc(descriptor);
        let tuple = pg_sys::heap_form_tuple(descriptor, values.as_mut_ptr(), [false; N].as_mut_ptr());
        pg_sys::HeapTupleHeaderGetDatum((*tuple).t_data)
    }
}

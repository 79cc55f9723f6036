//! Calls through the function manager. None of them checks privileges, and a NULL result is an error.

use crate::pg_sys::{self, Datum, FmgrInfo, Oid};
use std::ffi::CStr;

/// A function that has been looked up for repeated calls. It caches state in the memory context of the lookup, which must outlive it.
#[repr(transparent)]
pub struct Callable(FmgrInfo);

impl Callable {
    /// Loads the function's library if necessary.
    pub fn lookup(function: impl Into<Oid>) -> Self {
        let mut info = FmgrInfo::default();
        // SAFETY: fills the local, or raises an error for an unknown function.
        unsafe { pg_sys::fmgr_info(function.into(), &mut info) };
        Self(info)
    }

    /// Borrows a function that PostgreSQL has looked up, as in the type cache.
    ///
    /// # Safety
    /// `info` must be initialized, and outlive the result.
    #[inline]
    pub unsafe fn from_raw<'a>(info: *mut FmgrInfo) -> &'a mut Self {
        // SAFETY: `Self` is a transparent wrapper of the structure that `info` points to.
        unsafe { &mut *info.cast() }
    }

    #[inline]
    pub fn raw(&mut self) -> *mut FmgrInfo {
        &raw mut self.0
    }

    /// # Safety
    /// The arguments must have the number and the types that the function declares.
    #[inline]
    pub unsafe fn call<const N: usize>(&mut self, collation: Oid, arguments: [Datum; N]) -> Datum {
        const { assert!(N <= 5) };
        let info = self.raw();
        // SAFETY: `info` is initialized, and each arm passes all arguments, whose types the caller has matched to the function.
        unsafe {
            match arguments[..] {
                [] => pg_sys::FunctionCall0Coll(info, collation),
                [a] => pg_sys::FunctionCall1Coll(info, collation, a),
                [a, b] => pg_sys::FunctionCall2Coll(info, collation, a, b),
                [a, b, c] => pg_sys::FunctionCall3Coll(info, collation, a, b, c),
                [a, b, c, d] => pg_sys::FunctionCall4Coll(info, collation, a, b, c, d),
                [a, b, c, d, e, ..] => pg_sys::FunctionCall5Coll(info, collation, a, b, c, d, e),
            }
        }
    }
}

/// Looks up and calls a function that needs no collation.
///
/// # Safety
/// The arguments must have the number and the types that the function declares.
#[inline]
pub unsafe fn call<const N: usize>(function: impl Into<Oid>, arguments: [Datum; N]) -> Datum {
    // SAFETY: each arm passes all arguments, whose types the caller has matched to the function.
    unsafe {
        match arguments[..] {
            // The common cases need only one error guard.
            [a] => pg_sys::OidFunctionCall1Coll(function.into(), Oid::INVALID, a),
            [a, b] => pg_sys::OidFunctionCall2Coll(function.into(), Oid::INVALID, a, b),
            _ => Callable::lookup(function).call(Oid::INVALID, arguments),
        }
    }
}

/// The text of a value, in the database encoding and the current memory context.
///
/// # Safety
/// `value` must have this type, and the result must not outlive the context.
pub unsafe fn output<'a>(r#type: Oid, value: Datum) -> &'a CStr {
    let mut function = Oid::INVALID;
    // SAFETY: the lookup writes to locals, and finds the output function of the value's type.
    unsafe {
        pg_sys::getTypeOutputInfo(r#type, &mut function, &mut false);
        output_with(function, value)
    }
}

/// Like [`output`], for a known output function.
///
/// # Safety
/// `function` must be the output function of the value's type, and the result must not outlive the current memory context.
#[inline]
pub unsafe fn output_with<'a>(function: impl Into<Oid>, value: Datum) -> &'a CStr {
    // SAFETY: an output function returns a terminated string for a value of its type.
    unsafe { CStr::from_ptr(pg_sys::OidOutputFunctionCall(function.into(), value)) }
}

/// Parses text in the database encoding as a value of a type, without a type modifier.
pub fn input(r#type: Oid, text: &CStr) -> Datum {
    let (mut function, mut parameter) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: an input function accepts or rejects any terminated string.
    unsafe {
        pg_sys::getTypeInputInfo(r#type, &mut function, &mut parameter);
        pg_sys::OidInputFunctionCall(function, text.as_ptr().cast_mut(), parameter, -1)
    }
}

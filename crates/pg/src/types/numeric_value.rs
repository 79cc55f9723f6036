//! PostgreSQL's arithmetic on `numeric` values. Results are allocated in the current memory context.

use crate::executor::values::pointed_bytes;
use crate::fmgr::function::call;
use crate::memory::Context;
use crate::pg_sys::{self, Datum, Oid};
use std::ffi::CStr;
use std::marker::PhantomData;

/// Invariant: points to an aligned numeric, which is borrowed or in a memory context that outlives the handle.
#[derive(Clone, Copy)]
pub struct Numeric<'a>(Datum, PhantomData<&'a [u8]>);

macro_rules! operators {
    ($($operator:ident::$method:ident: $function:ident,)*) => {$(
        impl std::ops::$operator for Numeric<'_> {
            type Output = Self;

            fn $method(self, other: Self) -> Self {
                // SAFETY: the function takes two numerics and returns one.
                Self(unsafe { call(pg_sys::$function, [self.0, other.0]) }, PhantomData)
            }
        }
    )*};
}

operators! {
    Add::add: F_NUMERIC_ADD,
    Sub::sub: F_NUMERIC_SUB,
    Mul::mul: F_NUMERIC_MUL,
    Div::div: F_NUMERIC_DIV,
}

impl<'a> Numeric<'a> {
    /// Copies the image only if it is not aligned.
    ///
    /// # Safety
    /// `image` must be a whole numeric with its varlena header.
    pub unsafe fn from_image(image: &'a [u8]) -> Self {
        let is_aligned = image.as_ptr().addr().is_multiple_of(8);
        Self(if is_aligned { image.as_ptr().into() } else { Context::current().copy_slice(image).into() }, PhantomData)
    }

    pub fn from_integer(value: i64) -> Self {
        // SAFETY: the function takes a bigint and returns a numeric.
        Self(unsafe { call(pg_sys::F_NUMERIC_INT8, [value.into()]) }, PhantomData)
    }

    pub fn parse(text: &CStr) -> Self {
        // SAFETY: the input function only reads the terminated string.
        Self(
            unsafe {
                pg_sys::OidInputFunctionCall(pg_sys::F_NUMERIC_IN.into(), text.as_ptr().cast_mut(), Oid::INVALID, -1)
            },
            PhantomData,
        )
    }

    pub fn datum(self) -> Datum {
        self.0
    }

    /// With the varlena header.
    pub fn image(self) -> &'a [u8] {
        // SAFETY: a numeric is a varlena.
        unsafe { pointed_bytes(self.0, -1) }
    }

    pub fn compare(self, other: Self) -> std::cmp::Ordering {
        // SAFETY: the function takes two numerics.
        (unsafe { call(pg_sys::F_NUMERIC_CMP, [self.0, other.0]) }.value() as i32).cmp(&0)
    }

    pub fn round(self, scale: i32) -> Self {
        // SAFETY: the function takes a numeric and an integer, and returns a numeric.
        Self(unsafe { call(pg_sys::F_ROUND_NUMERIC_INT4, [self.0, scale.into()]) }, PhantomData)
    }

    pub fn sqrt(self) -> Self {
        // SAFETY: the function takes and returns a numeric.
        Self(unsafe { call(pg_sys::F_SQRT_NUMERIC, [self.0]) }, PhantomData)
    }
}

//! The input and output functions of a type, looked up once. They are valid as long as the memory context of the lookup.

use crate::catalog::types;
use crate::executor::Descriptor;
use crate::fmgr::function::Callable;
use crate::pg_sys::{self, Datum, Oid};
use std::ffi::CStr;

pub struct TextOutput(Callable);

impl TextOutput {
    pub fn of(type_oid: Oid) -> Self {
        Self(Callable::lookup(types::output_function(type_oid)))
    }

    /// # Safety
    /// `value` must have the type. The result must not outlive the current memory context.
    #[inline]
    pub unsafe fn print<'a>(&mut self, value: Datum) -> &'a CStr {
        // SAFETY: this is the output function of the value's type, which returns a terminated string.
        unsafe { CStr::from_ptr(pg_sys::OutputFunctionCall(self.0.raw(), value)) }
    }
}

pub struct TextInput {
    function: Callable,
    parameter: Oid,
    typmod: i32,
}

impl TextInput {
    pub fn of(type_oid: Oid, typmod: i32) -> Self {
        let (function, parameter) = types::input_function(type_oid);
        Self { function: Callable::lookup(function), parameter, typmod }
    }

    /// Splits the text of an array with this delimiter into a `cstring[]`.
    pub fn splitting_array(delimiter: u8) -> Self {
        let mut input = Self::of(pg_sys::CSTRINGARRAYOID, -1);
        if delimiter != b',' {
            input.parse(c"{}");
            // PRIVATE: [executor] Changes the delimiter in the `ArrayMetaState` that the array input function caches.
            // Check: `array_in`.
            // SAFETY: that call of array_in has cached an `ArrayMetaState`, from which later ones take the delimiter.
            unsafe { (*(*input.function.raw()).fn_extra.cast::<pg_sys::ArrayMetaState>()).typdelim = delimiter as _ };
        }
        input
    }

    /// Splits the text of a row into a record of `cstring` fields.
    pub fn splitting_record(fields: usize) -> Self {
        Self::of(pg_sys::RECORDOID, Descriptor::of_columns(&vec![(c"", pg_sys::CSTRINGOID); fields]).bless().tdtypmod)
    }

    /// The type itself, or that of an array's elements.
    #[inline]
    pub fn element_type(&self) -> Oid {
        self.parameter
    }

    /// The value is allocated in the current memory context.
    #[inline]
    pub fn parse(&mut self, text: &CStr) -> Datum {
        // SAFETY: the function and its parameter belong to one type. Input functions validate their text, and only read it.
        unsafe { pg_sys::InputFunctionCall(self.function.raw(), text.as_ptr().cast_mut(), self.parameter, self.typmod) }
    }
}

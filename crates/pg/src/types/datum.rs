//! Copies of values whose type is known only at run time.

use crate::catalog::types::TypeLayout;
use crate::ffi::unguarded;
use crate::memory::Context;
use crate::pg_sys::{self, Datum};

/// A copy in the current memory context. A TOAST pointer stays one.
///
/// # Safety
/// `value` must have this layout.
pub unsafe fn copy(value: Datum, layout: TypeLayout) -> Datum {
    // SAFETY: the layout tells how many bytes the value has. The closure owns nothing that an error could skip.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| unguarded::datumCopy(value, layout.by_value, layout.len.into())) }
}

/// A detoasted value with an allocation of its own, unless it is passed by value. Without [`Self::free`], it is freed with its context.
pub struct DatumCopy {
    value: Datum,
    by_value: bool,
}

impl DatumCopy {
    /// # Safety
    /// `value` must have this layout, and the context must not be reset while the copy is in use.
    pub unsafe fn new(value: Datum, layout: TypeLayout, context: Context) -> Self {
        // SAFETY: only a varlena is detoasted. A result that differs from the input is already a new allocation.
        let value = context.run(|| unsafe {
            let plain = if layout.len == -1 { pg_sys::pg_detoast_datum(value.cast_mut_ptr()).into() } else { value };
            if plain == value { copy(value, layout) } else { plain }
        });
        Self { value, by_value: layout.by_value }
    }

    pub fn datum(&self) -> Datum {
        self.value
    }

    pub fn free(self) {
        if !self.by_value {
            // SAFETY: `new` has allocated the chunk for this value alone, which is consumed.
            unsafe { pg_sys::pfree(self.value.cast_mut_ptr()) };
        }
    }
}

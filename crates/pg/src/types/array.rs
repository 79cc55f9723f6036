//! Arrays of any element type.

use crate::catalog::types::TypeLayout;
use crate::pg_sys::{self, ArrayType, Datum, Oid};
use std::ffi::c_char;
use std::ptr::null_mut;

/// Invariant: points to a flat, detoasted array, whose memory context outlives the handle.
#[derive(Clone, Copy)]
pub struct FlatArray(*mut ArrayType);

impl FlatArray {
    /// Detoasts into the current memory context if necessary.
    ///
    /// # Safety
    /// `datum` must be an array. It and the current memory context must outlive the handle.
    #[inline]
    pub unsafe fn from_datum(datum: Datum) -> Self {
        // SAFETY: an array is a varlena, and detoasting also flattens an expanded one.
        Self(unsafe { pg_sys::pg_detoast_datum(datum.cast_mut_ptr()) }.cast())
    }

    /// A one-dimensional array in the current memory context.
    ///
    /// # Safety
    /// The values that are not null must have the type `element`.
    pub unsafe fn build(element: Oid, values: &mut [Datum], nulls: Option<&[bool]>) -> Self {
        assert!(nulls.is_none_or(|nulls| nulls.len() == values.len()));
        let nulls = nulls.map_or(null_mut(), |nulls| nulls.as_ptr().cast_mut());
        let ((len, by_value, align), mut count) = (layout(element), values.len() as i32);
        // SAFETY: both slices have `count` entries. Only the values are modified, by detoasting.
        Self(unsafe {
            pg_sys::construct_md_array(values.as_mut_ptr(), nulls, 1, &mut count, &mut 1, element, len, by_value, align)
        })
    }

    #[inline]
    pub fn raw(self) -> *mut ArrayType {
        self.0
    }

    #[inline]
    pub fn datum(self) -> Datum {
        self.0.into()
    }

    #[inline]
    pub fn element_type(self) -> Oid {
        // SAFETY: a flat array starts with its header.
        unsafe { (*self.0).elemtype }
    }

    /// The length of each dimension. An empty array has none.
    #[inline]
    pub fn dimensions(&self) -> &[i32] {
        // SAFETY: `ndim` lengths follow the header of a flat array.
        unsafe { std::slice::from_raw_parts(self.0.add(1).cast(), (*self.0).ndim as usize) }
    }

    /// The elements in storage order. Those passed by reference point into the array. The iterator is allocated in the current memory context.
    pub fn elements(self) -> impl ExactSizeIterator<Item = Option<Datum>> {
        let (len, by_value, align) = layout(self.element_type());
        let (mut values, mut nulls, mut count) = (null_mut(), null_mut(), 0);
        // SAFETY: the array is flat, and the layout is that of its own element type.
        unsafe {
            pg_sys::deconstruct_array(
                self.0,
                self.element_type(),
                len,
                by_value,
                align,
                &mut values,
                &mut nulls,
                &mut count,
            );
        }
        // SAFETY: `deconstruct_array` allocated `count` values and null flags.
        (0..count as usize).map(move |index| unsafe { (!*nulls.add(index)).then(|| *values.add(index)) })
    }
}

fn layout(element: Oid) -> (i32, bool, c_char) {
    let TypeLayout { len, by_value, align } = TypeLayout::of(element);
    (len.into(), by_value, align)
}

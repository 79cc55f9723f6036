//! Copies a slot's pass-by-reference values into one allocation.

use super::values::{alignment, attributes, pointed_bytes};
use crate::pg_sys;
use crate::pg_sys::Datum;

/// A buffer up to this size is reused for the next row.
const MAX_REUSED_BYTES: usize = 8192;

/// Memory of a slot's own for the values that it points to. All zeros is one without memory.
#[repr(C)]
pub struct OwnedValues {
    buffer: *mut u8,
    capacity: usize,
    in_use: bool,
}

impl OwnedValues {
    /// Whether the slot's values point here.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        self.in_use
    }

    /// Copies all values that the slot's values point to, and lets the slot point to the copies. False, and nothing changed, if a value is
    /// an expanded object, which has no bytes to copy.
    ///
    /// # Safety
    /// `slot` must be valid and have all its values, which must not be here yet.
    pub unsafe fn take(&mut self, slot: *mut pg_sys::TupleTableSlot) -> bool {
        // SAFETY: the slot is fully deformed, and `needed` has computed the buffer's size with the same alignment.
        unsafe {
            let attributes = attributes((*slot).tts_tupleDescriptor);
            let values = std::slice::from_raw_parts_mut((*slot).tts_values, attributes.len());
            let nulls = std::slice::from_raw_parts((*slot).tts_isnull, attributes.len());
            let Some(len) = needed(attributes, values, nulls) else { return false };
            if len > self.capacity {
                self.free();
                let flags = pg_sys::MCXT_ALLOC_HUGE as i32;
                self.buffer = pg_sys::MemoryContextAllocExtended((*slot).tts_mcxt, len, flags).cast();
                self.capacity = len;
            }
            let mut end = 0;
            for ((attribute, value), null) in attributes.iter().zip(values).zip(nulls) {
                if !attribute.attbyval && !null {
                    let bytes = pointed_bytes(*value, attribute.attlen);
                    let start = start(end, attribute);
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.buffer.add(start), bytes.len());
                    end = start + bytes.len();
                    *value = Datum::from(self.buffer.add(start));
                }
            }
            self.in_use = true;
            true
        }
    }

    /// The values are no longer needed. Memory of rows of a common size serves the next one.
    ///
    /// # Safety
    /// The slot's memory context must be alive.
    #[inline]
    pub unsafe fn release(&mut self) {
        self.in_use = false;
        if self.capacity > MAX_REUSED_BYTES {
            // SAFETY: the slot's context is alive, and its values were just released.
            unsafe { self.free() };
        }
    }

    /// Frees the buffer.
    ///
    /// # Safety
    /// As for [`OwnedValues::release`]; the slot's values must not be used any more.
    pub unsafe fn free(&mut self) {
        if !self.buffer.is_null() {
            // SAFETY: allocated by `take`, in the slot's context.
            unsafe { pg_sys::pfree(self.buffer.cast()) };
        }
        *self = Self { buffer: std::ptr::null_mut(), capacity: 0, in_use: false };
    }
}

/// Bytes that the values take which are pointed to; `None` if there is an expanded object.
///
/// # Safety
/// Values and NULL flags must be those of a row with the attributes.
unsafe fn needed(attributes: &[pg_sys::FormData_pg_attribute], values: &[Datum], nulls: &[bool]) -> Option<usize> {
    let mut len = 0;
    for ((attribute, value), null) in attributes.iter().zip(values).zip(nulls) {
        if !attribute.attbyval && !null {
            // SAFETY: a pass-by-reference value that is not NULL points to data of its attribute's length.
            unsafe {
                if attribute.attlen == -1 && pgrx::varatt_is_1b_e(value.cast_mut_ptr()) {
                    return None;
                }
                len = start(len, attribute) + pointed_bytes(*value, attribute.attlen).len();
            }
        }
    }
    Some(len)
}

/// The aligned offset of a value that follows `len` bytes.
#[inline]
fn start(len: usize, attribute: &pg_sys::FormData_pg_attribute) -> usize {
    let mask = usize::from(alignment(attribute.attalign)) - 1;
    (len + mask) & !mask
}

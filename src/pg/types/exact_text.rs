//! Text output of values that round-trips regardless of session settings.

use std::ffi::c_int;

use crate::pg::pg_sys;

/// Settings of the session that say how values are written, which are put back on drop.
pub struct ExactText([c_int; 3]);

impl ExactText {
    /// From now on values are written so that no setting of the reader matters.
    pub fn begin() -> Self {
        // SAFETY: variables of this process, of which only output functions take notice.
        unsafe {
            let before = [pg_sys::DateStyle, pg_sys::IntervalStyle, pg_sys::extra_float_digits];
            pg_sys::DateStyle = pg_sys::USE_ISO_DATES as c_int;
            pg_sys::IntervalStyle = pg_sys::INTSTYLE_POSTGRES as c_int;
            pg_sys::extra_float_digits = 3;
            Self(before)
        }
    }
}

impl Drop for ExactText {
    fn drop(&mut self) {
        // SAFETY: as above.
        unsafe { [pg_sys::DateStyle, pg_sys::IntervalStyle, pg_sys::extra_float_digits] = self.0 };
    }
}

/// While it lives, NULL in the text of an array is read as it was written, whatever `array_nulls` says.
pub struct ExactArrays(bool);

impl ExactArrays {
    pub fn begin() -> Self {
        // SAFETY: a variable of this process, of which only the input of arrays takes notice.
        Self(unsafe { (&raw mut pg_sys::Array_nulls).replace(true) })
    }
}

impl Drop for ExactArrays {
    fn drop(&mut self) {
        // SAFETY: as above.
        unsafe { pg_sys::Array_nulls = self.0 };
    }
}

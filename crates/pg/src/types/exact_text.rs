//! Text output of values that round-trips regardless of session settings.

use std::ffi::c_int;

use crate::pg_sys;

/// Overrides the session's output format settings until dropped.
pub struct ExactText([c_int; 3]);

impl ExactText {
    // PRIVATE: [session] Assigns the variables `DateStyle`, `IntervalStyle` and `extra_float_digits` without their
    // settings' records.
    // Check: `assign_datestyle`; new hooks of these settings.
    /// Selects formats that parse correctly under any settings.
    pub fn begin() -> Self {
        // SAFETY: only the main thread uses these settings, and only output functions read them.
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
        // SAFETY: only the main thread uses these settings.
        unsafe { [pg_sys::DateStyle, pg_sys::IntervalStyle, pg_sys::extra_float_digits] = self.0 };
    }
}

/// Turns `array_nulls` on until dropped.
pub struct ExactArrays(bool);

impl ExactArrays {
    // PRIVATE: [session] Assigns the variable `Array_nulls` without its setting's record.
    // Check: `array_in`; new hooks of `array_nulls`.
    pub fn begin() -> Self {
        // SAFETY: only the main thread uses the setting, and only array input reads it.
        Self(unsafe { (&raw mut pg_sys::Array_nulls).replace(true) })
    }
}

impl Drop for ExactArrays {
    fn drop(&mut self) {
        // SAFETY: only the main thread uses the setting.
        unsafe { pg_sys::Array_nulls = self.0 };
    }
}

//! Detects changes of a setting without looking it up by name, which would take several percent of a remote point read.

use super::session_settings;
use crate::pg::compat::workers::find_setting;
use crate::pg::pg_sys::{self, config_type};
use std::ffi::{CStr, CString, c_char, c_int};

/// A setting's value at some time.
pub struct ObservedSetting(Value);

/// Invariant: the pointers are to the static variables of built-in settings.
enum Value {
    Boolean(*const bool, bool),
    Integer(*const c_int, c_int),
    Text(*const *mut c_char, CString),
    /// The record of a custom setting can be replaced.
    ByName(CString, CString),
}

/// # Safety
/// `variable` must be that of a string setting, which must not change while the result is used.
unsafe fn text<'a>(variable: *const *mut c_char) -> &'a CStr {
    // SAFETY: such a variable is null or a terminated string.
    unsafe { if (*variable).is_null() { c"" } else { CStr::from_ptr(*variable) } }
}

impl ObservedSetting {
    pub fn new(name: &CStr) -> Self {
        let record = if name.to_bytes().contains(&b'.') { std::ptr::null_mut() } else { find_setting(name) };
        // SAFETY: a record has the type that it states, and a variable that lasts as long as the process.
        Self(unsafe {
            let integer = |variable: *mut c_int| Value::Integer(variable, *variable);
            match record.as_ref().map(|record| record.vartype) {
                Some(config_type::PGC_BOOL) => {
                    let variable = (*record.cast::<pg_sys::config_bool>()).variable;
                    Value::Boolean(variable, *variable)
                }
                Some(config_type::PGC_INT) => integer((*record.cast::<pg_sys::config_int>()).variable),
                Some(config_type::PGC_ENUM) => integer((*record.cast::<pg_sys::config_enum>()).variable),
                Some(config_type::PGC_STRING) => {
                    let variable = (*record.cast::<pg_sys::config_string>()).variable;
                    Value::Text(variable, text(variable).into())
                }
                _ => Value::ByName(name.into(), CString::new(session_settings::get(name)).unwrap_or_default()),
            }
        })
    }

    /// Whether the setting still has that value.
    pub fn is_current(&self) -> bool {
        // SAFETY: the variables are static, and only this thread changes them.
        unsafe {
            match &self.0 {
                Value::Boolean(variable, value) => **variable == *value,
                Value::Integer(variable, value) => **variable == *value,
                Value::Text(variable, value) => text(*variable) == value.as_c_str(),
                Value::ByName(name, value) => session_settings::equals(name, value),
            }
        }
    }
}

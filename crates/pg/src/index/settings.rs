//! Settings that are declared late, and that a session may have set as placeholders before.

use crate::transaction::state::in_parallel_mode;
use crate::{compat, pg_sys};

/// The value of a setting as text, whether it is a placeholder or declared by any library.
pub fn foreign_setting(name: &std::ffi::CStr) -> Option<String> {
    // SAFETY: the name is a C string. The result is null or a C string, which is copied at once.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        (!value.is_null()).then(|| std::ffi::CStr::from_ptr(value).to_string_lossy().into_owned())
    }
}

/// Whether a library has declared a setting, as opposed to a session having set a placeholder.
pub fn is_declared(name: &std::ffi::CStr) -> bool {
    // SAFETY: the name is NUL-terminated; an unknown one has no flags.
    let flags = unsafe { pg_sys::GetConfigOptionFlags(name.as_ptr(), true) };
    flags & pg_sys::GUC_CUSTOM_PLACEHOLDER as i32 == 0 && foreign_setting(name).is_some()
}

/// Whether a statement shows or stores a wanted setting, for which a placeholder would not do. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn needs_setting(statement: *mut pg_sys::Node, is_wanted: impl Fn(&std::ffi::CStr) -> bool) -> bool {
    use pg_sys::NodeTag::*;
    // SAFETY: the tag proves each cast. The options of a function are DefElems, and RESET ALL has a null name.
    unsafe {
        let is_named = |name: *mut std::ffi::c_char| !name.is_null() && is_wanted(std::ffi::CStr::from_ptr(name));
        let sets = |set: *mut pg_sys::VariableSetStmt| is_named((*set).name);
        let has_option = |options| {
            let mut values = compat::pointers::<pg_sys::DefElem>(options).into_iter().map(|option| (*option).arg);
            values.any(|value| !value.is_null() && (*value).type_ == T_VariableSetStmt && sets(value.cast()))
        };
        match (*statement).type_ {
            T_VariableShowStmt => is_named((*statement.cast::<pg_sys::VariableShowStmt>()).name),
            T_AlterRoleSetStmt => sets((*statement.cast::<pg_sys::AlterRoleSetStmt>()).setstmt),
            T_AlterDatabaseSetStmt => sets((*statement.cast::<pg_sys::AlterDatabaseSetStmt>()).setstmt),
            T_AlterSystemStmt => sets((*statement.cast::<pg_sys::AlterSystemStmt>()).setstmt),
            T_CreateFunctionStmt => has_option((*statement.cast::<pg_sys::CreateFunctionStmt>()).options),
            T_AlterFunctionStmt => has_option((*statement.cast::<pg_sys::AlterFunctionStmt>()).actions),
            _ => false,
        }
    }
}

/// False during a parallel operation, when a new setting could not take over its placeholder's value.
pub fn can_declare_settings() -> bool {
    !in_parallel_mode()
}

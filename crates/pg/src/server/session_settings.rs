//! The session's settings, serialized as for parallel workers.

use super::identity::CurrentUser;
use crate::catalog::roles::BOOTSTRAP_SUPERUSER;
use crate::compat;
use std::borrow::Cow;
use std::ffi::{CStr, CString, c_int};

use crate::pg_sys;

/// The settings that differ from their defaults. Equal bytes mean equal settings.
pub fn state() -> Vec<u8> {
    // SAFETY: the buffer is as long as PostgreSQL has asked for.
    unsafe {
        let mut state = vec![0u8; pg_sys::EstimateGUCStateSpace()];
        pg_sys::SerializeGUCState(state.len(), state.as_mut_ptr().cast());
        state
    }
}

/// A setting in a [`state`].
pub struct Entry<'a> {
    pub name: Cow<'a, str>,
    pub value: Cow<'a, str>,
    pub source: pg_sys::GucSource::Type,
}

/// The value of a setting in the current `state`. Unlike [`get`], it does not round a configured real number.
pub fn exact_value(state: &[u8], name: &CStr) -> String {
    let found = entries(state).find(|entry| entry.name.as_bytes() == name.to_bytes());
    found.map_or_else(|| get(name), |entry| entry.value.into_owned())
}

// PRIVATE: [layout] Parses the format of serialized settings.
// Check: `serialize_variable`.
pub fn entries(state: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut rest = state;
    rest = number(&mut rest).and_then(|length| rest.get(..length as usize)).unwrap_or_default();
    std::iter::from_fn(move || {
        let (name, value, file) = (text(&mut rest)?, text(&mut rest)?, text(&mut rest)?);
        // The line in the file, where it comes from, and two fields on who may change it.
        let skipped = if file.is_empty() { 0 } else { 4 };
        let field = |offset: usize| Some(u32::from_ne_bytes(*rest.get(skipped + offset..)?.first_chunk()?));
        let source = field(0)?;
        rest = rest.get(skipped + 12..).unwrap_or_default();
        Some(Entry { name: name.to_string_lossy(), value: value.to_string_lossy(), source })
    })
}

fn number(rest: &mut &[u8]) -> Option<u64> {
    let (number, after) = rest.split_first_chunk::<8>()?;
    *rest = after;
    Some(u64::from_ne_bytes(*number))
}

fn text<'a>(rest: &mut &'a [u8]) -> Option<&'a CStr> {
    let text = CStr::from_bytes_until_nul(rest).ok()?;
    *rest = &rest[text.to_bytes_with_nul().len()..];
    Some(text)
}

/// The value of a setting; empty if there is none.
pub fn get(name: &CStr) -> String {
    // SAFETY: a terminated name; null if there is no such setting.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        if value.is_null() { String::new() } else { CStr::from_ptr(value).to_string_lossy().into_owned() }
    }
}

/// Whether [`get`] would return `expected`.
pub fn equals(name: &CStr, expected: &CStr) -> bool {
    // SAFETY: the result is null or a terminated string, which is valid until the next call.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        expected == if value.is_null() { c"" } else { CStr::from_ptr(value) }
    }
}

/// SET, or RESET for `None`. Unless `is_privileged`, the current user needs the privilege for it.
pub fn set(name: &CStr, value: Option<&CStr>, is_privileged: bool) {
    let context = if is_privileged { pg_sys::GucContext::PGC_SUSET } else { pg_sys::GucContext::PGC_USERSET };
    let value = value.map_or(std::ptr::null(), CStr::as_ptr);
    // SAFETY: within a transaction; the strings are copied.
    unsafe { pg_sys::SetConfigOption(name.as_ptr(), value, context, pg_sys::GucSource::PGC_S_SESSION) };
}

/// A privileged [`set`] or [`set_scoped`] that returns false for an invalid name or value.
pub fn set_if_valid(name: &CStr, value: &CStr, is_scoped: bool) -> bool {
    let action = if is_scoped { pg_sys::GucAction::GUC_ACTION_SAVE } else { pg_sys::GucAction::GUC_ACTION_SET };
    assign_if_valid(name, Some(value), pg_sys::GucSource::PGC_S_SESSION, action)
}

/// Sets the value of RESET and the current one, each unless it has a higher source.
pub(super) fn set_default(name: &str, value: Option<&str>, source: pg_sys::GucSource::Type) {
    let to_c = |text: &str| CString::new(text).unwrap_or_default();
    assign_if_valid(&to_c(name), value.map(to_c).as_deref(), source, pg_sys::GucAction::GUC_ACTION_SET);
}

fn assign_if_valid(
    name: &CStr,
    value: Option<&CStr>,
    source: pg_sys::GucSource::Type,
    action: pg_sys::GucAction::Type,
) -> bool {
    // The value may name an object in a schema that the current role cannot use.
    let user = CurrentUser::get();
    CurrentUser { role: BOOTSTRAP_SUPERUSER, ..user }.set();
    let (value, context) = (value.map_or(std::ptr::null(), CStr::as_ptr), pg_sys::GucContext::PGC_SUSET);
    // SAFETY: within a transaction, whose abort restores the user; the strings are copied.
    let outcome = unsafe {
        pg_sys::set_config_option(name.as_ptr(), value, context, source, action, true, pg_sys::DEBUG1 as c_int, false)
    };
    user.set();
    outcome != 0
}

/// Runs `body`, and then undoes its [`set_scoped`]. Its other changes remain if `keeps_changes`, as in a function with a SET clause.
pub fn scoped<R>(keeps_changes: bool, body: impl FnOnce() -> R) -> R {
    // SAFETY: within a transaction, whose abort closes the level after an ERROR.
    let level = unsafe { pg_sys::NewGUCNestLevel() };
    let result = body();
    // SAFETY: `level` is still open, because `body` has closed only its own levels.
    unsafe { pg_sys::AtEOXact_GUC(keeps_changes, level) };
    result
}

/// [`set`] until the end of the enclosing [`scoped`].
pub fn set_scoped(name: &CStr, value: Option<&CStr>, is_privileged: bool) {
    let context = if is_privileged { pg_sys::GucContext::PGC_SUSET } else { pg_sys::GucContext::PGC_USERSET };
    let (source, action) = (pg_sys::GucSource::PGC_S_SESSION, pg_sys::GucAction::GUC_ACTION_SAVE);
    let value = value.map_or(std::ptr::null(), CStr::as_ptr);
    // SAFETY: within a transaction; the strings are copied.
    unsafe { pg_sys::set_config_option(name.as_ptr(), value, context, source, action, true, 0, false) };
}

/// The custom settings, such as `app.tenant`, that this process knows. RESET leaves them defined.
pub fn placeholders() -> Vec<String> {
    // SAFETY: no library is loaded meanwhile, and each record has a terminated name.
    unsafe {
        let all = compat::session::all_settings().into_iter().map(|record| &*record);
        let custom = all.filter(|record| record.flags as u32 & pg_sys::GUC_CUSTOM_PLACEHOLDER != 0);
        custom.map(|record| super::parameter::owned(record.name)).collect()
    }
}

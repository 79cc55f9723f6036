//! The session's settings, serialized as for parallel workers.

use crate::pg::compat;
use std::ffi::CStr;

use crate::pg::pg_sys;

/// The settings that differ from their defaults. Equal bytes mean equal settings.
pub fn state() -> Vec<u8> {
    // SAFETY: the buffer is as long as PostgreSQL has asked for.
    unsafe {
        let mut state = vec![0u8; pg_sys::EstimateGUCStateSpace()];
        pg_sys::SerializeGUCState(state.len(), state.as_mut_ptr().cast());
        state
    }
}

/// Calls `visitor` with the name and value of each setting that comes from the role, the client or SET, and with whether a superuser has set it.
pub fn visit(state: &[u8], visitor: impl FnMut(&str, &str, bool)) {
    visit_from(pg_sys::GucSource::PGC_S_USER, state, visitor);
}

/// The value of a setting in the current `state`. Unlike [`get`], it does not round a configured real number.
pub fn exact_value(state: &[u8], name: &CStr) -> String {
    let mut found = None;
    visit_from(pg_sys::GucSource::PGC_S_DEFAULT, state, |other, value, _| {
        if other.as_bytes() == name.to_bytes() {
            found = Some(value.to_owned());
        }
    });
    found.unwrap_or_else(|| get(name))
}

fn visit_from(lowest_source: pg_sys::GucSource::Type, state: &[u8], mut visitor: impl FnMut(&str, &str, bool)) {
    let mut rest = state;
    let Some(length) = number(&mut rest) else { return };
    rest = rest.get(..length as usize).unwrap_or_default();
    while let (Some(name), Some(value), Some(file)) = (text(&mut rest), text(&mut rest), text(&mut rest)) {
        // The line in the file, where it comes from, and two fields on who may change it.
        let skipped = if file.is_empty() { 0 } else { 4 };
        let field = |offset: usize| Some(u32::from_ne_bytes(*rest.get(skipped + offset..)?.first_chunk()?));
        let (Some(source), Some(context)) = (field(0), field(4)) else { return };
        rest = rest.get(skipped + 12..).unwrap_or_default();
        if source >= lowest_source {
            let is_privileged = [pg_sys::GucContext::PGC_SUSET, pg_sys::GucContext::PGC_SU_BACKEND].contains(&context);
            visitor(&name.to_string_lossy(), &value.to_string_lossy(), is_privileged);
        }
    }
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

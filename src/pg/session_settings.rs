//! Settings that the session has, in the form in which PostgreSQL tells them to parallel workers.

use pgrx::pg_sys;
use std::ffi::CStr;

/// The settings that differ from their defaults. Equal bytes mean equal settings.
pub fn state() -> Vec<u8> {
    // SAFETY: the buffer is as long as PostgreSQL has asked for.
    unsafe {
        let mut state = vec![0u8; pg_sys::EstimateGUCStateSpace()];
        pg_sys::SerializeGUCState(state.len(), state.as_mut_ptr().cast());
        state
    }
}

/// Calls `see` with the name and the value of each setting that was set for this session: by its client when it began, or by SET since.
pub fn visit(state: &[u8], mut see: impl FnMut(&str, &str)) {
    let mut rest = state;
    let Some(length) = number(&mut rest) else { return };
    rest = rest.get(..length as usize).unwrap_or_default();
    while let (Some(name), Some(value), Some(file)) = (text(&mut rest), text(&mut rest), text(&mut rest)) {
        // The line in the file, where it comes from, and two fields on who may change it.
        let skipped = if file.is_empty() { 0 } else { 4 };
        let Some(source) = rest.get(skipped..skipped + 4) else { return };
        let source = u32::from_ne_bytes(source.try_into().unwrap_or_default());
        rest = rest.get(skipped + 12..).unwrap_or_default();
        if source >= pg_sys::GucSource::PGC_S_CLIENT {
            see(&name.to_string_lossy(), &value.to_string_lossy());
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

/// A setting that is always there.
pub fn get(name: &'static CStr) -> String {
    // SAFETY: a terminated name; null if there is no such setting.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        if value.is_null() { String::new() } else { CStr::from_ptr(value).to_string_lossy().into_owned() }
    }
}

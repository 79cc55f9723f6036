//! Defining and reading settings (GUCs). Each subsystem has its own, in its `settings.rs`.

use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use std::ffi::CStr;
use std::time::Duration;

/// Name and descriptions of a setting.
pub struct Text {
    name: &'static CStr,
    short: &'static CStr,
    long: &'static CStr,
}

pub const fn text(name: &'static CStr, short: &'static CStr, long: &'static CStr) -> Text {
    Text { name, short, long }
}

pub fn int(
    text: Text,
    setting: &'static GucSetting<i32>,
    bounds: std::ops::RangeInclusive<i32>,
    context: GucContext,
    unit: GucFlags,
) {
    let (low, high) = bounds.into_inner();
    GucRegistry::define_int_guc(text.name, text.short, text.long, setting, low, high, context, unit);
}

pub fn boolean(text: Text, setting: &'static GucSetting<bool>, context: GucContext) {
    GucRegistry::define_bool_guc(text.name, text.short, text.long, setting, context, GucFlags::default());
}

/// A setting whose lower bound is not negative, as a size.
pub fn size(setting: &GucSetting<i32>) -> usize {
    usize::try_from(setting.get()).unwrap_or(0)
}

pub fn mebibytes(setting: &GucSetting<i32>) -> usize {
    size(setting) << 20
}

pub fn milliseconds(setting: &GucSetting<i32>) -> Duration {
    Duration::from_millis(size(setting) as u64)
}

/// The assign hook of an enum setting that changes what a query means.
pub extern "C-unwind" fn reset_plans(_value: i32, _extra: *mut std::ffi::c_void) {
    // SAFETY: it only marks the cached plans of this process as invalid, and raises nothing.
    unsafe { crate::pg_sys::ResetPlanCache() };
}

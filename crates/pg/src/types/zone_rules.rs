//! The rules of a time zone. Offsets are seconds east of UTC, and times are seconds since 1970.

use crate::node::Ref;
use crate::pg_sys::{self, pg_tz};
use std::ffi::CStr;

/// Invariant: an entry of PostgreSQL's zone cache, which is never freed.
#[derive(Clone, Copy, PartialEq)]
pub struct ZoneRules(Ref<pg_tz>);

impl ZoneRules {
    #[inline]
    pub fn session() -> Self {
        // SAFETY: the setting always points into the cache, and only the main thread changes it.
        Self(unsafe { Ref::of(pg_sys::session_timezone) })
    }

    pub fn named(name: &CStr) -> Option<Self> {
        // SAFETY: the name is terminated, and the result is null or cached.
        unsafe { Ref::new(pg_sys::pg_tzset(name.as_ptr())) }.map(Self)
    }

    pub fn has_leap_seconds(self) -> bool {
        // SAFETY: only reads the cached zone.
        !unsafe { pg_sys::pg_tz_acceptable(self.0.raw()) }
    }

    /// `None` if the offset has ever changed.
    pub fn fixed_offset(self) -> Option<i64> {
        let mut offset = 0;
        // SAFETY: reads the cached zone, and writes a local.
        unsafe { pg_sys::pg_get_timezone_offset(self.0.raw(), &mut offset) }.then_some(offset)
    }

    /// The offset at a time, and the time and offset of the next transition if there is one.
    pub fn next_transition(self, time: i64) -> Option<(i64, Option<(i64, i64)>)> {
        let (mut before, mut at, mut after) = (0, 0, 0);
        // SAFETY: reads the cached zone, and writes locals.
        let status = unsafe {
            pg_sys::pg_next_dst_boundary(&time, &mut before, &mut 0, &mut at, &mut after, &mut 0, self.0.raw())
        };
        (status >= 0).then_some((before, (status == 1).then_some((at, after))))
    }
}

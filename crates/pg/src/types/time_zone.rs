//! Time zone conversion, equivalent to `AT TIME ZONE`.

use pgrx::IntoDatum;

use crate::pg_sys::{self, Datum, Oid};

/// Instants in this range are valid timestamps in every zone.
const KNOWN: std::ops::RangeInclusive<i64> = -211_810_000_000_000_000..=9_223_371_000_000_000_000;

/// A time zone given by name.
pub struct Zone(Datum);

impl Zone {
    /// A zone, an abbreviation, or a POSIX rule, as `AT TIME ZONE` takes them.
    pub fn new(name: &str) -> Self {
        Self(name.into_datum().unwrap_or(Datum::null()))
    }

    /// The UTC offset in microseconds, east positive. It is constant beyond [`KNOWN`]. Raises an error for an unknown zone.
    pub fn offset(&self, moment: i64) -> i64 {
        let moment = moment.clamp(*KNOWN.start(), *KNOWN.end());
        let function = Oid::from(pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ);
        // SAFETY: the function takes a text and a timestamptz, and gives a timestamp.
        let shown = unsafe { pg_sys::OidFunctionCall2Coll(function, pg_sys::InvalidOid, self.0, Datum::from(moment)) };
        shown.value() as i64 - moment
    }
}

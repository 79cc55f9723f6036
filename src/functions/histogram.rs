//! The aggregate `histogram`: counts values in equal-width buckets.

use super::histogram_state;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use pgrx::datum::Internal;
use pgrx::prelude::*;

/// Maximum number of buckets.
const MAX_BUCKETS: i32 = 100_000;

/// The index of a value's count. The first is for values below `min`, and the last for those at or above `max`.
fn place(value: f64, min: f64, max: f64, buckets: i32) -> Result<usize, OrochiError> {
    if !(min.is_finite() && max.is_finite() && min < max && (1..=MAX_BUCKETS).contains(&buckets)) {
        return Err(OrochiError::InvalidOption {
            what: "invalid histogram bounds or bucket count".into(),
            hint: format!(
                "min and max must be finite, min must be less than max, and nbuckets must be between 1 and {MAX_BUCKETS}."
            ),
        });
    }
    // Matches `width_bucket` at bucket boundaries. Halving avoids an overflow of the difference.
    let part = match max - min {
        length if length.is_finite() => (value - min) / length,
        _ => (value / 2.0 - min / 2.0) / (max / 2.0 - min / 2.0),
    };
    let buckets = buckets as usize;
    Ok(match value {
        value if value < min => 0,
        value if value < max => 1 + ((part * buckets as f64) as usize).min(buckets - 1),
        // NaN is greater than all numbers, as PostgreSQL sorts it.
        _ => buckets + 1,
    })
}

fn changed() -> OrochiError {
    OrochiError::InvalidOption {
        what: "histogram parameters changed between rows, or a bucket's count overflowed".into(),
        hint: "min, max and nbuckets must be the same for all rows.".into(),
    }
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.histogram_add(state int[], value float8, min float8, max float8, nbuckets int) RETURNS int[]
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn histogram_add(
    state: Option<Internal>,
    value: Option<f64>,
    min: Option<f64>,
    max: Option<f64>,
    nbuckets: Option<i32>,
    frame: Frame,
) -> Internal {
    let (Some(value), Some(min), Some(max), Some(buckets)) = (value, min, max, nbuckets) else {
        return state.unwrap_or_else(|| Internal::from(None));
    };
    let place = place(value, min, max, buckets).or_raise();
    let add = |counts: &mut [i32]| {
        // A user-supplied state can have any length.
        let known = counts.len() == buckets as usize + 2;
        let count = counts.get_mut(place).filter(|_| known).and_then(|count| Some((count.checked_add(1)?, count)));
        match count {
            Some((more, count)) => *count = more,
            None => changed().raise(),
        }
    };
    // SAFETY: the first argument is declared as `int[]`.
    Internal::from(Some(unsafe { histogram_state::update(frame, buckets as usize + 2, add) }))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.histogram_merge(state int[], other int[]) RETURNS int[]
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn histogram_merge(state: Option<Internal>, frame: Frame) -> Internal {
    // SAFETY: both arguments are declared as `int[]`.
    unsafe {
        let Some(other) = histogram_state::argument(frame, 1) else {
            return state.unwrap_or_else(|| Internal::from(None));
        };
        let add = |counts: &mut [i32]| {
            if counts.len() != other.len() {
                changed().raise();
            }
            counts.iter_mut().zip(&other).for_each(|(count, more)| *count = count.saturating_add(*more));
        };
        Internal::from(Some(histogram_state::update(frame, other.len(), add)))
    }
}

extension_sql!(
    r#"
CREATE AGGREGATE orochi.histogram(value float8, min float8, max float8, nbuckets int) (
    SFUNC = orochi_internal.histogram_add, STYPE = int[], COMBINEFUNC = orochi_internal.histogram_merge, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.histogram(float8, float8, float8, int) IS
    'counts of values below min, in each of nbuckets equal-width buckets, and at or above max';
"#,
    name = "histogram",
    requires = [histogram_add, histogram_merge]
);

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn values_have_their_places() {
        let place = |value| place(value, 0.0, 10.0, 5).unwrap_or(99);
        assert_eq!([-1.0, 0.0, 1.9, 2.0, 9.999, 10.0, f64::NAN].map(place), [0, 1, 1, 2, 5, 6, 6]);
        let apart = |value| super::place(value, -1.7e308, 1.7e308, 2).unwrap_or(99);
        assert_eq!([-1e308, 0.0, 1e308, f64::INFINITY, f64::NEG_INFINITY].map(apart), [1, 2, 2, 3, 0]);
        assert!(super::place(1.0, 5.0, 5.0, 3).is_err() && super::place(1.0, 0.0, 5.0, 0).is_err());
    }
}

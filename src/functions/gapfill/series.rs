//! Generates the missing buckets.

use super::bounds::{out_of_range, time_argument};
use crate::functions::buckets::Buckets;
use crate::functions::grid::Grid;
use crate::hypertable::interval::Unit;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::types::time_zone::Zone;
use pgrx::prelude::*;
use std::iter::successors;
use std::rc::Rc;

fn required<T>(value: Option<T>, name: &str) -> T {
    let error = || OrochiError::InvalidOption {
        what: format!("invalid argument \"{name}\" of time_bucket_gapfill"),
        hint: "The bound must be finite and not null, even when it is inferred from the WHERE clause.".into(),
    };
    value.ok_or_else(error).or_raise()
}

fn grid(frame: Frame, unit: Unit) -> Grid {
    let width = frame.given(0);
    let buckets = if unit == Unit::Number {
        Buckets::of_integers(required(time_argument(frame, 0).1, "bucket_width"), 0)
    } else {
        let width = width.value.filter(|_| width.r#type == BuiltinType::Interval.oid());
        // SAFETY: the type has been checked.
        let width = width.and_then(|width| unsafe { Interval::from_datum(width, false) });
        Buckets::new(unit, &required(width, "bucket_width"), None, None)
    };
    let has_zone = frame.flag(1, false) && unit == Unit::Microsecond;
    Grid {
        buckets: buckets.or_raise(),
        zone: has_zone.then(|| Zone::new(&required(frame.given(2).text(), "timezone"))),
    }
}

/// The buckets that one aggregated row stands for: its own, the missing ones up to the next row, and those before the first row of a series.
/// A row with a null bucket comes last in its series.
#[pg_extern(sql = false)]
fn gapfill_series(frame: Frame) -> SetOfIterator<'static, Option<i64>> {
    let [(kind, start), (_, last), (_, previous), (_, own), (_, next)] =
        [3, 4, 5, 6, 7].map(|number| time_argument(frame, number));
    let finite = |tick: &i64| kind.limits().has(*tick);
    let (start, last) = (required(start.filter(finite), "start"), required(last.filter(finite), "finish"));
    let grid = Rc::new(grid(frame, kind.unit()));
    let first = grid.floor(start).filter(finite).ok_or_else(out_of_range).or_raise();
    let gap = |from: Option<i64>, until: Option<i64>| {
        let grid = grid.clone();
        let buckets = successors(from.filter(|from| *from <= last), move |bucket| grid.next(*bucket, last));
        buckets.take_while(move |bucket| until.is_none_or(|until| *bucket < until)).map(Some)
    };
    let before = gap(previous.is_none().then_some(first), own);
    let after = gap(own.and_then(|own| if own < first { Some(first) } else { grid.next(own, last) }), next);
    SetOfIterator::new(before.chain(frame.flag(8, false).then_some(own)).chain(after))
}

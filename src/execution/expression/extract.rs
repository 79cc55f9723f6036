//! `extract` and `date_part` for the integer fields of dates and timestamps.

use super::steps::{DAY, SECOND, Steps};
use crate::calendar::date;
use crate::pg::pg_sys::{self, Oid};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Decimals, Operand, Values, double_word};
use std::ops::Range;
use std::rc::Rc;

/// The years 1 to 9999, in days since 2000. PostgreSQL handles the others.
const DAYS: Range<i64> = -730_119..2_921_940;

pub struct Extract {
    /// Converts timestamps to local time. Absent for dates.
    clock: Option<Steps>,
    returns_float: bool,
}

impl Extract {
    pub fn new(function: Oid) -> Option<Self> {
        let (clock, returns_float) = match function.to_u32() {
            pg_sys::F_EXTRACT_TEXT_DATE => (None, false),
            pg_sys::F_EXTRACT_TEXT_TIMESTAMP => (Some(Steps::new(false)), false),
            pg_sys::F_EXTRACT_TEXT_TIMESTAMPTZ => (Some(Steps::new(true)), false),
            pg_sys::F_DATE_PART_TEXT_TIMESTAMP => (Some(Steps::new(false)), true),
            pg_sys::F_DATE_PART_TEXT_TIMESTAMPTZ => (Some(Steps::new(true)), true),
            _ => return None,
        };
        Some(Self { clock, returns_float })
    }

    /// The results for rows without a null argument; `None` if PostgreSQL has to compute them.
    pub fn evaluate(&mut self, arguments: &[Rc<Column>], rows: &Selection) -> Option<Column> {
        let [field, moments] = arguments else { return None };
        let (field, Operand::Each(moments)) = (field.bytes().filter(|_| field.same)?, moments.words()?) else {
            return None;
        };
        let has_time = self.clock.is_some();
        let fields = match field.content(field.entry(0)).to_ascii_lowercase().as_slice() {
            b"year" => self.map(moments, rows, |day, _| date(day).0),
            b"quarter" => self.map(moments, rows, |day, _| (date(day).1 + 2) / 3),
            b"month" => self.map(moments, rows, |day, _| date(day).1),
            b"day" => self.map(moments, rows, |day, _| date(day).2),
            b"dow" => self.map(moments, rows, |day, _| (day + 6).rem_euclid(7)),
            b"isodow" => self.map(moments, rows, |day, _| (day + 5).rem_euclid(7) + 1),
            b"hour" if has_time => self.map(moments, rows, |_, time| time / (3600 * SECOND)),
            b"minute" if has_time => self.map(moments, rows, |_, time| time / (60 * SECOND) % 60),
            _ => None,
        }?;
        let values = match self.returns_float {
            true => Values::Words(fields.into_iter().map(|field| double_word(field as f64)).collect()),
            false => Values::Decimals(Decimals::new(fields, 0)),
        };
        Some(Column { values, nulls: Selection::none(), same: false })
    }

    /// Applies `field` to the local day and time of day of each row.
    fn map(&mut self, moments: &[i64], rows: &Selection, field: impl Fn(i64, i64) -> i64) -> Option<Vec<i64>> {
        let mut fields = vec![0; moments.len()];
        if let Some(clock) = &mut self.clock {
            clock.begin(b"day");
        }
        for row in rows.iter() {
            let (day, time) = match &mut self.clock {
                Some(clock) => {
                    clock.local_time(moments[row]).map(|local| (local.div_euclid(DAY), local.rem_euclid(DAY)))?
                }
                None => (moments[row], 0),
            };
            fields[row] = DAYS.contains(&day).then(|| field(day, time))?;
        }
        Some(fields)
    }
}

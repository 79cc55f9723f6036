//! Frame bounds of RANGE with an offset. They advance as in PostgreSQL's `update_frameheadpos` and `update_frametailpos`.

use super::function::integer;
use super::spool::{Chunk, Level, Spool};
use crate::execution::vector_sort::comparator::with_datum;
use crate::pg::catalog;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::function::Callable;
use crate::pg::memory::Context;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Const, Oid};
use crate::pg::types::zone_rules::ZoneRules;
use orochi_kernels::batch::{Column, bounds};
use orochi_kernels::order::{OrderKey, Value, dense_words};

const DAY: i64 = 86_400_000_000;
/// Within these magnitudes, no sum of a key and an offset overflows or leaves the range of timestamps.
const MAX_KEY: i64 = 1 << 57;
const MAX_OFFSET: i64 = 1 << 55;

pub struct RangeEdge {
    key: OrderKey,
    is_end: bool,
    is_preceding: bool,
    offset: Ref<Const>,
    in_range: Box<Callable>,
    collation: Oid,
    scratch: Context,
    /// The unit of the keys and the offset, if integer arithmetic can replace `in_range`.
    linear: Option<(i64, i64)>,
    /// The chunk of the bound, with its result of [`Self::ticks`].
    cursor: Option<(Chunk, Vec<i64>)>,
}

fn linear(function: Oid, offset: Ref<Const>) -> Option<(i64, i64)> {
    let unit = match function.to_u32() {
        pg_sys::F_IN_RANGE_DATE_DATE_INTERVAL_BOOL_BOOL => DAY,
        pg_sys::F_IN_RANGE_TIMESTAMP_TIMESTAMP_INTERVAL_BOOL_BOOL
        | pg_sys::F_IN_RANGE_TIMESTAMPTZ_TIMESTAMPTZ_INTERVAL_BOOL_BOOL => 1,
        _ if catalog::is_builtin(function) => return Some((1, integer(offset.node())?)),
        _ => return None,
    };
    // SAFETY: these functions take an interval, and the constant is not null.
    let interval = unsafe { *offset.constvalue.cast_mut_ptr::<pg_sys::Interval>() };
    let is_fixed_zone = ZoneRules::session().fixed_offset().is_some();
    let has_equal_days =
        is_fixed_zone || function.to_u32() != pg_sys::F_IN_RANGE_TIMESTAMPTZ_TIMESTAMPTZ_INTERVAL_BOOL_BOOL;
    let length = i64::from(interval.day).checked_mul(DAY)?.checked_add(interval.time)?;
    (interval.month == 0 && (interval.day == 0 || has_equal_days)).then_some((unit, length))
}

impl RangeEdge {
    /// # Safety
    /// `function` must be the `in_range` function of the key and the offset. The current memory context must outlive the result.
    pub unsafe fn new(
        key: OrderKey,
        is_end: bool,
        is_preceding: bool,
        offset: Ref<Const>,
        function: Oid,
        collation: Oid,
    ) -> Self {
        let (in_range, scratch) =
            (Box::new(Callable::lookup(function)), Context::current().child(c"Orochi window frame"));
        let linear = linear(function, offset).filter(|(_, offset)| (0..MAX_OFFSET).contains(offset));
        Self { key, is_end, is_preceding, offset, in_range, collation, scratch, linear, cursor: None }
    }

    pub fn reset(&mut self) {
        self.cursor = None;
    }

    /// The keys as ascending integers in the unit of the offset. Empty if they need `in_range`.
    fn ticks(&self, chunk: &Chunk) -> Vec<i64> {
        let Some((unit, _)) = self.linear else { return Vec::new() };
        let words = dense_words(&chunk.columns[self.key.column], chunk.len);
        let ((low, high), factor) = (bounds(&words), if self.key.descending { -unit } else { unit });
        if low < -MAX_KEY / unit || high > MAX_KEY / unit {
            Vec::new()
        } else {
            words.iter().map(|word| word.wrapping_mul(factor)).collect()
        }
    }

    /// Whether the bound of the current row lies after a candidate.
    fn passes(&mut self, candidate: (&Column, usize), current: (&Column, usize)) -> bool {
        let (value, base) = match (Value::of(candidate.0, candidate.1), Value::of(current.0, current.1)) {
            (Some(value), Some(base)) => (value, base),
            (None, None) => return self.is_end,
            (value, _) => return value.is_none() == self.key.nulls_first,
        };
        let (subtracts, less) = (self.is_preceding != self.key.descending, self.is_end != self.key.descending);
        // SAFETY: the arguments have the types that `new` requires, and nothing in the scratch context outlives the call.
        let is_within = unsafe {
            let mut call = |value, base| {
                self.in_range.call(self.collation, [value, base, self.offset.constvalue, subtracts.into(), less.into()])
            };
            let result = self.scratch.run(|| with_datum(value, |value| with_datum(base, |base| call(value, base))));
            if !self.scratch.isReset {
                self.scratch.reset();
            }
            result.value() != 0
        };
        is_within == self.is_end
    }

    /// `position` is the bound of the previous row.
    pub fn positions(&mut self, spool: &mut Spool, chunk: &Chunk, position: &mut i64) -> Result<Vec<i64>, OrochiError> {
        let (column, ticks, mut cursor) = (&chunk.columns[self.key.column], self.ticks(chunk), self.cursor.take());
        let offset = self.linear.map_or(0, |(_, offset)| if self.is_preceding { -offset } else { offset })
            + i64::from(self.is_end);
        let mut positions = Vec::with_capacity(chunk.len);
        for (row, current) in (chunk.start..chunk.end()).enumerate() {
            if chunk.boundaries(Level::Partition).contains(row) {
                *position = current;
            }
            let limit = ticks.get(row).filter(|_| !column.is_null(row)).map(|tick| tick + offset);
            // Peers have the same frame.
            while chunk.boundaries(Level::Peers).contains(row) {
                if cursor.as_ref().is_none_or(|(other, _)| *position >= other.end()) {
                    cursor = spool.find(*position)?.map(|other| (other.clone(), self.ticks(&other)));
                }
                let Some((other, other_ticks)) = &cursor else { break };
                let (index, candidates) = ((*position - other.start) as usize, &other.columns[self.key.column]);
                let passes = match limit.zip(other_ticks.get(index)) {
                    _ if *position > current && other.boundaries(Level::Partition).contains(index) => false,
                    Some((limit, tick)) if !candidates.is_null(index) => *tick < limit,
                    _ => self.passes((candidates, index), (column, row)),
                };
                if !passes {
                    break;
                }
                *position += 1;
            }
            positions.push(*position);
        }
        self.cursor = cursor;
        Ok(positions)
    }
}

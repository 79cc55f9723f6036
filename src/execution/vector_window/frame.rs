//! The partition, peer group and frame of each row, as ranges of positions. Their starts and ends never decrease.

use super::function::integer;
use super::range::RangeEdge;
use super::spool::{Chunk, Level, Spool};
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys;
use std::result::Result;

/// More rows than any input has.
pub const UNBOUNDED: i64 = 1 << 60;

/// One side of a frame. Preceding offsets are negative.
#[derive(Clone, Copy, PartialEq)]
pub enum Bound {
    Rows(i64),
    Groups(i64),
    Range { is_preceding: bool },
}

impl Bound {
    /// The start and the end of a frame, or why it is not vectorized.
    pub fn of_frame(options: i32, offsets: [Option<NodeRef>; 2]) -> Result<[Self; 2], &'static str> {
        let bound = |side: usize| {
            // Each flag of the end follows that of the start.
            let has = |flag: u32| options as u32 & (flag << side) != 0;
            let is_preceding =
                has(pg_sys::FRAMEOPTION_START_OFFSET_PRECEDING | pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING);
            let sign = if is_preceding { -1 } else { 1 };
            let unit = if options as u32 & pg_sys::FRAMEOPTION_ROWS != 0 { Self::Rows } else { Self::Groups };
            if has(pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING | pg_sys::FRAMEOPTION_START_UNBOUNDED_FOLLOWING) {
                Some(Self::Rows(sign * UNBOUNDED))
            } else if has(pg_sys::FRAMEOPTION_START_CURRENT_ROW) {
                Some(unit(0))
            } else if options as u32 & pg_sys::FRAMEOPTION_RANGE != 0 {
                (!offsets[side]?.as_const()?.constisnull).then_some(Self::Range { is_preceding })
            } else {
                integer(offsets[side]?).filter(|offset| *offset >= 0).map(|offset| unit(sign * offset.min(UNBOUNDED)))
            }
        };
        if options as u32 & pg_sys::FRAMEOPTION_EXCLUSION != 0 {
            return Err("a window frame with EXCLUDE");
        }
        bound(0).zip(bound(1)).map(Into::into).ok_or("a window frame offset that is not a valid constant")
    }

    /// Whether each row is in its own frame.
    pub fn includes_current_row([start, end]: [Self; 2]) -> bool {
        matches!(start, Self::Rows(..=0) | Self::Groups(..=0) | Self::Range { is_preceding: true })
            && matches!(end, Self::Rows(0..) | Self::Groups(0..) | Self::Range { is_preceding: false })
    }

    /// How far ahead the end of the partition must be known.
    pub fn lookahead(self) -> i64 {
        match self {
            Self::Rows(offset) => offset.max(0),
            Self::Groups(1..) => UNBOUNDED,
            _ => 0,
        }
    }
}

/// A half-open range for each row of a chunk.
#[derive(Default)]
pub struct Spans {
    pub starts: Vec<i64>,
    pub ends: Vec<i64>,
}

impl Spans {
    /// Moves on to the next chunk. An end that lies more than `lookahead` rows after it may be too low.
    pub fn advance(
        &mut self,
        spool: &mut Spool,
        chunk: &Chunk,
        level: Level,
        lookahead: i64,
    ) -> Result<(), OrochiError> {
        let (boundaries, mut start) = (chunk.boundaries(level), self.starts.last().copied().unwrap_or(0));
        let searched = self.ends.last().map_or(0, |end| *end).max(chunk.end());
        let mut end = spool.next_boundary(level, searched, chunk.end() + lookahead)?;
        self.starts.resize(chunk.len, 0);
        self.ends.resize(chunk.len, 0);
        let step = |row: usize, other: i64| {
            std::hint::select_unpredictable(boundaries.contains(row), chunk.start.wrapping_add(row as i64), other)
        };
        for (row, out) in self.starts.iter_mut().enumerate() {
            start = step(row, start);
            *out = start;
        }
        for (row, out) in self.ends.iter_mut().enumerate().rev() {
            *out = end;
            end = step(row, end);
        }
        Ok(())
    }

    pub fn iter(&self) -> impl Iterator<Item = (i64, i64)> {
        self.starts.iter().copied().zip(self.ends.iter().copied())
    }
}

#[derive(Default)]
pub struct Layout {
    pub partitions: Spans,
    pub peers: Spans,
    pub frames: Spans,
}

/// Computes one side of the frames.
pub struct Edge {
    bound: Bound,
    is_end: bool,
    range: Option<RangeEdge>,
    /// For GROUPS: the start of a peer group, and how many groups it lies after the current row's.
    position: i64,
    distance: i64,
}

impl Edge {
    pub fn new(bound: Bound, is_end: bool, range: Option<RangeEdge>) -> Self {
        Self { bound, is_end, range, position: 0, distance: 0 }
    }

    pub fn reset(&mut self) {
        self.range.iter_mut().for_each(RangeEdge::reset);
    }

    /// The first position that later chunks need.
    pub fn retained(&self) -> i64 {
        if matches!(self.bound, Bound::Rows(_) | Bound::Groups(0)) { UNBOUNDED } else { self.position }
    }

    pub fn positions(&mut self, spool: &mut Spool, chunk: &Chunk, layout: &Layout) -> Result<Vec<i64>, OrochiError> {
        let (partitions, extra) = (&layout.partitions, i64::from(self.is_end));
        Ok(match (self.bound, &mut self.range) {
            (_, Some(range)) => range.positions(spool, chunk, &mut self.position)?,
            (Bound::Rows(UNBOUNDED), _) => partitions.ends.clone(),
            (Bound::Rows(offset), _) if offset == -UNBOUNDED => partitions.starts.clone(),
            (Bound::Rows(offset), _) => {
                let first = chunk.start + offset + extra;
                partitions
                    .iter()
                    .enumerate()
                    .map(|(row, (start, end))| first.wrapping_add(row as i64).max(start).min(end))
                    .collect()
            }
            (Bound::Groups(offset), _) if offset != 0 => {
                let mut positions = Vec::with_capacity(chunk.len);
                for (row, (start, end)) in partitions.iter().enumerate() {
                    self.distance -= i64::from(chunk.boundaries(Level::Peers).contains(row));
                    if chunk.boundaries(Level::Partition).contains(row) {
                        (self.position, self.distance) = (start, 0);
                    }
                    while self.distance < offset + extra && self.position < end {
                        self.position = spool.next_boundary(Level::Peers, self.position + 1, UNBOUNDED)?;
                        self.distance += 1;
                    }
                    positions.push(self.position);
                }
                positions
            }
            _ if self.is_end => layout.peers.ends.clone(),
            _ => layout.peers.starts.clone(),
        })
    }
}

//! Ranking functions.

use super::frame::Layout;
use super::function::Evaluator;
use super::spool::{Chunk, Spool};
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Values, double_word};

#[derive(Clone, Copy, PartialEq)]
pub enum Rank {
    RowNumber,
    /// `rank`, which leaves gaps.
    Sparse,
    Dense,
    Percent,
    Cumulative,
    Tile(i64),
}

pub struct Ranking {
    pub rank: Rank,
    /// The dense rank of the previous row.
    pub dense: i64,
}

impl Evaluator for Ranking {
    fn evaluate(&mut self, _: &mut Spool, chunk: &Chunk, layout: &Layout) -> Result<Column, OrochiError> {
        let rows = layout.partitions.iter().zip(chunk.start..chunk.end());
        let peers = layout.partitions.iter().zip(layout.peers.iter());
        let ratio = |part: i64, whole: i64| double_word(part as f64 / whole.max(1) as f64);
        let words = match self.rank {
            Rank::RowNumber => rows.map(|((start, _), row)| row - start + 1).collect(),
            Rank::Sparse => peers.map(|((start, _), (first, _))| first - start + 1).collect(),
            Rank::Percent => peers.map(|((start, end), (first, _))| ratio(first - start, end - start - 1)).collect(),
            Rank::Cumulative => peers.map(|((start, end), (_, after))| ratio(after - start, end - start)).collect(),
            Rank::Tile(tiles) => rows.map(|((start, end), row)| tile(row - start, end - start, tiles)).collect(),
            Rank::Dense => {
                let ranks = rows.zip(&layout.peers.starts).map(|(((start, _), row), first)| {
                    self.dense = if row == start { 1 } else { self.dense + i64::from(row == *first) };
                    self.dense
                });
                ranks.collect()
            }
        };
        Ok(Column { values: Values::Words(words), nulls: Selection::none(), same: false })
    }
}

/// The leading tiles get one row more than the others.
fn tile(row: i64, rows: i64, tiles: i64) -> i64 {
    let (size, larger) = (rows / tiles, rows % tiles);
    1 + if row < larger * (size + 1) { row / (size + 1) } else { (row - larger) / size }
}

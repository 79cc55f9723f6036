//! Assembles the shared build side of a parallel join.
//!
//! Each participant publishes a summary of its rows ([`describe`]), computes the same layout of a shared [`Block`]
//! ([`SharedBuild::arrange`]), copies its rows there ([`SharedBuild::copy`]) and links them into the hash chains ([`SharedBuild::link`]).
//! A barrier separates these steps.

use super::stored::CommonColumn;
use super::table::CommonTable;
use super::{Marks, Stored, Table};
use crate::aggregate::{Equality, OutOfMemory, Reader};
use crate::batch::Kind;
use crate::shared_block::Block;

/// Why the shares could not be put together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AssemblyError {
    Memory,
    /// What a process said of its share cannot be read, or its rows do not fit their places.
    Broken,
}

impl From<OutOfMemory> for AssemblyError {
    fn from(_: OutOfMemory) -> Self {
        AssemblyError::Memory
    }
}

/// Places in a block, one behind the other.
#[derive(Debug, Default)]
pub struct BlockLayout {
    pub len: usize,
}

/// What processors read at once: what different processes write is not to lie in the same line.
const LINE: usize = 64;

impl BlockLayout {
    /// Where so many values are to lie.
    pub fn take<T>(&mut self, count: usize) -> Result<usize, OutOfMemory> {
        let at = self.len.next_multiple_of(LINE);
        let end = count.checked_mul(size_of::<T>()).and_then(|bytes| bytes.checked_add(at));
        self.len = end.ok_or(OutOfMemory)?;
        Ok(at)
    }
}

/// What others have to know of a share.
pub fn describe(table: &Table, columns: &[Stored]) -> Result<Vec<u8>, OutOfMemory> {
    let mut description = Vec::new();
    table.describe(&mut description)?;
    columns.iter().for_each(|column| column.describe(&mut description));
    Ok(description)
}

/// All rows, and where they lie.
#[derive(Debug)]
pub struct SharedBuild {
    table: CommonTable,
    columns: Vec<CommonColumn>,
    marks: Option<usize>,
    len: usize,
}

impl SharedBuild {
    /// Puts together what processes have said of their shares, of which one may be this process's own.
    pub fn arrange(
        keys: &[(Kind, Equality)],
        kinds: &[Kind],
        marks: bool,
        shares: &[(&[u8], bool)],
    ) -> Result<Self, AssemblyError> {
        let mut table = CommonTable::new(keys);
        let mut columns: Vec<CommonColumn> = kinds.iter().map(|kind| CommonColumn::new(*kind)).collect();
        for (description, own) in shares {
            let mut reader = Reader(description);
            let rows = table.add(&mut reader, *own)?;
            for column in &mut columns {
                column.add(&mut reader, rows, *own).ok_or(AssemblyError::Broken)?;
            }
        }
        let mut room = BlockLayout::default();
        table.arrange(&mut room)?;
        for column in &mut columns {
            column.arrange(table.rows, &mut room)?;
        }
        let marks = match marks {
            true => Some(room.take::<u64>(Marks::words_of(table.rows))?),
            false => None,
        };
        Ok(Self { table, columns, marks, len: room.len })
    }

    /// Bytes that the block must have.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Copies this process's rows, and forgets the columns.
    pub fn copy(&self, table: &mut Table, columns: Vec<Stored>, block: Block) -> Result<(), AssemblyError> {
        self.table.copy(table, block)?;
        for (common, column) in self.columns.iter().zip(columns) {
            common.copy(&column, block).ok_or(AssemblyError::Broken)?;
        }
        Ok(())
    }

    /// Clears a piece of what is not copied; false if there is none of this number.
    pub fn clear(&self, piece: usize, block: Block) -> Result<bool, AssemblyError> {
        let marks = self.marks.map(|at| (at, Marks::words_of(self.table.rows)));
        self.table.clear(piece, marks, block).ok_or(AssemblyError::Broken)
    }

    /// Every process calls this once all rows are copied.
    pub fn rank_keys(&mut self, block: Block) -> Result<(), AssemblyError> {
        self.table.rank_keys(block)
    }

    /// Chains this process's rows; whether all of them had keys that no row before them had.
    pub fn link(&self, table: &Table, block: Block, pause: impl Fn()) -> Result<bool, AssemblyError> {
        self.table.link(table, block, pause).ok_or(AssemblyError::Broken)
    }

    /// The rows of all, to be searched.
    pub fn open(self, unique: bool, block: Block) -> Result<(Table, Vec<Stored>, Marks), AssemblyError> {
        let rows = self.table.rows;
        let marks = match self.marks {
            Some(at) => Marks::Common(block.long_words(at, Marks::words_of(rows)).ok_or(AssemblyError::Broken)?),
            None => Marks::default(),
        };
        let columns = self.columns.into_iter().map(|column| column.open(rows, block)).collect::<Option<_>>();
        let table = self.table.open(unique, block);
        Ok((table.ok_or(AssemblyError::Broken)?, columns.ok_or(AssemblyError::Broken)?, marks))
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::{Column, Decimals, MAX_ROWS, Values};
    use crate::join::NONE;
    use orochi_encoding::Selection;

    /// A share of the rows: keys, and values of two columns.
    fn share(keys: &[(Kind, Equality)], words: &[i64], scale: u8) -> (Table, Vec<Stored>) {
        let (mut table, mut columns) = (Table::new(keys), vec![Stored::new(Kind::Word(8)), Stored::new(Kind::Numeric)]);
        for chunk in words.chunks(MAX_ROWS) {
            let rows = Selection::first(chunk.len());
            let mut nulls = Selection::none();
            (0..chunk.len()).filter(|row| chunk[*row] % 5 == 0).for_each(|row| nulls.insert(row));
            let column = |values, nulls| Column { values, nulls, same: false };
            let key = column(Values::Words(chunk.to_vec().into()), nulls);
            table.add(&[&key], &rows).expect("memory");
            columns[0].add(&column(Values::Words(chunk.to_vec().into()), Selection::none()), &rows).expect("memory");
            let decimals = Values::Decimals(Decimals::new(chunk.to_vec(), scale));
            columns[1].add(&column(decimals, nulls), &rows).expect("memory");
        }
        (table, columns)
    }

    fn check(key: (Kind, Equality), spread: i64, scales: [u8; 3]) {
        let keys = [key];
        let words: Vec<Vec<i64>> =
            [0..2000, 1000..1000, 1500..4000].map(|range| range.map(|word| word * spread).collect()).into();
        let mut shares: Vec<_> = words.iter().zip(scales).map(|(words, scale)| share(&keys, words, scale)).collect();
        let said: Vec<Vec<u8>> =
            shares.iter().map(|(table, columns)| describe(table, columns).expect("memory")).collect();
        let kinds = [Kind::Word(8), Kind::Numeric];
        let whole = |own: usize| {
            let said: Vec<(&[u8], bool)> = said.iter().enumerate().map(|(n, said)| (&said[..], n == own)).collect();
            SharedBuild::arrange(&keys, &kinds, true, &said).expect("shares")
        };
        let memory: &'static mut [u64] = vec![7; whole(9).len().div_ceil(8) + 8].leak();
        let start = memory.as_ptr().align_offset(LINE);
        // SAFETY: `memory` is leaked, aligned and long enough, and the simulated processes use it in turn.
        let block = unsafe { Block::new(memory[start..].as_mut_ptr().cast(), whole(9).len()) };
        for (number, (table, columns)) in shares.iter_mut().enumerate() {
            whole(number).copy(table, std::mem::take(columns), block).expect("copied");
        }
        (0..).find(|piece| !whole(9).clear(*piece, block).expect("cleared"));
        let unique: Vec<bool> =
            (0..3).map(|number| whole(number).link(&shares[number].0, block, || ()).expect("linked")).collect();
        assert!(unique[0] && !unique[2]);
        let (mut table, columns, marks) = whole(9).open(false, block).expect("opened");
        assert!(!marks.contains(0) && table.len() == 4500);
        let probe = Column {
            values: Values::Words(vec![1501 * spread, 1, 3999 * spread, 5, 4001 * spread].into()),
            nulls: Selection::none(),
            same: false,
        };
        let mut first = [NONE; MAX_ROWS];
        let found = table.first(&[&probe], &Selection::first(5), &mut first);
        let expected = [2, usize::from(spread == 1), 1, 0, 0];
        for (row, count) in expected.into_iter().enumerate() {
            let mut rows = Vec::new();
            let mut known = if found.contains(row) { first[row] } else { NONE };
            while known != NONE {
                rows.push(known);
                known = table.following(row, known);
            }
            assert_eq!(rows.len(), count, "{row}");
            let Values::Words(values) = &probe.values else { panic!("words") };
            let Values::Words(taken) = columns[0].take(&rows).values else { panic!("words") };
            assert!(taken.iter().all(|word| *word == values[row]));
            assert!((0..count).all(|place| !columns[1].take(&rows).is_null(place)));
        }
        assert_eq!(columns[1].take(&[0]).decimals().is_some(), scales[0] == scales[2]);
    }

    #[test]
    fn shares_are_put_together() {
        for spread in [1, 1 << 40] {
            for scales in [[2, 2, 2], [2, 0, 2], [2, 2, 0]] {
                check((Kind::Word(8), Equality::Whole), spread, scales);
                check((Kind::Float8, Equality::Float8), spread, scales);
            }
        }
    }
}

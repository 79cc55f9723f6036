//! Batches of values in PostgreSQL's in-memory format. They contain no addresses, so parallel workers can receive them.

use crate::Malformed;
use std::ops::Range;

/// Values with a four-byte header start at a multiple of this within their heap, and heaps within a message.
pub const ALIGNMENT: usize = 4;
const MAX_SHORT_VARLENA: usize = 126;
const BAD_COPY_FILE_FORMAT: &str = "22P04";

const WORD: u8 = 0;
const REFERENCE: u8 = 1;
const NULL: u8 = 2;
const TEXT: u8 = 3;
const INVALID: u8 = 4;

/// The binary format of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Boolean,
    Integer {
        bits: u32,
    },
    Float4,
    Float8,
    /// With precision and scale, if it declares them.
    Numeric(Option<(u32, i32)>),
    Date,
    /// `digits` is the precision of seconds.
    Time {
        digits: u32,
    },
    Timestamp {
        digits: u32,
        has_zone: bool,
    },
    /// In UTF-8. `length` counts characters.
    String {
        length: usize,
        is_padded: bool,
    },
    Bytea,
    Uuid,
    /// `json` or `jsonb`. Values are [`Value::Text`].
    Json,
    /// Values are [`Value::Text`].
    Other,
}

pub enum Value<'a> {
    /// A pass-by-value datum.
    Word(u64),
    /// What a pass-by-reference datum points to.
    Reference(&'a [u8]),
    Null,
    /// UTF-8 for the type's input function, with a terminating NUL.
    Text(&'a [u8]),
    /// Why the value cannot be converted. See [`split_error`].
    Invalid(&'a [u8]),
}

/// The SQLSTATE, packed as by `MAKE_SQLSTATE`, and the message of a [`Value::Invalid`].
pub fn split_error(error: &[u8]) -> (i32, &[u8]) {
    let (sqlstate, message) = error[..error.len() - 1].split_at(BAD_COPY_FILE_FORMAT.len());
    (sqlstate.iter().rfold(0, |code, character| code << 6 | i32::from(character - b'0')), message)
}

/// A tag, and either a word or the offset and length of bytes in the heap.
#[derive(Clone, Copy)]
pub(crate) struct Cell(u8, u64);

impl Cell {
    pub const NULL: Self = Self(NULL, 0);

    #[inline]
    pub fn word(word: i64) -> Self {
        Self(WORD, word.cast_unsigned())
    }
}

#[inline]
fn extent(word: [u8; 8]) -> Range<usize> {
    let word = u64::from_le_bytes(word);
    let start = word as u32 as usize;
    start..start + (word >> 32) as usize
}

/// The bytes of a vector's values. The limits of vectors, pages and messages keep it far below 4 GB.
#[derive(Default)]
pub(crate) struct Heap(Vec<u8>);

impl Heap {
    #[inline]
    fn cell(&self, tag: u8, start: usize) -> Cell {
        Cell(tag, start as u64 | ((self.0.len() - start) as u64) << 32)
    }

    /// A value that needs no alignment.
    #[inline]
    pub fn unaligned(&mut self, bytes: &[u8]) -> Cell {
        self.0.extend_from_slice(bytes);
        self.cell(REFERENCE, self.0.len() - bytes.len())
    }

    #[inline]
    pub fn varlena(&mut self, content: &[u8], trailing_spaces: usize) -> Cell {
        let (length, mut start) = (content.len() + trailing_spaces, self.0.len());
        if length <= MAX_SHORT_VARLENA {
            self.0.push((length as u8 + 1) << 1 | 1);
        } else {
            start = start.next_multiple_of(ALIGNMENT);
            self.0.resize(start, 0);
            self.0.extend_from_slice(&((length as u32 + 4) << 2).to_le_bytes());
        }
        self.0.extend_from_slice(content);
        self.0.resize(self.0.len() + trailing_spaces, b' ');
        self.cell(REFERENCE, start)
    }

    pub fn text(&mut self, text: &str) -> Cell {
        self.terminated(TEXT, text)
    }

    pub fn invalid(&mut self, error: &Malformed) -> Cell {
        let sqlstate = if let Malformed::Cast { sqlstate, .. } = error { sqlstate } else { BAD_COPY_FILE_FORMAT };
        self.terminated(INVALID, &format!("{sqlstate}{error}"))
    }

    fn terminated(&mut self, tag: u8, text: &str) -> Cell {
        let start = self.0.len();
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(0);
        self.cell(tag, start)
    }
}

/// Consecutive values of one column.
#[derive(Default)]
pub(crate) struct Vector {
    tags: Vec<u8>,
    words: Vec<[u8; 8]>,
    pub heap: Heap,
    /// The last value may exceed it.
    heap_limit: usize,
}

impl Vector {
    pub fn new(heap_limit: usize) -> Self {
        Self { heap_limit, ..Self::default() }
    }

    pub fn len(&self) -> usize {
        self.tags.len()
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.heap.0.len() >= self.heap_limit
    }

    pub fn clear(&mut self) {
        self.tags.clear();
        self.words.clear();
        self.heap.0.clear();
        self.heap.0.shrink_to(2 * self.heap_limit);
    }

    #[inline]
    pub fn push(&mut self, Cell(tag, word): Cell) {
        self.tags.push(tag);
        self.words.push(word.to_le_bytes());
    }

    /// Appends pass-by-value datums.
    #[inline]
    pub fn extend(&mut self, words: impl Iterator<Item = i64>) {
        self.words.extend(words.map(i64::to_le_bytes));
        self.tags.resize(self.words.len(), WORD);
    }

    pub fn slice(&self, rows: Range<usize>) -> Column<'_> {
        Column { tags: &self.tags[rows.clone()], words: &self.words[rows], heap: &self.heap.0, heap_start: 0 }
    }
}

/// One column of a batch.
pub struct Column<'a> {
    tags: &'a [u8],
    words: &'a [[u8; 8]],
    heap: &'a [u8],
    /// The offset of `heap` in the heap that the words refer to.
    heap_start: usize,
}

impl<'a> Column<'a> {
    #[inline(always)]
    pub fn get(&self, row: usize) -> Value<'a> {
        let (tag, word) = (self.tags[row], self.words[row]);
        match tag {
            WORD => Value::Word(u64::from_le_bytes(word)),
            REFERENCE => Value::Reference(self.bytes(extent(word))),
            NULL => Value::Null,
            TEXT => Value::Text(self.bytes(extent(word))),
            _ => Value::Invalid(self.bytes(extent(word))),
        }
    }

    #[inline]
    fn bytes(&self, extent: Range<usize>) -> &'a [u8] {
        &self.heap[extent.start - self.heap_start..extent.end - self.heap_start]
    }

    /// The part of the heap that some rows refer to.
    fn used_heap(&self, rows: Range<usize>) -> Range<usize> {
        /// Sending this much costs less than looking for the used part.
        const BYTES_PER_ROW: usize = 64;
        if self.heap.len() <= rows.len() * BYTES_PER_ROW {
            return self.heap_start..self.heap_start + self.heap.len();
        }
        let extents = rows.filter(|row| !matches!(self.tags[*row], WORD | NULL)).map(|row| extent(self.words[row]));
        let used = extents.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        used.map_or(self.heap_start..self.heap_start, |used| used.start / ALIGNMENT * ALIGNMENT..used.end)
    }
}

/// Consecutive rows of one file.
#[derive(Default)]
pub struct Batch<'a> {
    /// Empty for a stream.
    pub file: &'a str,
    /// The rows of the whole input before the file, and before the batch.
    pub file_start: u64,
    pub start: u64,
    pub rows: usize,
    pub columns: Vec<Column<'a>>,
}

impl<'a> Batch<'a> {
    pub fn is_aligned(&self) -> bool {
        self.columns
            .iter()
            .all(|column| column.heap.is_empty() || column.heap.as_ptr().addr().is_multiple_of(ALIGNMENT))
    }

    /// Appends some rows to a message whose length is a multiple of [`ALIGNMENT`].
    pub fn encode(&self, rows: Range<usize>, message: &mut Vec<u8>) -> Result<(), std::collections::TryReserveError> {
        let mut put = |number: u64, bytes: &[u8]| {
            message.try_reserve(2 * size_of::<u64>() + bytes.len() + ALIGNMENT)?;
            message.extend_from_slice([number, bytes.len() as u64].map(u64::to_le_bytes).as_flattened());
            message.extend_from_slice(bytes);
            message.resize(message.len().next_multiple_of(ALIGNMENT), 0);
            Ok(())
        };
        put(self.file_start, self.file.as_bytes())?;
        put(self.start + rows.start as u64, &[])?;
        self.columns.iter().try_for_each(|column| {
            let used = column.used_heap(rows.clone());
            put(0, &column.tags[rows.clone()])?;
            put(0, column.words[rows.clone()].as_flattened())?;
            put(used.start as u64, column.bytes(used))
        })
    }

    pub fn decode(mut message: &'a [u8]) -> Option<Self> {
        let mut take = || {
            let (number, rest) = message.split_first_chunk()?;
            let (length, rest) = rest.split_first_chunk()?;
            let length = u64::from_le_bytes(*length) as usize;
            message = rest.get(length.next_multiple_of(ALIGNMENT)..)?;
            Some((u64::from_le_bytes(*number), &rest[..length]))
        };
        let ((file_start, file), (start, _), mut columns) = (take()?, take()?, Vec::new());
        while let Some((_, tags)) = take() {
            let ((_, words), (heap_start, heap)) = (take()?, take()?);
            columns.push(Column { tags, words: words.as_chunks().0, heap, heap_start: heap_start as usize });
        }
        Some(Self {
            file: std::str::from_utf8(file).ok()?,
            file_start,
            start,
            rows: columns.first()?.tags.len(),
            columns,
        })
    }
}

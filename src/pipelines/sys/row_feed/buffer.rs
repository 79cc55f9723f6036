//! Typed rows in memory. They survive the rollback of subtransactions, so a failed write is retried without parsing again.

use super::evaluator::{Content, Value};
use crate::pg::catalog::columns::Column;
use crate::pg::copy::Blame;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum};
use std::cmp::Ordering;

/// Pass-by-reference values are packed into blocks of this size.
const BLOCK_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cell {
    /// Takes the column's default.
    Missing,
    Null,
    Value,
}

/// Invariant: every `Cell::Value` has a datum of its column's type.
pub struct RowBuffer<'a> {
    columns: &'a [Column],
    cells: Vec<Cell>,
    datums: Vec<Datum>,
    /// The size of each row's pass-by-reference values.
    sizes: Vec<usize>,
    memory: pg_sys::MemoryContext,
    free: *mut u8,
    free_bytes: usize,
    allocated: usize,
    pub blame: std::cell::Cell<Blame>,
}

impl<'a> RowBuffer<'a> {
    /// Values are allocated in the current memory context.
    pub fn new(columns: &'a [Column]) -> Self {
        Self {
            columns,
            cells: Vec::new(),
            datums: Vec::new(),
            sizes: Vec::new(),
            // SAFETY: reads a variable of this process.
            memory: unsafe { pg_sys::CurrentMemoryContext },
            free: std::ptr::null_mut(),
            free_bytes: 0,
            allocated: 0,
            blame: Default::default(),
        }
    }

    pub fn columns(&self) -> &'a [Column] {
        self.columns
    }

    pub fn len(&self) -> usize {
        self.sizes.len()
    }

    /// The memory in use.
    pub fn bytes(&self) -> usize {
        self.allocated + self.cells.len() * (size_of::<Datum>() + size_of::<Cell>()) + size_of_val(&self.sizes[..])
    }

    #[inline]
    pub fn cells(&self, row: usize) -> &[Cell] {
        &self.cells[row * self.columns.len()..][..self.columns.len()]
    }

    #[inline]
    pub fn datums(&self, row: usize) -> &[Datum] {
        &self.datums[row * self.columns.len()..][..self.columns.len()]
    }

    pub fn row_bytes(&self, row: usize) -> usize {
        self.sizes[row] + self.columns.len()
    }

    /// Drops rows, or appends rows whose cells are all missing.
    #[inline]
    pub fn resize(&mut self, rows: usize) {
        self.sizes.resize(rows, 0);
        self.cells.resize(rows * self.columns.len(), Cell::Missing);
        self.datums.resize(rows * self.columns.len(), Datum::null());
    }

    /// The value of a cell, which is NULL if it is missing.
    pub fn get(&self, row: usize, column: usize) -> Value<'_> {
        let has_value = self.cells(row)[column] == Cell::Value;
        let content = if has_value { Content::Datum(self.datums(row)[column]) } else { Content::Null };
        Value { kind: self.columns[column].kind.oid, content }
    }

    /// The size of a cell's variable-length value, or else 0.
    pub fn value_bytes(&self, row: usize, column: usize) -> usize {
        if self.cells(row)[column] != Cell::Value || self.columns[column].kind.length() != -1 {
            return 0;
        }
        // SAFETY: the cell has a datum of its column's type, which is a varlena.
        unsafe { pgrx::varsize_any(self.datums(row)[column].cast_mut_ptr()) }
    }

    /// Copies a value into a cell.
    #[inline]
    pub fn set(&mut self, row: usize, column: usize, value: Value) {
        let (kind, index) = (&self.columns[column].kind, row * self.columns.len() + column);
        assert!(value.kind == kind.oid, "a value must have the type of its column");
        self.datums[index] = match value.content {
            Content::Null => return self.cells[index] = Cell::Null,
            Content::Datum(datum) if kind.by_value() => datum,
            // SAFETY: the datum has the column's type, and is flat once detoasted. The copy has its size.
            Content::Datum(datum) => unsafe {
                let mut source = datum.cast_mut_ptr::<pg_sys::varlena>();
                let size = usize::try_from(kind.length()).unwrap_or_else(|_| {
                    if pgrx::varatt_is_1b_e(source) {
                        source = pg_sys::pg_detoast_datum_packed(source);
                    }
                    pgrx::varsize_any(source)
                });
                let copy = self.allocate(row, size);
                copy.copy_from_nonoverlapping(source.cast(), size);
                copy.into()
            },
            // SAFETY: the allocation is aligned, holds header and string, and fails above the maximum size of a varlena.
            Content::Text(text) => unsafe {
                let size = pg_sys::VARHDRSZ + text.len();
                let copy = self.allocate(row, size);
                pgrx::set_varsize_4b(copy.cast(), size as i32);
                copy.add(pg_sys::VARHDRSZ).copy_from_nonoverlapping(text.as_ptr(), text.len());
                copy.into()
            },
        };
        self.cells[index] = Cell::Value;
    }

    #[inline]
    fn allocate(&mut self, row: usize, size: usize) -> *mut u8 {
        let size = size.next_multiple_of(pg_sys::MAXIMUM_ALIGNOF as usize);
        if size > self.free_bytes {
            let block = size.max(BLOCK_BYTES);
            // SAFETY: the context outlives the buffer.
            self.free = unsafe { pg_sys::MemoryContextAlloc(self.memory, block) }.cast();
            self.free_bytes = block;
            self.allocated += block;
        }
        self.sizes[row] += size;
        self.free_bytes -= size;
        let next = self.free.wrapping_add(size);
        std::mem::replace(&mut self.free, next)
    }

    /// Numbers the distinct values of the `key` columns by B-tree equality, and returns each row's number.
    pub fn key_numbers(&self, key: &[usize]) -> Vec<usize> {
        let functions: Vec<_> = key.iter().map(|column| (*column, comparison(&self.columns[*column]))).collect();
        let compare = |a: &usize, b: &usize| {
            let mut orders = functions.iter().map(|&(column, function)| {
                let value = |row: usize| (self.cells(row)[column] == Cell::Value).then(|| self.datums(row)[column]);
                let collation = self.columns[column].kind.collation;
                match (value(*a), value(*b)) {
                    // SAFETY: both datums have the type that the function compares.
                    (Some(a), Some(b)) => unsafe {
                        (pg_sys::FunctionCall2Coll(function, collation, a, b).value() as i32).cmp(&0)
                    },
                    (a, b) => a.is_some().cmp(&b.is_some()),
                }
            });
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        };
        let mut sorted: Vec<usize> = (0..self.len()).collect();
        sorted.sort_by(compare);
        let mut numbers = vec![0; self.len()];
        for (number, equal) in sorted.chunk_by(|a, b| compare(a, b).is_eq()).enumerate() {
            equal.iter().for_each(|row| numbers[*row] = number);
        }
        numbers
    }
}

fn comparison(column: &Column) -> *mut pg_sys::FmgrInfo {
    // SAFETY: entries of the type cache are never freed.
    unsafe {
        let entry = pg_sys::lookup_type_cache(column.kind.base().oid, pg_sys::TYPECACHE_CMP_PROC_FINFO as i32);
        if (*entry).cmp_proc_finfo.fn_oid == pg_sys::InvalidOid {
            let what = format!("the type of key column \"{}\" has no default B-tree operator class", column.name);
            OrochiError::Unsupported { what, hint: None }.raise();
        }
        &raw mut (*entry).cmp_proc_finfo
    }
}

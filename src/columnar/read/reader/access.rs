//! Converts the values of a vector to datums.

use orochi_encoding::{Nulls, Vector};
use std::rc::Rc;

use crate::pg::pg_sys::Datum;

/// How a column of a slot is filled.
pub enum Access {
    Null,
    /// The same for all rows: the column was added after the stripe was written.
    Same(Datum),
    Word(Rc<Vector>),
    Pointer(Rc<Vector>),
    /// The datums of all rows of a vector without NULLs, and the vector that they point into.
    Ready(Vec<Datum>, Rc<Vector>),
}

impl Access {
    /// The column's value in a row, `None` if it is NULL. Part of the loop over columns, which runs for each row.
    #[inline(always)]
    pub fn datum(&self, row: usize) -> Option<Datum> {
        match self {
            Access::Null => None,
            Access::Same(datum) => Some(*datum),
            Access::Word(vector) => vector.word(row).map(|word| Datum::from(word as usize)),
            Access::Pointer(vector) => vector.tail(row).map(|bytes| Datum::from(bytes.as_ptr())),
            Access::Ready(datums, _) => datums.get(row).copied(),
        }
    }

    /// Precomputes the datums of all rows if possible, which pays off if many are read.
    pub fn ready(self) -> Self {
        let (vector, find): (_, fn(&Vector, &mut Vec<Datum>)) = match &self {
            Access::Word(vector) => (vector, words),
            Access::Pointer(vector) => (vector, pointers),
            _ => return self,
        };
        let mut datums = Vec::new();
        if matches!(vector.nulls(), Nulls::None) && datums.try_reserve(vector.len()).is_ok() {
            find(vector, &mut datums);
        }
        if datums.len() < vector.len() { self } else { Access::Ready(datums, vector.clone()) }
    }
}

/// Sign-extended values of fixed length.
fn words(vector: &Vector, out: &mut Vec<Datum>) {
    let Some((bytes, stride)) = vector.fixed() else { return };
    match stride {
        8 => out.extend(bytes.as_chunks().0.iter().map(|word| Datum::from(u64::from_le_bytes(*word)))),
        4 => out.extend(bytes.as_chunks().0.iter().map(|word| Datum::from(i32::from_le_bytes(*word)))),
        _ => return,
    }
    out.truncate(vector.len());
}

/// Pointers to values of variable length.
fn pointers(vector: &Vector, out: &mut Vec<Datum>) {
    let (data, base) = (vector.data().len(), vector.data().as_ptr());
    let datum = |start: u32| Datum::from(base.wrapping_add(start as usize));
    match vector.dictionary() {
        Some((codes, entries)) if entries.iter().all(|start| *start as usize <= data) => {
            out.extend(codes.iter().map_while(|code| entries.get(usize::from(*code)).copied().map(datum)));
        }
        None if vector.starts().iter().all(|start| *start as usize <= data) => {
            out.extend(vector.starts().iter().copied().map(datum));
        }
        _ => {}
    }
}

/// The vector of a column that is not read any more, if there is one.
pub fn spare(access: Access) -> Option<Rc<Vector>> {
    match access {
        Access::Word(vector) | Access::Pointer(vector) | Access::Ready(_, vector) => Some(vector),
        Access::Null | Access::Same(_) => None,
    }
}

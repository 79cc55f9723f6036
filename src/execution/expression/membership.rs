//! `x = ANY (array)` and `x <> ALL (array)` with an array that is the same for all rows.

use super::native::CompareAs;
use super::row_by_row::RowByRow;
use crate::pg::catalog::types::TypeLayout;
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys::Oid;
use crate::pg::types::array::FlatArray;
use hashbrown::HashSet;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::batch::{Column, Values, content};

/// The array and what was found in it.
pub struct Membership {
    array: RowByRow,
    element_type: Oid,
    way: CompareAs,
    /// `<> ALL` rather than `= ANY`.
    negated: bool,
    members: Option<Members>,
}

/// An array's elements.
struct Members {
    words: Vec<i64>,
    texts: HashSet<Vec<u8>>,
    /// An element is NULL.
    null: bool,
    /// The array itself is.
    absent: bool,
}

impl Membership {
    /// Membership of a word, or of bytes that are compared as such.
    pub fn new(array: RowByRow, element_type: Oid, way: CompareAs, negated: bool) -> Self {
        Self { array, element_type, way, negated, members: None }
    }

    /// Discards the array, which can change in a rescan.
    pub fn restart(&mut self) {
        self.members = None;
    }

    /// Which rows are members, or are none.
    pub fn evaluate(&mut self, column: &Column, rows: &Selection) -> Result<Column, OrochiError> {
        if self.members.is_none() {
            self.members = Some(self.find()?);
        }
        let Some(members) = &self.members else { return Ok(Column::null(orochi_kernels::batch::Kind::Truth)) };
        if members.absent {
            return Ok(Column::null(orochi_kernels::batch::Kind::Truth));
        }
        let nulls = column.null_rows();
        let present = rows.and_not(&nulls);
        let found = match &column.values {
            Values::Words(words) if !column.same && members.words.len() * 32 <= present.count() => {
                members.words.iter().fold(Selection::none(), |found, member| {
                    let mut equal = present;
                    equal.keep(words, |word| word == member);
                    found.or(&equal)
                })
            }
            Values::Words(words) => {
                let words: &[i64] = words;
                present.filter(|row| members.words.binary_search(&words[column.place(row)]).is_ok())
            }
            Values::Bytes(bytes) => {
                let contents = bytes.contents();
                let is_member = |entry| members.texts.contains(self.way.bare(contents.get(entry)));
                match &bytes.codes {
                    _ if column.same => {
                        if is_member(bytes.entry(0)) {
                            present
                        } else {
                            Selection::none()
                        }
                    }
                    Some(codes) if bytes.starts.len() < present.count() => {
                        present.with_codes(codes, &Selection::first(bytes.starts.len()).filter(is_member))
                    }
                    _ => present.filter(|row| is_member(bytes.entry(row))),
                }
            }
            Values::Decimals(_) | Values::Truth(_) => Selection::none(),
        };
        // Of an empty array nothing is a member, not even NULL.
        let empty = members.words.is_empty() && members.texts.is_empty() && !members.null;
        let mut unknown = if empty { Selection::none() } else { rows.and(&nulls) };
        if members.null {
            unknown = unknown.or(&rows.and_not(&found));
        }
        let truth = if self.negated { rows.and_not(&found) } else { found };
        Ok(Column::truth(truth.and_not(&unknown), unknown))
    }

    fn find(&mut self) -> Result<Members, OrochiError> {
        let mut members = Members { words: Vec::new(), texts: HashSet::new(), null: false, absent: false };
        let Some(array) = self.array.datum() else { return Ok(Members { absent: true, ..members }) };
        let TypeLayout { len, by_value, .. } = TypeLayout::of(self.element_type);
        let physical = if len == -1 { Physical::Varlena { align: 1 } } else { Physical::Fixed { len: len as u16 } };
        // SAFETY: the expression is the array operand of ANY or ALL.
        for element in unsafe { FlatArray::from_datum(array) }.elements() {
            match element {
                None => members.null = true,
                Some(value) if by_value => members.words.push(value.value() as i64),
                Some(value) => {
                    // SAFETY: the element points to a value of a type with this length.
                    let image = unsafe { values::pointed_bytes(values::plain(value, len), len) };
                    members.texts.insert(self.way.bare(content(physical, image)).to_vec());
                }
            }
        }
        members.words.sort_unstable();
        Ok(members)
    }
}

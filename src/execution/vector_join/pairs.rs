//! Lazily materialized columns of matched row pairs.

use super::plan::Shape;
use super::semi_keys::KeyColumns;
use crate::execution::batch_bytes::{self, MAX_BYTES};
use crate::execution::batch_node::Batch;
use crate::execution::expression::Input;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use orochi_kernels::join::Stored;
use std::rc::Rc;

/// The probe side's rows of pairs.
pub enum ProbeRows {
    /// Those of a batch, one after the other.
    All(Rc<Batch>),
    /// These rows of a batch.
    Some(Rc<Batch>, Vec<u32>),
    /// Only the join keys, which equal those of the build rows.
    Keys(KeyColumns),
    /// Only NULLs.
    None,
}

/// The build side's rows of pairs.
pub enum BuildRows {
    /// The same row in all pairs.
    One(u32),
    Some(Vec<u32>),
    /// Only NULLs.
    None,
}

/// Pairs, as inputs of expressions.
pub struct Pairs {
    len: usize,
    lefts: ProbeRows,
    rights: BuildRows,
    shape: Shape,
    kinds: Rc<[Option<Kind>]>,
    stored: Rc<Vec<Stored>>,
    /// The columns materialized so far.
    columns: Vec<Option<Rc<Column>>>,
}

impl Pairs {
    pub fn new(len: usize, lefts: ProbeRows, rights: BuildRows, state: &super::state::State) -> Self {
        let (shape, kinds, stored) = (state.shape, state.kinds.clone(), state.columns.clone());
        Self { len, lefts, rights, columns: vec![None; kinds.len()], shape, kinds, stored }
    }

    /// The leading rows whose values in some columns fit into a batch.
    pub fn fitting(&mut self, columns: &[usize], rows: &Selection) -> Result<Selection, OrochiError> {
        let mut wide = Vec::new();
        for number in columns {
            let may_be_wide = match (number.checked_sub(self.shape.probe), &self.lefts) {
                (Some(build), _) => self.stored[build].widest() * self.len > MAX_BYTES,
                (None, ProbeRows::Some(batch, _)) => batch_bytes::may_be_wide(&batch.columns[*number]),
                _ => false,
            };
            if may_be_wide {
                wide.push(self.column(*number)?);
            }
        }
        Ok(batch_bytes::prefix(&wide, rows, MAX_BYTES))
    }

    fn make(&self, number: usize) -> Result<Rc<Column>, OrochiError> {
        let missing = || OrochiError::Internal(format!("VectorJoin output has no column {number}"));
        let kind = self.kinds.get(number).copied().flatten().ok_or_else(missing)?;
        let null = || Rc::new(Column::null(kind));
        if number < self.shape.probe {
            let of = |batch: &Batch| batch.columns.get(number).cloned().ok_or_else(missing);
            return Ok(match &self.lefts {
                ProbeRows::All(batch) => of(batch)?,
                ProbeRows::Some(batch, rows) => Rc::new(of(batch)?.take(rows)),
                ProbeRows::Keys(keys) => match keys.iter().find(|(probe, _)| *probe == number) {
                    Some((_, build)) => self.make(*build)?,
                    None => null(),
                },
                ProbeRows::None => null(),
            });
        }
        let stored = self.stored.get(number - self.shape.probe).ok_or_else(missing)?;
        Ok(match &self.rights {
            BuildRows::Some(rows) => Rc::new(stored.take(rows)),
            BuildRows::One(row) => Rc::new(stored.broadcast(*row)),
            BuildRows::None => null(),
        })
    }
}

impl Input for Pairs {
    fn len(&self) -> usize {
        self.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        if let Some(Some(column)) = self.columns.get(number) {
            return Ok(column.clone());
        }
        let column = self.make(number)?;
        if let Some(place) = self.columns.get_mut(number) {
            *place = Some(column.clone());
        }
        Ok(column)
    }
}

//! Splits rows of datums into the leaf columns of a Parquet file.

mod plan;
mod scalar;

use crate::pg::copy::OutputColumn;
use crate::pg::error::OrochiError;
use crate::pg::memory::new_context;
use crate::pg::pg_sys::{self, Datum};
use orochi_formats::parquet_writer::{FieldType, Levels, MAX_DEPTH, Writer};
use plan::{Array, Depth, Node, Planner, Shape};
use std::ptr::null_mut;

/// Why a value cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum Unwritable {
    #[error("Parquet has no infinite dates or timestamps.")]
    Infinite,
    #[error("The value is out of range for its Parquet type.")]
    OutOfRange,
    #[error("A Parquet decimal cannot hold NaN or infinity.")]
    NotANumber,
    #[error("The value has too many digits before or after the point for its Parquet decimal.")]
    TooManyDigits,
    #[error("The array has a different number of dimensions than an earlier one, or its subscripts do not start at 1.")]
    ArrayShape,
    #[error("The value exceeds the limit of {MAX_DEPTH} nesting levels.")]
    TooDeep,
    #[error("The value does not fit into memory.")]
    OutOfMemory,
}

/// The Parquet type of a `numeric` whose declaration fits no DECIMAL.
#[derive(Clone, Copy)]
pub enum NumericAs {
    String,
    Decimal { scale: u8 },
    Double,
}

#[derive(Clone, Copy)]
pub struct TypeOptions {
    pub allows_infinity: bool,
    /// By default, known integers are decimals and the rest are strings.
    pub numeric_as: Option<NumericAs>,
}

pub struct Shredder {
    /// The names and types of the fields that become strings for lack of a Parquet type.
    pub fallbacks: Vec<(String, pg_sys::Oid)>,
    pub fields: Vec<(String, FieldType)>,
    nodes: Vec<Node>,
    /// For detoasted values and output functions.
    scratch: pg_sys::MemoryContext,
}

impl Shredder {
    /// It must not outlive the current memory context.
    pub fn new(columns: &[OutputColumn], options: TypeOptions) -> Result<Self, OrochiError> {
        let mut planner = Planner { leaves: 0, options, fallbacks: Vec::new() };
        let (nodes, fields) = planner.members(columns, Depth::default())?;
        // SAFETY: there always is a current memory context.
        let scratch = unsafe { new_context(pg_sys::CurrentMemoryContext, c"Orochi COPY row") };
        Ok(Self { fallbacks: planner.fallbacks, fields, nodes, scratch })
    }

    /// An error has the index of its column.
    ///
    /// # Safety
    /// The values must have the types of the columns.
    #[inline]
    pub unsafe fn write(
        &mut self,
        values: &[Datum],
        nulls: &[bool],
        out: &mut Writer,
    ) -> Result<(), (usize, Unwritable)> {
        // SAFETY: each node was planned for its column's type, and the writer copies what it needs from the scratch context.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(self.scratch);
            let mut result = Ok(());
            for (index, ((node, value), is_null)) in self.nodes.iter_mut().zip(values).zip(nulls).enumerate() {
                if let Err(error) = node.write(*value, *is_null, Levels::default(), out) {
                    result = Err((index, error));
                    break;
                }
            }
            pg_sys::MemoryContextSwitchTo(before);
            if !(*self.scratch).isReset {
                pg_sys::MemoryContextReset(self.scratch);
            }
            result
        }
    }
}

fn deeper(levels: Levels) -> Levels {
    Levels { definition: levels.definition + 1, ..levels }
}

impl Node {
    fn set_outer_lists(&mut self, count: u8) {
        match &mut self.shape {
            Shape::Scalar(_) => {}
            Shape::Array(array) => {
                array.outer_lists = count;
                array.element.set_outer_lists(count + array.dimensions as u8);
            }
            Shape::Composite { fields, .. } => fields.iter_mut().for_each(|(_, node)| node.set_outer_lists(count)),
        }
    }

    fn write_absent(&self, levels: Levels, out: &mut Writer) {
        self.leaves.clone().for_each(|leaf| out.absent(leaf, levels));
    }

    /// `levels` are those of its parent.
    ///
    /// # Safety
    /// The value must have the node's type.
    #[inline(always)]
    unsafe fn write(
        &mut self,
        value: Datum,
        is_null: bool,
        levels: Levels,
        out: &mut Writer,
    ) -> Result<(), Unwritable> {
        if is_null {
            self.write_absent(levels, out);
            return Ok(());
        }
        // SAFETY: the shape follows from the type.
        unsafe {
            match &mut self.shape {
                Shape::Scalar(encoder) => encoder.write(value, self.leaves.start, deeper(levels), out),
                Shape::Array(array) => array.write(value, deeper(levels), out),
                Shape::Composite { descriptor, fields } => {
                    write_composite(*descriptor, fields, value, deeper(levels), out)
                }
            }
        }
    }
}

/// # Safety
/// The value must be a row of the descriptor.
#[inline(never)]
unsafe fn write_composite(
    descriptor: pg_sys::TupleDesc,
    fields: &mut [(usize, Node)],
    value: Datum,
    levels: Levels,
    out: &mut Writer,
) -> Result<(), Unwritable> {
    // SAFETY: a detoasted composite is a tuple header, and both vectors have an entry for each attribute.
    unsafe {
        let (row, count) = (pg_sys::pg_detoast_datum(value.cast_mut_ptr()), (*descriptor).natts as usize);
        let mut tuple =
            pg_sys::HeapTupleData { t_len: pgrx::varsize_any(row) as u32, t_data: row.cast(), ..Default::default() };
        let (mut values, mut nulls) = (vec![Datum::null(); count], vec![true; count]);
        pg_sys::heap_deform_tuple(&mut tuple, descriptor, values.as_mut_ptr(), nulls.as_mut_ptr());
        fields.iter_mut().try_for_each(|(index, node)| node.write(values[*index], nulls[*index], levels, out))
    }
}

impl Array {
    /// PostgreSQL neither enforces nor dumps declared dimensions, so the first array with elements decides.
    #[cold]
    fn settle(&mut self, dimensions: usize, out: &mut Writer) -> Result<(), Unwritable> {
        let change = dimensions as isize - self.dimensions as isize;
        (self.dimensions, self.is_settled) = (dimensions, true);
        if change != 0 {
            out.renest(self.element.leaves.start, self.outer_lists, change).map_err(|_| Unwritable::TooDeep)?;
            self.element.set_outer_lists(self.outer_lists + dimensions as u8);
        }
        Ok(())
    }

    /// # Safety
    /// The value must have the planned type.
    #[inline(never)]
    unsafe fn write(&mut self, value: Datum, levels: Levels, out: &mut Writer) -> Result<(), Unwritable> {
        // SAFETY: the lengths and lower bounds follow the header of a detoasted array, which has `count` elements of the planned type.
        unsafe {
            let value = self.cast.as_mut().map_or(value, |cast| {
                pg_sys::FunctionCall3Coll(cast, pg_sys::InvalidOid, value, (-1).into(), true.into())
            });
            let array = pg_sys::pg_detoast_datum(value.cast_mut_ptr()).cast::<pg_sys::ArrayType>();
            let dimensions = (*array).ndim as usize;
            let (lengths, bounds) =
                std::slice::from_raw_parts(array.add(1).cast::<i32>(), 2 * dimensions).split_at(dimensions);
            let ((length, by_value, alignment), mut values, mut nulls, mut count) =
                (self.storage, null_mut(), null_mut(), 0);
            pg_sys::deconstruct_array(
                array,
                (*array).elemtype,
                length.into(),
                by_value,
                alignment,
                &mut values,
                &mut nulls,
                &mut count,
            );
            if count > 0 && !self.is_settled {
                self.settle(dimensions, out)?;
            }
            if count == 0 {
                self.element.write_absent(levels, out);
            } else if dimensions != self.dimensions || bounds.iter().any(|bound| *bound != 1) {
                return Err(Unwritable::ArrayShape);
            }
            let definition = levels.definition + 2 * self.dimensions as u8 - 1;
            for index in 0..count as usize {
                let repetition =
                    if index == 0 { levels.repetition } else { self.outer_lists + advancing_dimension(index, lengths) };
                self.element.write(*values.add(index), *nulls.add(index), Levels { definition, repetition }, out)?;
            }
            Ok(())
        }
    }
}

/// The dimension, from 1, whose subscript increases at an element.
fn advancing_dimension(mut index: usize, lengths: &[i32]) -> u8 {
    let mut dimension = lengths.len();
    while dimension > 1 && index.is_multiple_of(lengths[dimension - 1] as usize) {
        index /= lengths[dimension - 1] as usize;
        dimension -= 1;
    }
    dimension as u8
}

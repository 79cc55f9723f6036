//! Vectorized expression evaluation.
//!
//! An expression is compiled into nodes that process one batch at a time. A node uses a native kernel if the operation
//! and values allow it. Otherwise it calls PostgreSQL's function once per distinct argument, or falls back to
//! PostgreSQL's expression evaluator.
//!
//! A node that can raise an error is evaluated only for the rows that reach it: the second operand of AND for rows that
//! pass the first, and a CASE branch for rows that take it.

mod bins;
mod blend;
mod call;
mod compile;
mod compile_calls;
mod datums;
mod decimal_list;
mod dictionary;
mod function;
pub(super) mod json_access;
mod kernels;
mod logic;
mod membership;
mod native;
mod partial_read;
pub(super) mod plain;
mod random;
mod result_cache;
mod rewrite;
mod row_by_row;
mod subcolumns;
mod toast;

use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
pub use bins::{is_date_bin, length as interval_length};
use call::Call;
pub use compile::{Compiler, is_native_comparison};
pub use datums::{Datums, Gatherer, VARLENA, base_type, kind_of, kinds_of, too_large};
use function::Function;
use kernels::numerics::{summands, unpacked};
use logic::Connective;
use membership::Membership;
use native::{CompareAs, Native};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use partial_read::PartialRead;
pub use partial_read::{partly_read_columns, returned_columns};
pub use plain::plain;
pub use random::needs_row_order;
pub use rewrite::substitute;
use row_by_row::RowByRow;
use std::rc::Rc;
pub use subcolumns::{FieldRead, FieldValues};

/// A node stops adding values to its result beyond this size, and is evaluated for fewer rows at a time.
const MAX_RESULT_BYTES: usize = 4 << 20;

/// Why an evaluation ended without a result.
enum Stop {
    /// The values of several rows exceed [`MAX_RESULT_BYTES`].
    TooLarge,
    Failed(OrochiError),
}

impl From<OrochiError> for Stop {
    fn from(error: OrochiError) -> Self {
        Self::Failed(error)
    }
}

impl Stop {
    fn into_error(self) -> OrochiError {
        match self {
            Self::TooLarge => too_large(),
            Self::Failed(error) => error,
        }
    }
}

/// The source of a program's input columns.
pub trait Input {
    /// The length of the batch, including unselected rows.
    fn len(&self) -> usize;
    /// An input column.
    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError>;
    /// A part of a `jsonb` column, for some rows.
    fn field(&mut self, read: &FieldRead, _rows: &Selection) -> Result<FieldValues, OrochiError> {
        Ok(read.without_subcolumns())
    }
}

/// An operation on other nodes of the program.
enum Op {
    Input(usize),
    /// An input that may be TOASTed.
    Detoast(usize),
    PartialRead(Box<PartialRead>),
    Field(Box<FieldRead>),
    /// The same for all rows of a scan.
    Same(RowByRow),
    Call(Box<Call>, Vec<usize>),
    Connect(Connective, Vec<usize>),
    Not(usize),
    /// IS TRUE, IS FALSE or, without a value, IS NULL; IS NOT if the flag is false.
    Is(Option<bool>, bool, usize),
    /// Two operands and their equality.
    IsDistinct([usize; 3]),
    NullIf([usize; 3]),
    /// Conditions with their results, and what else.
    Case(Vec<(usize, usize)>, Option<usize>),
    /// The first that is not NULL.
    Coalesce(Vec<usize>),
    Among(Box<Membership>, usize),
    /// By PostgreSQL, from the values of these inputs.
    RowByRow(Vec<usize>, Function),
}

struct Node {
    op: Op,
    kind: Kind,
    /// Its values in this batch, and for which rows.
    known: Option<(Selection, Rc<Column>)>,
    /// The values are the same in all batches of a scan.
    is_stable: bool,
    /// How many rows it is evaluated for at once, as a root.
    max_rows: usize,
}

/// Expressions that share what they have in common.
#[derive(Default)]
pub struct Program {
    nodes: Vec<Node>,
}

/// An expression of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Root(usize);

impl Program {
    /// Releases the values of a batch. Call it before reading the next one, which can then reuse the memory.
    pub fn release_batch(&mut self) {
        for node in &mut self.nodes {
            node.max_rows = (node.max_rows + node.max_rows / 8 + 1).min(MAX_ROWS);
            if !node.is_stable {
                node.known = None;
            }
        }
    }

    /// Also discards the values that are constant within a scan.
    pub fn restart(&mut self) {
        for node in &mut self.nodes {
            node.known = None;
            match &mut node.op {
                Op::Among(membership, _) => membership.restart(),
                Op::Call(call, _) => call.cache.clear(),
                _ => {}
            }
        }
    }

    /// Values of an expression for rows of the batch.
    pub fn evaluate(&mut self, root: Root, rows: &Selection, input: &mut dyn Input) -> Result<Rc<Column>, OrochiError> {
        let (mut remaining, mut parts) = (*rows, Vec::new());
        while parts.is_empty() || !remaining.is_empty() {
            let mut slice = remaining;
            let column = self.evaluate_prefix(root, &mut slice, input)?;
            if slice == *rows {
                return Ok(column);
            }
            remaining = remaining.and_not(&slice);
            parts.push((slice, column));
        }
        blend::blend_within(self.nodes[root.0].kind, &parts, input.len(), usize::MAX).map_err(Stop::into_error)
    }

    /// Like [`Self::evaluate`], which bounds only intermediate values, but also bounds the result: `rows` shrinks to the first rows that fit, at least one.
    pub fn evaluate_prefix(
        &mut self,
        root: Root,
        rows: &mut Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, OrochiError> {
        self.bounded(root, rows, &mut |program, rows| program.value(root.0, rows, input))
    }

    /// [`Self::evaluate_prefix`] for a target list. Also returns the rows that remain for a further batch.
    pub fn project(
        &mut self,
        roots: &[Root],
        rows: &mut Selection,
        input: &mut dyn Input,
    ) -> Result<(Vec<Rc<Column>>, Selection), OrochiError> {
        let all = *rows;
        let columns = roots.iter().map(|root| self.evaluate_prefix(*root, rows, input)).collect::<Result<_, _>>()?;
        Ok((columns, all.and_not(rows)))
    }

    /// [`Self::evaluate_prefix`] for a column that only `sum` and `avg` read.
    pub fn evaluate_summands(
        &mut self,
        root: Root,
        rows: &mut Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, OrochiError> {
        summands(
            self.bounded(root, rows, &mut |program, rows| program.packed_value(root.0, rows, input))?,
            self.nodes[root.0].kind,
        )
    }

    fn bounded(
        &mut self,
        root: Root,
        rows: &mut Selection,
        value: &mut impl FnMut(&mut Self, &Selection) -> Result<Rc<Column>, Stop>,
    ) -> Result<Rc<Column>, OrochiError> {
        loop {
            let max_rows = self.nodes[root.0].max_rows;
            if max_rows < MAX_ROWS {
                crate::pg::check_for_interrupts();
                let end = rows.iter().nth(max_rows).unwrap_or(MAX_ROWS);
                *rows = rows.and(&Selection::first(end));
            }
            match value(self, rows) {
                Err(Stop::TooLarge) if rows.count() > 1 => self.nodes[root.0].max_rows = rows.count().div_ceil(4),
                result => return result.map_err(Stop::into_error),
            }
        }
    }

    /// Removes the rows for which a condition is not true.
    pub fn filter(&mut self, root: Root, rows: &mut Selection, input: &mut dyn Input) -> Result<(), OrochiError> {
        if rows.is_empty() {
            return Ok(());
        }
        let passing = match self.compare_input(root, rows, input)? {
            Some(passing) => passing,
            None => self.evaluate(root, rows, input)?.true_rows(),
        };
        *rows = rows.and(&passing);
        Ok(())
    }

    /// The most common filter, a comparison of a numeric input with a constant, takes less time than building its result column would.
    /// `None` for other conditions, and until the constant has been evaluated.
    fn compare_input(
        &self,
        root: Root,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Option<Selection>, OrochiError> {
        let Op::Call(call, arguments) = &self.nodes[root.0].op else { return Ok(None) };
        let (Some(Native::Compare(comparison, way)), [left, right]) = (call.shortcuts.native, &arguments[..]) else {
            return Ok(None);
        };
        let (Op::Input(number), Node { is_stable: true, known: Some((_, constant)), .. }) =
            (&self.nodes[*left].op, &self.nodes[*right])
        else {
            return Ok(None);
        };
        if matches!(way, CompareAs::Content | CompareAs::Padded) || constant.is_null(0) {
            return Ok(None);
        }
        let column = input.column(*number)?;
        let present = rows.and_not(&column.null_rows());
        Ok(way.compare(comparison, &column, constant, &present, input.len()).map(|passing| passing.and(&present)))
    }

    fn value(&mut self, index: usize, rows: &Selection, input: &mut dyn Input) -> Result<Rc<Column>, Stop> {
        let column = unpacked(self.packed_value(index, rows, input)?, self.nodes[index].kind)?;
        if let Some((_, known)) = &mut self.nodes[index].known {
            known.clone_from(&column);
        }
        Ok(column)
    }

    /// Numerics may be in the packed form that only [`kernels::numerics`] reads.
    fn packed_value(&mut self, index: usize, rows: &Selection, input: &mut dyn Input) -> Result<Rc<Column>, Stop> {
        if let Some((known_rows, column)) = &self.nodes[index].known
            && rows.and_not(known_rows).is_empty()
        {
            return Ok(column.clone());
        }
        // The node is put back when its values are there; the tree has no cycles.
        let placeholder = Op::Input(usize::MAX);
        let mut op = std::mem::replace(&mut self.nodes[index].op, placeholder);
        let result = self.compute(&mut op, index, rows, input);
        self.nodes[index].op = op;
        let column = result?;
        let known_rows = if column.same { Selection::first(MAX_ROWS) } else { *rows };
        self.nodes[index].known = Some((known_rows, column.clone()));
        Ok(column)
    }

    fn compute(
        &mut self,
        op: &mut Op,
        index: usize,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Rc<Column>, Stop> {
        stack::check_depth();
        let kind = self.nodes[index].kind;
        Ok(match op {
            Op::Input(number) => input.column(*number)?,
            Op::Detoast(number) => toast::detoast(input.column(*number)?, rows, input.len())?,
            Op::PartialRead(read) => self.read_partly(read, kind, rows, input)?,
            Op::Field(read) => self.field(read, kind, rows, input)?,
            Op::Same(expression) => Rc::new(expression.same(kind)?),
            Op::Call(call, arguments) => {
                let value = if call.shortcuts.accepts_packed { Self::packed_value } else { Self::value };
                let columns = arguments
                    .iter()
                    .map(|argument| value(self, *argument, rows, input))
                    .collect::<Result<Vec<_>, _>>()?;
                call.evaluate(&columns, rows, input.len())?
            }
            Op::Connect(connective, conditions) => self.connect(*connective, conditions, rows, input)?,
            Op::Not(condition) => {
                let value = self.value(*condition, rows, input)?;
                let (yes, nulls) = (value.true_rows(), value.null_rows());
                Rc::new(Column::truth(rows.and_not(&yes).and_not(&nulls), nulls))
            }
            Op::IsDistinct(nodes) => self.is_distinct(*nodes, rows, input)?,
            Op::NullIf(nodes) => self.null_if(*nodes, kind, rows, input)?,
            Op::Is(value, wanted, argument) => {
                let column = match self.nodes[*argument].op {
                    Op::Detoast(number) => input.column(number)?,
                    _ => self.value(*argument, rows, input)?,
                };
                let matching = match value {
                    None => column.null_rows(),
                    Some(true) => column.true_rows(),
                    Some(false) => rows.and_not(&column.true_rows()).and_not(&column.null_rows()),
                };
                let found = if *wanted { rows.and(&matching) } else { rows.and_not(&matching) };
                Rc::new(Column::truth(found, Selection::none()))
            }
            Op::Case(branches, otherwise) => self.case(branches, *otherwise, kind, rows, input)?,
            Op::Coalesce(choices) => self.coalesce(choices, kind, rows, input)?,
            Op::Among(membership, argument) => {
                let value = self.value(*argument, rows, input)?;
                Rc::new(membership.evaluate(&value, rows)?)
            }
            Op::RowByRow(inputs, function) => {
                let columns = inputs.iter().map(|number| input.column(*number)).collect::<Result<Vec<_>, _>>()?;
                Rc::new(function.call(&columns, kind, rows, input.len())?)
            }
        })
    }
}

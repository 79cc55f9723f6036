//! Builds one row of the target from the fields and metadata of a message.

use super::debezium::Change;
use super::mapping::{Assignment, Formula, Mapping, Metadata, Variable};
use super::{epoch, logical_types};
use crate::pg::check_for_interrupts;
use crate::pg::executor::row_feed::{Cell, Evaluator};
use crate::pipelines::message::{Input, LoadError, NOT_NULL_VIOLATION};
use crate::pipelines::write::Changes;
use orochi_formats::{Row, Value};
use std::borrow::Cow;

/// The memory for the rows of one message.
const MAX_MESSAGE_ROW_BYTES: usize = 128 << 20;
const LIMIT_EXCEEDED: &str = "54000";

/// The step in progress, with its label. It explains an error that PostgreSQL raises.
#[derive(Clone, Copy)]
pub enum Step<'a> {
    Parsing,
    Input(&'a str),
    Expression(&'a str),
}

pub enum Values<'a, 'row> {
    Fields(&'a mut Row<'row>),
    /// A tombstone's plain key, which stands for the only field that is read.
    Key(&'a str),
}

/// Everything that variables are read from.
pub struct Record<'a, 'row> {
    pub input: &'a Input<'a>,
    pub values: Values<'a, 'row>,
    pub change: Option<&'a Change<'a>>,
    /// Only the fields of the key are meaningful.
    pub is_delete: bool,
}

impl Record<'_, '_> {
    #[inline(always)]
    fn field(&mut self, variable: &Variable) -> Result<Value<'_>, Box<LoadError>> {
        Ok(match (&mut self.values, variable.slot) {
            (Values::Fields(row), Some(slot)) => row.value(slot)?,
            (Values::Key(key), Some(_)) => Value::Text(key),
            (_, None) => Value::Null,
        })
    }

    fn text(&mut self, variable: &Variable) -> Result<Option<Cow<'_, str>>, Box<LoadError>> {
        let input = self.input;
        Ok(match variable.metadata {
            Some(Metadata::Source) => Some(input.source.into()),
            Some(Metadata::Partition) => input.partition.map(|partition| partition.to_string().into()),
            Some(Metadata::Offset) => Some(input.position.to_string().into()),
            Some(Metadata::Timestamp) => input.timestamp.map(|time| epoch::timestamp(i128::from(time) * 1000).into()),
            Some(Metadata::Key) => input.key.map(key_text).transpose()?,
            Some(Metadata::KeyBytes) => input.key.map(|key| logical_types::bytea(key).into()),
            Some(Metadata::Op) => {
                Some(self.change.map_or(if self.is_delete { "d" } else { "c" }, |change| change.op).into())
            }
            Some(Metadata::Envelope) => self.change.map(|change| change.envelope.into()),
            None => match self.field(variable)? {
                Value::Text(text) => {
                    Some(variable.coercion.apply(text).map_err(|error| error.within(&variable.label))?)
                }
                Value::Missing | Value::Null => None,
            },
        })
    }

    /// Whether a variable may depend on a value that Debezium has left out.
    fn is_unavailable(&mut self, variable: &Variable) -> bool {
        variable.is_whole_message() || matches!(self.field(variable), Ok(Value::Missing))
    }
}

/// A message key as a string. One that is a JSON string loses its quotes.
pub fn key_text(key: &[u8]) -> Result<Cow<'_, str>, Box<LoadError>> {
    let unquoted = key.starts_with(b"\"").then(|| serde_json::from_slice::<String>(key).ok()).flatten();
    let text = unquoted.map(Cow::Owned).or_else(|| std::str::from_utf8(key).ok().map(Cow::Borrowed));
    text.filter(|text| !text.contains('\0'))
        .ok_or_else(|| LoadError::invalid("the message key is not UTF-8 text: use _key_bytes in option \"mapping\""))
}

pub struct RowBuilder<'a, 'm> {
    pub mapping: &'m Mapping<'m>,
    pub changes: &'a mut Changes<'m>,
    pub step: &'a mut Step<'m>,
    pub evaluator: Evaluator,
    /// The size of `changes` before the current message.
    pub bytes_before: usize,
}

impl<'m> RowBuilder<'_, 'm> {
    /// Appends the record's row unless the filter drops it. An error may leave an incomplete row.
    pub fn add(&mut self, mut record: Record) -> Result<(), Box<LoadError>> {
        let (mapping, record) = (self.mapping, &mut record);
        check_for_interrupts();
        self.evaluator.reset();
        let is_delete = match &mapping.delete_when {
            Some(condition) if !record.is_delete => self.is_true(condition, record)?,
            _ => record.is_delete,
        };
        if let Some(filter) = &mapping.filter {
            let is_known =
                |index: &usize| mapping.variables[*index].slot.is_none() || mapping.key_variables.contains(index);
            if (!is_delete || filter.expression.variables.iter().all(is_known)) && !self.is_true(filter, record)? {
                return Ok(());
            }
        }
        let (row, key) = (self.changes.push(is_delete), &mapping.target.key);
        let is_partial = !key.is_empty() && record.change.is_some_and(|change| change.is_partial);
        for (column, assignment) in mapping.assignments.iter().enumerate() {
            let is_unavailable = |index: &usize| record.is_unavailable(&mapping.variables[*index]);
            let is_omitted = is_delete || is_partial && assignment.variables().iter().any(is_unavailable);
            if !is_omitted || key.contains(&column) {
                self.assign(row, column, assignment, record)?;
            }
        }
        *self.step = Step::Parsing;
        self.check(row)
    }

    #[inline]
    fn assign(
        &mut self,
        row: usize,
        column: usize,
        assignment: &'m Assignment,
        record: &mut Record,
    ) -> Result<(), Box<LoadError>> {
        match assignment {
            Assignment::Variable(index) => {
                let variable = &self.mapping.variables[*index];
                let text = match record.field(variable)? {
                    Value::Missing => return Ok(()),
                    Value::Null => None,
                    Value::Text(text) => {
                        Some(variable.coercion.apply(text).map_err(|error| error.within(&variable.label))?)
                    }
                };
                *self.step = Step::Input(&variable.label);
                let value = self.evaluator.convert(&self.mapping.target.columns[column].kind, text.as_deref());
                self.changes.rows.set(row, column, value);
            }
            Assignment::Formula(formula) => {
                self.bind(formula, record)?;
                self.changes.rows.set(row, column, self.evaluator.evaluate(&formula.expression));
            }
            Assignment::Default => {}
        }
        Ok(())
    }

    fn check(&self, row: usize) -> Result<(), Box<LoadError>> {
        let (cells, target) = (self.changes.rows.cells(row), self.mapping.target);
        if let Some(column) = target.key.iter().find(|column| cells[**column] != Cell::Value) {
            let name = &target.columns[*column].name;
            return Err(LoadError::rejected(NOT_NULL_VIOLATION, format!("key column \"{name}\" is null or missing")));
        }
        if cells.iter().all(|cell| *cell == Cell::Missing) {
            return Err(LoadError::invalid("the message has no field for any column of the target"));
        }
        if self.changes.rows.bytes() - self.bytes_before > MAX_MESSAGE_ROW_BYTES {
            let limit = MAX_MESSAGE_ROW_BYTES >> 20;
            return Err(LoadError::rejected(
                LIMIT_EXCEEDED,
                format!("the rows of the message need more than {limit} MB"),
            ));
        }
        Ok(())
    }

    fn is_true(&mut self, condition: &'m Formula, record: &mut Record) -> Result<bool, Box<LoadError>> {
        self.bind(condition, record)?;
        Ok(self.evaluator.is_true(&condition.expression))
    }

    fn bind(&mut self, formula: &'m Formula, record: &mut Record) -> Result<(), Box<LoadError>> {
        for &index in &formula.expression.variables {
            if !self.evaluator.is_bound(index) {
                let variable = &self.mapping.variables[index];
                *self.step = Step::Input(&variable.label);
                self.evaluator.bind(index, &variable.kind, record.text(variable)?.as_deref());
            }
        }
        *self.step = Step::Expression(&formula.label);
        Ok(())
    }
}

//! Builds one row of the target from the fields and metadata of a message.

use super::debezium::Change;
use super::fidelity::Fidelity;
use super::mapping::{Assignment, Formula, Mapping, Metadata, Variable};
use crate::pg::check_for_interrupts;
use crate::pipelines::message::{FEATURE_NOT_SUPPORTED, Input, LoadError, NO_DATA, NOT_NULL_VIOLATION};
use crate::pipelines::sys::row_feed::{Cell, Evaluator};
use crate::pipelines::write::{Changes, Event, OnAmbiguousNull, OnTruncate, Op};
use orochi_formats::change::{Placeholder, Version};
use orochi_formats::typed::{bytea, epoch};
use orochi_formats::{Malformed, Row, Value};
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
            (Values::Fields(row), Some(slot)) => {
                row.convert(slot, &variable.converter).map_err(|error| labeled(error, variable))?
            }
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
            Some(Metadata::KeyBytes) => input.key.map(|key| bytea(key).into()),
            Some(Metadata::Op) => {
                Some(self.change.map_or(if self.is_delete { "d" } else { "c" }, |change| change.op).into())
            }
            Some(Metadata::Envelope) => self.change.map(|change| change.envelope.into()),
            Some(Metadata::Headers) => (!input.headers.is_empty()).then(|| String::from_utf8_lossy(input.headers)),
            None => match self.field(variable)? {
                Value::Text(text) => Some(text.into()),
                Value::Missing | Value::Null => None,
            },
        })
    }

    /// Whether a variable contains the placeholder of an unchanged TOAST value.
    fn is_unavailable(&self, variable: &Variable, placeholder: &Placeholder) -> bool {
        let (Values::Fields(row), Some(slot)) = (&self.values, variable.slot) else { return false };
        row.has_placeholder(slot, placeholder)
    }

    fn event(&self, op: Op) -> Event {
        let Input { source, position, timestamp, .. } = *self.input;
        Event {
            op,
            version: self.change.map_or_else(
                || Version::default().delivered(source, position, timestamp),
                |change| change.version.clone(),
            ),
            table: self.change.map(|change| change.table),
            is_key_change: self.change.is_some_and(|change| change.is_key_change),
            unavailable: Vec::new(),
            doubtful: Vec::new(),
        }
    }
}

#[cold]
pub fn labeled(error: Malformed, variable: &Variable) -> Box<LoadError> {
    match error {
        Malformed::Conversion { .. } | Malformed::Cast { .. } => Box::<LoadError>::from(error).within(&variable.label),
        _ => error.into(),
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
    pub fidelity: &'a mut Fidelity<'m>,
    pub evaluator: Evaluator,
    /// The variables of the current record that have placeholders.
    pub unavailable: Vec<usize>,
    /// The size of `changes` before the current message.
    pub bytes_before: usize,
}

impl<'m> RowBuilder<'_, 'm> {
    /// Appends the record's row unless the filter drops it. An error may leave an incomplete row.
    pub fn add(&mut self, mut record: Record) -> Result<(), Box<LoadError>> {
        let (mapping, record) = (self.mapping, &mut record);
        check_for_interrupts();
        self.evaluator.reset();
        if let Some(placeholder) = &mapping.config.placeholder {
            // A change log keeps the placeholders in the whole message.
            let is_unavailable = |variable: &Variable| {
                (mapping.config.is_upsert || !variable.is_whole_message())
                    && record.is_unavailable(variable, placeholder)
            };
            self.unavailable =
                (0..mapping.variables.len()).filter(|index| is_unavailable(&mapping.variables[*index])).collect();
        }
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
        let mut omitted = Vec::new();
        for (column, assignment) in mapping.assignments.iter().enumerate() {
            if is_delete && !key.contains(&column) {
                continue;
            }
            if !self.unavailable.is_empty() && self.omits(column, assignment) {
                omitted.push(column);
            } else {
                self.assign(row, column, assignment, record)?;
            }
        }
        if !key.is_empty() {
            self.describe(row, record, omitted);
        }
        *self.step = Step::Parsing;
        self.check(row)
    }

    /// Whether a column gets no value because of a placeholder.
    fn omits(&mut self, column: usize, assignment: &Assignment) -> bool {
        let (Mapping { variables, key_variables, target, .. }, inputs) = (self.mapping, assignment.variables());
        if !inputs.iter().any(|index| self.unavailable.contains(index)) {
            return false;
        } else if target.key.is_empty() || target.key.contains(&column) {
            return matches!(assignment, Assignment::Variable(_));
        }
        let may_have_changed = |index: &usize| {
            variables[*index].is_whole_message() || !self.unavailable.contains(index) && !key_variables.contains(index)
        };
        if inputs.iter().any(may_have_changed) {
            self.fidelity.note_stale(&target.columns[column].name);
        }
        true
    }

    /// Adds the event of an upserted or deleted row.
    fn describe(&mut self, row: usize, record: &Record, unavailable: Vec<usize>) {
        let op = match (self.changes.is_delete(row), record.change) {
            (true, None) if record.is_delete => Op::Tombstone,
            (true, _) => Op::Delete,
            (false, Some(change)) if change.op == "c" || change.is_key_change => Op::Create,
            (false, _) => Op::Update,
        };
        let mut event = Event { unavailable, ..record.event(op) };
        // With REPLICA IDENTITY FULL, there is an old row, from which Debezium takes unchanged values.
        if self.mapping.config.on_ambiguous_null != OnAmbiguousNull::Apply
            && record.change.is_some_and(|change| change.is_postgres && change.op != "r" && change.before.is_none())
        {
            let cells = self.changes.rows.cells(row);
            event.doubtful.extend(self.fidelity.without_placeholder().filter(|column| cells[*column] == Cell::Null));
        }
        self.changes.events.push(event);
    }

    /// Appends a TRUNCATE event, as a row without values.
    pub fn truncate(&mut self, mut record: Record) -> Result<(), Box<LoadError>> {
        let Mapping { config, filter, variables, .. } = self.mapping;
        self.evaluator.reset();
        let uses_only_metadata =
            |filter: &&Formula| filter.expression.variables.iter().all(|index| variables[*index].slot.is_none());
        let passes =
            filter.as_ref().filter(uses_only_metadata).map(|filter| self.is_true(filter, &mut record)).transpose()?;
        *self.step = Step::Parsing;
        if passes == Some(false) || config.on_truncate == OnTruncate::Ignore {
            return Ok(());
        } else if config.on_truncate == OnTruncate::Reject {
            return Err(LoadError::rejected(
                FEATURE_NOT_SUPPORTED,
                "the TRUNCATE event is not applied: see options \"mode\" and \"on_truncate\"",
            ));
        }
        self.changes.push(true);
        self.changes.events.push(record.event(Op::Truncate));
        Ok(())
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
                    Value::Text(text) => Some(text),
                };
                *self.step = Step::Input(&variable.label);
                let value = self.evaluator.convert(&self.mapping.target.columns[column].kind, text);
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
        let result = self.evaluator.test(&condition.expression);
        if result.is_none()
            && !record.is_delete
            && condition.expression.variables.iter().any(|index| self.is_unknown(*index))
        {
            return Err(LoadError::rejected(
                NO_DATA,
                "the condition depends on an unchanged TOAST value, which the event omits",
            )
            .with_detail("Set REPLICA IDENTITY FULL on the source table.")
            .within(&condition.label));
        }
        Ok(result == Some(true))
    }

    /// Whether expressions see a variable as NULL because of a placeholder.
    fn is_unknown(&self, variable: usize) -> bool {
        self.unavailable.contains(&variable) && !self.mapping.variables[variable].is_whole_message()
    }

    fn bind(&mut self, formula: &'m Formula, record: &mut Record) -> Result<(), Box<LoadError>> {
        for &index in &formula.expression.variables {
            if !self.evaluator.is_bound(index) {
                let variable = &self.mapping.variables[index];
                *self.step = Step::Input(&variable.label);
                let text = if self.is_unknown(index) { None } else { record.text(variable)? };
                self.evaluator.bind(index, &variable.kind, text.as_deref());
            }
        }
        *self.step = Step::Expression(&formula.label);
        Ok(())
    }
}

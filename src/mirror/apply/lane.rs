//! Turns the messages of one table into a [`Batch`].

use super::batch::Batch;
use super::line;
use super::write::Writer;
use crate::mirror::catalog::Table;
use crate::mirror::errors;
use crate::mirror::schema::{Definition, diff};
use crate::mirror::source::pgoutput::{Attribute, Change, Field};
use crate::mirror::target::Target;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode;

/// The errors of rows that were valid only between two DDL statements.
const MISFITS: [PgSqlErrorCode; 5] = [
    PgSqlErrorCode::ERRCODE_CHECK_VIOLATION,
    PgSqlErrorCode::ERRCODE_EXCLUSION_VIOLATION,
    PgSqlErrorCode::ERRCODE_INVALID_TEXT_REPRESENTATION,
    PgSqlErrorCode::ERRCODE_NOT_NULL_VIOLATION,
    PgSqlErrorCode::ERRCODE_UNIQUE_VIOLATION,
];

/// Where a stored column's value comes from.
enum Input {
    Field(usize),
    /// The message is older than the column.
    Missing(Option<String>),
}

pub struct Lane {
    /// With the definition at the end of the stream.
    pub table: Table,
    /// The definition at its start, if DDL may have happened in between.
    earlier: Option<Definition>,
    /// Some partitions will be copied again, so their rows may be missing or left over.
    is_damaged: bool,
    key: Vec<usize>,
    /// Empty until the first Relation message.
    inputs: Vec<Input>,
    width: usize,
    pub batch: Batch,
    /// The changes cannot be applied, and are ignored.
    pub needs_copy: bool,
}

impl Lane {
    pub fn new(table: Table, earlier: Option<Definition>, is_damaged: bool) -> Self {
        let (key, batch) = (table.definition.key_positions(), Batch::default());
        Self { table, earlier, is_damaged, key, inputs: Vec::new(), width: 0, batch, needs_copy: false }
    }

    /// Takes a Relation message.
    pub fn describe(&mut self, sent: &[Attribute]) {
        let new = &self.table.definition;
        let is_usable = |numbers: &Vec<i16>| {
            numbers.iter().zip(sent).all(|(number, attribute)| {
                let identifies = new.key.is_empty() || new.key.contains(number);
                let has_name = || new.column(*number).is_some_and(|column| column.name == attribute.name);
                (attribute.is_key || !identifies) && (self.earlier.is_some() || has_name())
            })
        };
        let Some(numbers) = diff::column_numbers(self.earlier.as_ref().unwrap_or(new), new, sent).filter(is_usable)
        else {
            return self.needs_copy = true;
        };
        self.width = sent.len();
        self.inputs = Vec::from_iter(new.stored().map(|column| {
            let position = numbers.iter().position(|number| *number == column.number);
            position.map_or_else(|| Input::Missing(column.missing_value.clone()), Input::Field)
        }));
    }

    /// A partition that neither definition has was dropped in between, and nothing tells which rows it had.
    pub fn check_partition(&mut self, oid: u32) {
        let mut known = self.earlier.iter().chain([&self.table.definition]).flat_map(|it| &it.partitions);
        self.needs_copy |= self.table.definition.is_partitioned && !known.any(|partition| partition.oid == oid);
    }

    pub fn add(&mut self, change: Change) {
        match change {
            _ if self.needs_copy => {}
            Change::Insert(new) => self.change(None, Some(&new)),
            Change::Delete(old) => self.change(Some(&old), None),
            Change::Update { old: None, .. } if self.key.is_empty() => self.needs_copy = true,
            Change::Update { old: None, new } => self.change(Some(&new), Some(&new)),
            Change::Update { old: Some(old), mut new } => {
                for (new, old) in
                    new.iter_mut().zip(&old).filter(|pair| matches!(pair, (Field::Unchanged, Field::Text(_))))
                {
                    *new = *old;
                }
                self.change(Some(&old), Some(&new));
            }
        }
    }

    fn change(&mut self, old: Option<&[Field]>, new: Option<&[Field]>) {
        if self.inputs.is_empty() || old.iter().chain(&new).any(|tuple| tuple.len() != self.width) {
            errors::protocol(format!("A row of table {} has the wrong number of columns.", self.table.source)).raise();
        }
        if self.key.is_empty() {
            for (tuple, copies) in [old.zip(Some(-1)), new.zip(Some(1))].into_iter().flatten() {
                let line = self.encode(tuple, 0..self.inputs.len());
                self.needs_copy |= line::has_unchanged(&line);
                self.batch.count(&line, copies);
            }
            return;
        }
        let [old_key, new_key] = [old, new].map(|tuple| self.copied_key(tuple?));
        let Some((new, key)) = new.zip(new_key) else {
            return old_key.iter().for_each(|key| _ = self.batch.delete(key));
        };
        let line = self.encode(new, 0..self.inputs.len());
        // The row may come from a part of the table that is not copied yet.
        self.needs_copy |= line::has_unchanged(if old_key.is_some() { &key } else { &line });
        let (line, origin) = match &old_key {
            Some(old_key) => self.batch.supersede(old_key, line),
            None => (line, None),
        };
        if self.is_damaged {
            self.batch.delete(&key);
        }
        // The source was without its unique key for a while.
        self.needs_copy |= !self.batch.insert(&key, &line, origin);
    }

    /// `None` if the initial copy has not reached the row.
    fn copied_key(&self, tuple: &[Field]) -> Option<String> {
        let key = self.encode(tuple, self.key.iter().copied());
        let first = || line::fields(&key).next().and_then(|field| field.parse::<i64>().ok());
        self.table.copied_through.is_none_or(|last| first() <= Some(last)).then_some(key)
    }

    fn encode(&self, tuple: &[Field], columns: impl Iterator<Item = usize> + Clone) -> String {
        line::encode(columns.map(|column| match &self.inputs[column] {
            Input::Field(position) => tuple[*position],
            Input::Missing(value) => value.as_deref().map_or(Field::Null, Field::Text),
        }))
    }

    pub fn flush(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if !batch.is_empty() && !self.needs_copy {
            let (definition, is_damaged) = (&self.table.definition, self.is_damaged);
            let write = || Target::write(&self.table, |target| Writer { target, definition, is_damaged }.write(batch));
            let is_altered =
                self.earlier.as_ref().is_some_and(|it| it.version.fingerprint != definition.version.fingerprint);
            let is_written =
                if is_altered { subtransaction::catch_any(&MISFITS, write).unwrap_or(false) } else { write() };
            self.needs_copy = !is_written;
        }
    }
}

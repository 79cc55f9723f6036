//! Turns messages into typed rows, without writing them.
//!
//! Input functions and expressions run in a subtransaction, and the rows are kept outside it. An error therefore costs one
//! rollback, after which the next message continues. This needs no soft errors, so it covers PostgreSQL 15 and every type.

mod coercion;
mod column_type;
mod config;
mod debezium;
mod epoch;
mod logical_types;
mod mapping;
mod row;

pub use column_type::column_type;
pub use config::Config;
pub use mapping::Mapping;

use super::message::{INSUFFICIENT_PRIVILEGE, Input, LoadError, Outcome, Scope};
use super::source::Payload;
use super::write::Changes;
use crate::pg::executor::row_feed::{self, Evaluator};
use debezium::Event;
use orochi_formats::{Field, Fields, Kind, Layout, Parser, Selector};
use row::{Record, RowBuilder, Step, Values};
use std::rc::Rc;

/// No further message is transformed once the rows need this much memory.
const MAX_BATCH_BYTES: usize = 32 << 20;
/// What casts to tsvector, ltree and jsonpath raise for bad input.
const SYNTAX_ERROR: &str = "42601";

pub struct Transformed<'m> {
    pub changes: Changes<'m>,
    /// For a prefix of the messages.
    pub outcomes: Vec<Outcome>,
    /// The error of the message after that prefix, if it does not make a dead letter.
    pub obstacle: Option<Box<LoadError>>,
}

pub fn transform<'m>(mapping: &'m Mapping<'m>, inputs: &[Input]) -> Transformed<'m> {
    let (mut changes, mut outcomes) = (Changes::new(mapping.target), Vec::with_capacity(inputs.len()));
    let mut reader = Reader::new(mapping);
    // A rollback must not undo what expressions have written for earlier messages.
    let step_size = if mapping.formulas().any(|formula| formula.expression.may_write()) { 1 } else { inputs.len() };
    let variables = if mapping.formulas().next().is_some() { mapping.variables.len() } else { 0 };
    while outcomes.len() < inputs.len() && changes.rows.bytes() < MAX_BATCH_BYTES {
        let (mut step, mut first_row) = (Step::Parsing, changes.rows.len());
        let result = row_feed::isolated(|| {
            let evaluator = Evaluator::new(variables);
            let mut builder =
                RowBuilder { mapping, changes: &mut changes, step: &mut step, evaluator, bytes_before: 0 };
            for input in inputs[outcomes.len()..].iter().take(step_size) {
                builder.bytes_before = builder.changes.rows.bytes();
                if builder.bytes_before >= MAX_BATCH_BYTES {
                    break;
                }
                reader.read(input, &mut builder)?;
                outcomes.push(Ok(first_row..builder.changes.rows.len()));
                first_row = builder.changes.rows.len();
            }
            Ok(())
        });
        if let Err(error) = result.unwrap_or_else(|failure| Err(explain(failure.into(), step))) {
            changes.truncate(first_row);
            if error.scope != Scope::Message || outcomes.len() == inputs.len() {
                return Transformed { changes, outcomes, obstacle: Some(error) };
            }
            outcomes.push(Err(error));
        }
    }
    Transformed { changes, outcomes, obstacle: None }
}

/// Input functions report bad values with all kinds of SQLSTATEs, so the step decides.
fn explain(error: Box<LoadError>, step: Step) -> Box<LoadError> {
    let (label, is_bad_value) = match step {
        Step::Parsing => return error,
        Step::Input(label) => (label, error.scope != Scope::Server && error.sqlstate != INSUFFICIENT_PRIVILEGE),
        Step::Expression(label) => (label, error.sqlstate == SYNTAX_ERROR),
    };
    if is_bad_value { error.with_scope(Scope::Message) } else { error }.within(label)
}

/// Finds the records in messages.
struct Reader {
    records: RecordReader,
    /// Splits a message into Debezium events.
    events: Option<Parser>,
}

struct RecordReader {
    parser: Parser,
    decoder: debezium::Decoder,
    row_layout: Layout,
    key_layout: Layout,
}

impl Reader {
    fn new(mapping: &Mapping) -> Self {
        let events = mapping.config.is_debezium.then(|| {
            let whole = Field { name: "event".into(), selector: Selector::Path(Vec::new()), kind: Kind::Json };
            Parser::new(Rc::new(Fields::new(vec![whole], true)))
        });
        let records = RecordReader {
            parser: Parser::new(mapping.fields.clone()),
            decoder: debezium::Decoder::default(),
            row_layout: Layout::json(mapping.config.is_strict),
            key_layout: Layout::json(false),
        };
        Self { records, events }
    }

    #[inline]
    fn read(&mut self, input: &Input, builder: &mut RowBuilder) -> Result<(), Box<LoadError>> {
        let records = &mut self.records;
        match (input.payload, &mut self.events) {
            (Payload::Data(bytes), None) => records.parser.parse(input.layout, bytes, |row| {
                builder.add(Record { input, values: Values::Fields(row), change: None, is_delete: false })
            }),
            (Payload::Data(bytes), Some(events)) if bytes.trim_ascii() != b"null" => {
                events.parse(input.layout, bytes, |row| records.event(row.json(0).unwrap_or_default(), input, builder))
            }
            (Payload::Data(_) | Payload::Tombstone, _) => records.tombstone(input, builder),
            (Payload::Rejected { error, .. }, _) => Err(error.clone().into()),
        }
    }
}

impl RecordReader {
    fn event(&mut self, json: &str, input: &Input, builder: &mut RowBuilder) -> Result<(), Box<LoadError>> {
        let change = match self.decoder.event(json)? {
            Event::Change(change) => change,
            Event::Tombstone => return self.tombstone(input, builder),
            Event::Other => return Ok(()),
        };
        let is_delete = change.op == "d" && builder.mapping.config.is_upsert;
        self.parser.parse(&self.row_layout, change.row.as_bytes(), |row| {
            builder.add(Record { input, values: Values::Fields(row), change: Some(&change), is_delete })
        })
    }

    /// Deletes the row that the message key identifies.
    fn tombstone(&mut self, input: &Input, builder: &mut RowBuilder) -> Result<(), Box<LoadError>> {
        let Mapping { config, key_variables, .. } = builder.mapping;
        let key = match input.key {
            Some(key) if config.is_upsert => key,
            // Debezium has sent a delete event before it.
            _ if config.is_debezium => return Ok(()),
            _ if config.is_upsert => return Err(LoadError::invalid("the tombstone has no key")),
            _ => return Err(LoadError::invalid("the message has no value: tombstones require mode \"upsert\"")),
        };
        let mut delete = |values: Values| builder.add(Record { input, values, change: None, is_delete: true });
        if key_variables.is_empty() {
            return delete(Values::Key(""));
        }
        let text = row::key_text(key)?;
        if key.trim_ascii_start().starts_with(b"{") {
            let object = if config.is_debezium { self.decoder.key(text.trim())?.into() } else { text };
            self.parser.parse(&self.key_layout, object.as_bytes(), |row| delete(Values::Fields(row)))
        } else if key_variables.len() == 1 {
            delete(Values::Key(&text))
        } else {
            Err(LoadError::invalid(
                "the key of a tombstone must be a JSON object, because the target's key has several fields",
            ))
        }
    }
}

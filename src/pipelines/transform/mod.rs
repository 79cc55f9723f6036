//! Turns messages into typed rows, without writing them.
//!
//! Input functions and expressions run in a subtransaction, and the rows are kept outside it. An error therefore costs one
//! rollback, after which the next message continues. This needs no soft errors, so it covers PostgreSQL 15 and every type.

pub mod column_type;
mod config;
mod debezium;
mod fidelity;
mod mapping;
mod merge;
mod reader;
mod row;

pub use column_type::column_type;
pub use config::Config;
pub use fidelity::note_array_bounds;
pub use mapping::{Mapping, field_kind};
pub use merge::load_order;

use super::message::{INSUFFICIENT_PRIVILEGE, Input, LoadError, Outcome, Scope};
use super::sys::row_feed::{self, Evaluator};
use super::warnings::Warnings;
use super::write::Changes;
use fidelity::Fidelity;
use orochi_formats::Unmatched;
use reader::Reader;
use row::{RowBuilder, Step};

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
    pub warnings: Warnings,
    pub unmatched: Unmatched,
}

pub fn transform<'m>(mapping: &'m Mapping<'m>, inputs: &[Input]) -> Transformed<'m> {
    let (mut changes, mut outcomes) = (Changes::new(mapping.target), Vec::with_capacity(inputs.len()));
    let (mut reader, mut fidelity) = (Reader::new(mapping), Fidelity::new(mapping));
    // A rollback must not undo what expressions have written for earlier messages.
    let step_size = if mapping.formulas().any(|formula| formula.expression.may_write()) { 1 } else { inputs.len() };
    let variables = if mapping.formulas().next().is_some() { mapping.variables.len() } else { 0 };
    let mut obstacle = None;
    while outcomes.len() < inputs.len() && changes.rows.bytes() < MAX_BATCH_BYTES {
        let (mut step, mut first_row) = (Step::Parsing, changes.rows.len());
        let result = row_feed::isolated(|| {
            let evaluator = Evaluator::new(variables);
            let mut builder = RowBuilder {
                mapping,
                changes: &mut changes,
                step: &mut step,
                fidelity: &mut fidelity,
                evaluator,
                unavailable: Vec::new(),
                bytes_before: 0,
            };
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
                obstacle = Some(error);
                break;
            }
            outcomes.push(Err(error));
        }
    }
    Transformed { changes, outcomes, obstacle, warnings: fidelity.finish(), unmatched: reader.into_unmatched() }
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

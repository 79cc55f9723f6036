//! Loads files in the caller's transaction exactly as a pipeline would, except that a dead letter is an error.

use super::catalog::Definition;
use super::message::{self, LoadError, Scope};
use super::source::{Context, WholeFile};
use super::transform::{self, Mapping, Transformed};
use super::write;
use crate::datasets::errors;
use crate::datasets::input::Input;
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::memory::ScratchContext;
use crate::pg::memory::exhaustion::ExitOnExhaustion;
use crate::pg::pg_sys::Oid;
use crate::pg::types::encoding;
use crate::pg::{LockMode, server};
use orochi_formats::blob::Content;
use orochi_formats::options::{Format, Options, SourceType};
use orochi_formats::reader::counts_rows;
use std::ffi::CString;

const SAMPLE_HINT: &str = "If the sample lacked such a value, set option \"sample_rows\" to \"all\", or choose the column's type with option \"types\". A pipeline would store the record as a dead letter.";
const SCHEMA_HINT: &str = "Choose the column's type with option \"types\", or set option \"exact\" to false to allow rounding. A pipeline would store the record as a dead letter.";

/// Returns the number of rows. The caller has checked the privilege to read the files.
pub fn load_once(target: Oid, format: Format, options: Options, inputs: Vec<Input>) -> Result<u64, OrochiError> {
    let order = options.text("dates").and_then(|order| CString::new(order).ok());
    let owner = server::current_user();
    let definition = Definition { name: String::new(), owner, source: SourceType::File, target, format, options };
    let _protection = ExitOnExhaustion::enter(None);
    let load = || {
        definition.with_mapping(LockMode::RowExclusive, order.is_some(), |mapping| {
            let options = definition.options.clone();
            let context = Context { name: String::new(), format, options, fields: mapping.fields.clone() };
            inputs.into_iter().map(|input| load_file(mapping, &context, &input.with_format(Some(format)))).sum()
        })
    };
    match &order {
        Some(order) => server::with_setting(c"datestyle", Some(order.as_c_str()), load),
        None => load(),
    }
}

fn load_file(mapping: &Mapping, context: &Context, input: &Input) -> Result<u64, OrochiError> {
    let file = Content::new(input.open(0)?).and_then(|content| WholeFile::open(context, &input.name, &content));
    let mut file = file.map_err(|error| input.explain(error))?;
    let mut records = 0;
    let mut rows = 0;
    while let Some(batch) = file.next_batch().map_err(|error| input.explain(error))? {
        let messages: Vec<_> = (0..batch.len()).map(|index| message::Input::new(&batch, index)).collect();
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let loaded = load_prefix(mapping, rest);
            let (count, written) =
                loaded.map_err(|(index, error)| rejection(context, input, records + index, &error))?;
            rest = &rest[count..];
            records += count;
            rows += written as u64;
        }
    }
    Ok(rows)
}

/// Returns the numbers of messages and rows, or else the index of the first message that fails.
fn load_prefix(mapping: &Mapping, messages: &[message::Input]) -> Result<(usize, usize), (usize, Box<LoadError>)> {
    let _scratch = ScratchContext::enter();
    let Transformed { changes, mut outcomes, obstacle, .. } = transform::transform(mapping, messages);
    let first_error = |outcomes: &[message::Outcome]| {
        outcomes.iter().enumerate().find_map(|(index, outcome)| Some((index, outcome.as_ref().err()?.clone())))
    };
    if let Some(failure) = first_error(&outcomes).or(obstacle.map(|error| (outcomes.len(), error))) {
        return Err(failure);
    }
    let policy = write::Policy {
        pipeline: 0,
        is_ordered: false,
        is_replay: false,
        on_truncate: mapping.config.on_truncate,
        on_ambiguous_null: mapping.config.on_ambiguous_null,
    };
    write::write(&changes, &mut outcomes, policy).map_err(|error| (0, error))?;
    first_error(&outcomes).map_or(Ok((outcomes.len(), changes.rows.len())), Err)
}

fn rejection(context: &Context, input: &Input, index: usize, error: &LoadError) -> OrochiError {
    let text = |text: String| encoding::message(text.as_bytes()).to_string_lossy().into_owned();
    let hint = if counts_rows(context.format) { SCHEMA_HINT } else { SAMPLE_HINT };
    OrochiError::Reported(Box::new(Report {
        sqlstate: error.sqlstate.clone(),
        message: text(errors::could_not("load", Some(context.format), &input.name)),
        detail: Some(text(format!("Record {}: {error}.", index + 1))),
        hint: (error.scope == Scope::Message).then(|| hint.into()),
        ..Report::default()
    }))
}

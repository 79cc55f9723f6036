//! Messages become rows. One transaction has the rows, how far the pipeline is with them, and what the target did not take: whatever ends a process, each message is there once.

use super::columns::Columns;
use super::format::{Malformed, Row};
use super::process::WRITING;
use super::record::{Checkpoint, Checkpoints, Proof, Record, Trouble};
use super::{as_keeper, done};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::row_feed::{self, Texts};
use crate::pg::server;
use crate::pg::server::worker::{self, Failure};
use pgrx::prelude::*;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::CString;

/// The rows of the current statement, for [`load`]'s INSERT, as values of the types that it names.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.pipeline_rows() RETURNS SETOF record
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn pipeline_rows(info: pg_sys::FunctionCallInfo) -> pgrx::datum::Internal {
    // SAFETY: the frame of a function that returns a set of records.
    unsafe { row_feed::serve(info) };
    pgrx::datum::Internal::from(Some(pg_sys::Datum::from(0_usize)))
}

/// A message that the target does not take, and why.
#[derive(Debug, Clone)]
struct Rejection {
    sqlstate: String,
    error: String,
    detail: Option<String>,
}

/// Rows with the same columns, which one statement writes.
struct Statement {
    columns: Vec<usize>,
    rows: Vec<Texts>,
    /// The message of each row, and the names of the columns, by which an error is understood.
    origin: Origin,
}

#[derive(Default, Clone)]
struct Origin {
    messages: Vec<usize>,
    columns: Vec<String>,
}

/// What is known of a part of a batch before it is tried.
enum Part {
    New,
    Bad(Rejection),
}

/// Where the rows of a pipeline go.
pub struct Loader {
    pub pipeline: i64,
    pub target: pg_sys::Oid,
    /// Bytes that are no text are a mistake in the options, unless these say what the encoding is.
    pub knows_encoding: bool,
    pub knows_dates: bool,
    pub checkpoints: Checkpoints,
}

impl Loader {
    /// Notes where places begin or go on, before anything is read there.
    pub fn start(&mut self, starts: Checkpoints) {
        let describe = |(name, Checkpoint { position, mark }): (&String, &Checkpoint)| {
            let previous = self.checkpoints.get(name).map(|known| known.position);
            json!({
                "source": name, "position": position, "previous": previous, "mark": mark, "messages": 0, "rows": 0, "rejected": 0, "bytes": 0,
            })
        };
        let described = starts.iter().map(describe).collect();
        server::transaction(|| as_keeper(|| advance(self.pipeline, described)));
        self.checkpoints.extend(starts);
    }

    /// Writes messages, in their order, in as few transactions as their errors allow. When something is wrong with more than single messages it says how many are done.
    pub fn load(&mut self, records: &[Record]) -> Result<(), (usize, Trouble)> {
        let mut parts = vec![(0, records.len(), Part::New)];
        while let Some((from, to, part)) = parts.pop() {
            let origin = RefCell::new(Origin::default());
            let bad = if let Part::Bad(rejection) = &part { Some(rejection) } else { None };
            let failure = match self.store(&records[from..to], bad, &origin) {
                Ok(Ok(())) => continue,
                Ok(Err((0, trouble))) => return Err((from, trouble)),
                Ok(Err((at, _))) => {
                    parts.extend([(from + at, to, Part::New), (from, from + at, Part::New)]);
                    continue;
                }
                Err(failure) => failure,
            };
            let at = row_feed::failed_at();
            if bad.is_some() || !self.is_about_a_row(&failure) {
                return Err((from, Trouble::failing(describe(&failure))));
            }
            let origin = origin.into_inner();
            let known = at.and_then(|(row, column)| Some((*origin.messages.get(row)?, origin.columns.get(column))));
            match known {
                Some((message, column)) => {
                    let column = column.map_or(String::new(), |column| format!("column \"{column}\": "));
                    let bad = Rejection { error: column + &failure.message, ..Rejection::from(&failure) };
                    let at = from + message;
                    let around = [(at + 1, to, Part::New), (at, at + 1, Part::Bad(bad)), (from, at, Part::New)];
                    parts.extend(around.into_iter().filter(|part| part.0 < part.1));
                }
                None if to - from == 1 => parts.push((from, to, Part::Bad(Rejection::from(&failure)))),
                None => {
                    let middle = from + (to - from) / 2;
                    parts.extend([(middle, to, Part::New), (from, middle, Part::New)]);
                }
            }
        }
        Ok(())
    }

    /// Writes messages in one transaction, or, if it is known to be bad, one among the dead letters. Trouble with the message at a place keeps all of them from being written.
    fn store(
        &mut self,
        records: &[Record],
        bad: Option<&Rejection>,
        origin: &RefCell<Origin>,
    ) -> Result<Result<(), (usize, Trouble)>, Failure> {
        let (pipeline, target, knows_encoding) = (self.pipeline, self.target, self.knows_encoding);
        let (checkpoints, knows_dates) = (&self.checkpoints, self.knows_dates);
        worker::report_activity(Some(WRITING));
        let written = worker::attempt(|| {
            server::transaction(|| {
                let mut progress = Progress::default();
                if let (Some(rejection), [record]) = (bad, records) {
                    as_keeper(|| reject(pipeline, record, rejection));
                    progress.add(record, 0, true);
                } else {
                    let columns = Columns::read(target, knows_dates);
                    let (mut statements, mut rejections) = (Vec::new(), Vec::new());
                    for (at, record) in records.iter().enumerate() {
                        match rows(record, &columns) {
                            Ok(rows) => {
                                progress.add(record, rows.len(), false);
                                rows.into_iter()
                                    .for_each(|(named, texts)| add(&mut statements, &columns, at, named, texts));
                            }
                            Err(unclear @ Malformed::Unclear { .. }) => {
                                let (place, start) = (&record.place.name, record.start);
                                return Err((at, Trouble::failing(format!("{place} at {start}: {unclear}"))));
                            }
                            Err(Malformed::Bytes { .. })
                                if !knows_encoding && matches!(record.place.proof, Proof::Content(..)) =>
                            {
                                return Err((at, unreadable(record)));
                            }
                            Err(error) => {
                                let rejection =
                                    Rejection { sqlstate: "22P02".into(), error: error.to_string(), detail: None };
                                rejections.push((record, rejection));
                                progress.add(record, 0, true);
                            }
                        }
                    }
                    as_keeper(|| rejections.iter().for_each(|(record, rejection)| reject(pipeline, record, rejection)));
                    for statement in statements {
                        origin.replace(statement.origin);
                        let insert = columns.insert(&statement.columns);
                        done(row_feed::feed(statement.rows, || Spi::run(&insert)));
                        origin.take();
                    }
                }
                as_keeper(|| advance(pipeline, progress.describe(checkpoints)));
                Ok(progress)
            })
        })?;
        Ok(written.map(|progress| {
            counters::add(Counter::PipelineMessagesProcessed, progress.messages());
            self.checkpoints.extend(progress.checkpoints());
        }))
    }

    /// Whether an error is the fault of a row. All others keep the pipeline waiting, for the next rows would meet them as well.
    fn is_about_a_row(&self, failure: &Failure) -> bool {
        let code = worker::sqlstate_text(failure.sqlstate);
        match &code[..2] {
            // Data, constraints, views with a check option, limits, and what triggers raise.
            "22" | "23" | "44" | "54" | "P0" => true,
            // A policy for rows has refused one, unless the table as a whole is forbidden.
            "42" if code == "42501" => {
                let query =
                    "SELECT pg_catalog.row_security_active($1) AND pg_catalog.has_any_column_privilege($1, 'INSERT')";
                let asked = worker::attempt(|| {
                    server::transaction(|| {
                        server::with_system_names(|| Spi::get_one_with_args::<bool>(query, &[self.target.into()]))
                    })
                });
                matches!(asked, Ok(Ok(Some(true))))
            }
            _ => false,
        }
    }
}

/// An error in a line.
pub fn describe(failure: &Failure) -> String {
    match &failure.detail {
        Some(detail) => format!("{} ({detail})", failure.message),
        None => failure.message.clone(),
    }
}

impl From<&Failure> for Rejection {
    fn from(failure: &Failure) -> Self {
        Self {
            sqlstate: worker::sqlstate_text(failure.sqlstate),
            error: failure.message.clone(),
            detail: failure.detail.clone(),
        }
    }
}

fn unreadable(record: &Record) -> Trouble {
    Trouble::failing(format!(
        "{} is not in UTF-8 at byte {}. Option \"encoding\" says what it is in, for example \"WIN1252\"",
        record.place.name, record.start
    ))
}

/// The rows of a message, as columns and their texts.
fn rows(record: &Record, columns: &Columns) -> Result<Vec<(Vec<usize>, Texts)>, Malformed> {
    let Some(bytes) = &record.bytes else { return Err(Malformed::Text("the message has no value".into())) };
    let terminated = |text: Option<String>| {
        let nul = |_| Malformed::Text("invalid byte sequence for encoding \"UTF8\": 0x00".into());
        text.map(|text| CString::new(text).map_err(nul)).transpose()
    };
    let split = |row: Row| {
        let (named, texts): (Vec<_>, Vec<_>) = row.into_iter().unzip();
        Ok((named, texts.into_iter().map(terminated).collect::<Result<Texts, _>>()?))
    };
    record.place.layout.rows(bytes, columns)?.into_iter().map(split).collect()
}

/// Adds a row to the last statement if that has the same columns: rows keep their order.
fn add(statements: &mut Vec<Statement>, columns: &Columns, message: usize, named: Vec<usize>, texts: Texts) {
    if statements.last().is_none_or(|last| last.columns != named) {
        let names = named.iter().map(|column| columns.name(*column).to_owned()).collect();
        let origin = Origin { messages: Vec::new(), columns: names };
        statements.push(Statement { columns: named, rows: Vec::new(), origin });
    }
    if let Some(last) = statements.last_mut() {
        last.rows.push(texts);
        last.origin.messages.push(message);
    }
}

/// What a transaction has done, by the names of places.
#[derive(Default)]
struct Progress<'a> {
    places: BTreeMap<&'a str, PlaceProgress<'a>>,
}

struct PlaceProgress<'a> {
    last: &'a Record,
    messages: u64,
    rows: u64,
    rejected: u64,
    bytes: u64,
}

impl<'a> Progress<'a> {
    fn add(&mut self, record: &'a Record, rows: usize, rejected: bool) {
        let new = PlaceProgress { last: record, messages: 0, rows: 0, rejected: 0, bytes: 0 };
        let place = self.places.entry(&record.place.name).or_insert(new);
        place.last = record;
        place.messages += 1;
        place.rows += rows as u64;
        place.rejected += u64::from(rejected);
        place.bytes += record.bytes.as_ref().map_or(0, Vec::len) as u64;
    }

    fn messages(&self) -> u64 {
        self.places.values().map(|place| place.messages).sum()
    }

    fn checkpoints(&self) -> impl Iterator<Item = (String, Checkpoint)> {
        let checkpoint = |place: &PlaceProgress| Checkpoint { position: place.last.end, mark: place.last.mark() };
        self.places.iter().map(move |(name, place)| ((*name).to_owned(), checkpoint(place)))
    }

    fn describe(&self, before: &Checkpoints) -> Value {
        let describe = |(name, place): (&&str, &PlaceProgress)| {
            json!({
                "source": name, "position": place.last.end, "previous": before.get(*name).map(|before| before.position), "mark": place.last.mark(),
                "messages": place.messages, "rows": place.rows, "rejected": place.rejected, "bytes": place.bytes,
            })
        };
        self.places.iter().map(describe).collect()
    }
}

fn advance(pipeline: i64, progress: Value) {
    let query = "SELECT orochi_internal.advance_pipeline($1, $2)";
    if done(Spi::get_one_with_args::<bool>(query, &[pipeline.into(), pgrx::JsonB(progress).into()])) != Some(true) {
        OrochiError::NotDone {
            what: format!("pipeline {pipeline} was stopped or is run by another process"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "What this process had begun was rolled back.".into(),
            hint: None,
        }
        .raise();
    }
}

fn reject(pipeline: i64, record: &Record, rejection: &Rejection) {
    let statement = "INSERT INTO orochi_internal.pipeline_dead_letter (pipeline_id, source, position, message, raw, sqlstate, error, detail)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8)";
    let bytes = record.bytes.as_deref();
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok()).filter(|text| !text.contains('\0'));
    let raw = bytes.filter(|_| text.is_none());
    let arguments = [
        pipeline.into(),
        record.place.name.as_str().into(),
        record.start.into(),
        text.map(|text| text.trim_end_matches(['\r', '\n'])).into(),
        raw.into(),
        rejection.sqlstate.as_str().into(),
        rejection.error.as_str().into(),
        rejection.detail.as_deref().into(),
    ];
    done(Spi::run_with_args(statement, &arguments));
}

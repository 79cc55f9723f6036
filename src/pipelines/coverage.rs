//! Reports fields that match no column, and columns that have never received a value.
//!
//! The reports are rows of `pipeline_warning`, so they are committed with their batch, dumped and moved. A row without
//! a message does not appear in the status, and a column's row without a name records that it has had a value.

use super::catalog;
use super::message::Outcome;
use super::sys::row_feed::Cell;
use super::transform::Mapping;
use super::warnings::printable;
use super::write::Changes;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server;
use orochi_formats::{MAX_UNMATCHED_FIELDS, Unmatched, UnmatchedField};
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::collections::{BTreeMap, BTreeSet};

/// The subjects of the rows, which all start with `match`.
const FIELD: &str = "match field ";
const SHADOWED_FIELD: &str = "match shadowed ";
const MORE_FIELDS: &str = "match more";
const COLUMN: &str = "match column ";
const MAX_IDENTIFIER_BYTES: usize = 63;

/// What some messages have shown.
#[derive(Default)]
pub struct Coverage {
    unmatched: Unmatched,
    /// For each column, whether it has received a value. Empty until there is a row.
    is_filled: Vec<bool>,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Report {
    message: Option<String>,
    field: Option<String>,
    field_type: Option<String>,
    empty_column: Option<String>,
}

/// By subject.
type Reports = BTreeMap<String, Report>;

impl Coverage {
    pub fn add(&mut self, unmatched: Unmatched, changes: &Changes, outcomes: &[Outcome]) {
        self.unmatched.merge(unmatched);
        let written = || outcomes.iter().flatten().cloned().flatten().filter(|row| !changes.is_delete(*row));
        if written().next().is_none() {
            return;
        }
        let columns = changes.rows.columns();
        self.is_filled.resize(columns.len(), false);
        for (index, column) in columns.iter().enumerate() {
            let has_value = |row| match changes.rows.cells(row)[index] {
                Cell::Value => true,
                Cell::Missing => !column.is_default_null,
                Cell::Null => false,
            };
            self.is_filled[index] = self.is_filled[index] || written().any(has_value);
        }
    }

    /// Merges it with the stored reports, and withdraws those that the mapping has resolved.
    pub fn store(&self, pipeline: i64, mapping: &Mapping) {
        if !catalog::has_coverage() {
            return;
        }
        let known = stored(pipeline);
        let mut reports = self.field_reports(&known, mapping);
        reports.extend(self.column_reports(&known, mapping));
        // Change streams have their own warnings.
        for (subject, report) in &mut reports {
            let is_wanted = subject.starts_with(COLUMN) || mapping.config.reports_extra_fields;
            report.message.take_if(|_| mapping.config.is_debezium || !is_wanted);
        }
        if reports != known {
            replace(pipeline, &known, &reports);
        }
    }

    /// Raises a notice for each report.
    pub fn notify(&self, mapping: &Mapping) {
        let none = Reports::new();
        for (subject, report) in
            self.field_reports(&none, mapping).into_iter().chain(self.column_reports(&none, mapping))
        {
            let Some(message) = report.message else { continue };
            let hint = match &report.field {
                Some(field) if subject.starts_with(FIELD) && (1..=MAX_IDENTIFIER_BYTES).contains(&field.len()) => {
                    let table = mapping.target.table().sql_name();
                    let column = pgrx::spi::quote_identifier(field);
                    let kind = report.field_type.as_deref().unwrap_or("text");
                    format!("Use it in option \"mapping\", or run: ALTER TABLE {table} ADD COLUMN {column} {kind}")
                }
                None if report.empty_column.is_some() => "Map the column to a field, or to DEFAULT.".into(),
                _ => "Use option \"mapping\" to load a field into a column.".into(),
            };
            ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, message, "orochi")
                .set_hint(hint)
                .report(PgLogLevel::NOTICE);
        }
    }

    fn field_reports(&self, known: &Reports, mapping: &Mapping) -> Reports {
        let old = known.iter().filter_map(|(subject, report)| {
            let field = report.field.as_deref()?;
            let is_shadowed = subject.starts_with(SHADOWED_FIELD);
            (!mapping.fields.reads(field, is_shadowed)).then_some((field, report.field_type.as_deref(), is_shadowed))
        });
        let new = self.unmatched.fields.iter().map(|(name, field)| {
            let UnmatchedField { column_type, is_shadowed } = *field;
            (name.as_str(), column_type, is_shadowed)
        });
        let mut reports = Reports::new();
        let mut has_more = self.unmatched.has_more;
        for (name, field_type, is_shadowed) in old.chain(new).filter(|field| !mapping.ignores_field(field.0)) {
            let name = printable(name);
            let (subject, problem) = match is_shadowed {
                true => (format!("{SHADOWED_FIELD}{name}"), "is not loaded, because another field matches its column"),
                false => (format!("{FIELD}{name}"), "matches no column"),
            };
            if reports.len() == MAX_UNMATCHED_FIELDS && !reports.contains_key(&subject) {
                has_more = true;
                continue;
            }
            let report = reports.entry(subject).or_default();
            report.message = Some(format!("field \"{name}\" {problem}"));
            report.field = Some(name);
            report.field_type = report.field_type.take().or(field_type.map(Into::into));
        }
        if has_more || reports.len() == MAX_UNMATCHED_FIELDS && known.contains_key(MORE_FIELDS) {
            let message = Some("further fields match no column".into());
            reports.insert(MORE_FIELDS.into(), Report { message, ..Report::default() });
        }
        reports
    }

    fn column_reports(&self, known: &Reports, mapping: &Mapping) -> Reports {
        let mut reports = Reports::new();
        for (index, column) in mapping.target.columns.iter().enumerate() {
            if mapping.uses_default(index) {
                continue;
            }
            let name = printable(&column.name);
            let subject = format!("{COLUMN}{name}");
            let was_filled = known.get(&subject).map(|report| report.empty_column.is_none());
            let report = match was_filled.max(self.is_filled.get(index).copied()) {
                None => continue,
                Some(true) => Report::default(),
                Some(false) => Report {
                    message: Some(format!("column \"{name}\" has received no value")),
                    empty_column: Some(name),
                    ..Report::default()
                },
            };
            reports.insert(subject, report);
        }
        reports
    }
}

fn stored(pipeline: i64) -> Reports {
    let query = "SELECT subject, message, field, field_type, empty_column FROM orochi_internal.pipeline_warning
        WHERE pipeline_id = $1 AND starts_with(subject, 'match ')";
    Reports::from_iter(catalog::query(query, &[pipeline.into()], |row| {
        (
            row.value(1),
            Report { message: row.get(2), field: row.get(3), field_type: row.get(4), empty_column: row.get(5) },
        )
    }))
}

/// Writes the differences, and logs the new messages.
fn replace(pipeline: i64, known: &Reports, reports: &Reports) {
    let subjects = BTreeSet::from_iter(known.keys().chain(reports.keys()));
    let changed = Vec::from_iter(subjects.into_iter().filter(|subject| known.get(*subject) != reports.get(*subject)));
    server::begin_writing();
    let delete = "DELETE FROM orochi_internal.pipeline_warning WHERE pipeline_id = $1 AND subject = ANY ($2)";
    catalog::execute(delete, &[pipeline.into(), Vec::from_iter(changed.iter().map(|subject| subject.as_str())).into()]);
    let insert = "INSERT INTO orochi_internal.pipeline_warning VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT DO NOTHING";
    for (subject, report) in changed.into_iter().filter_map(|subject| reports.get_key_value(subject)) {
        let Report { message, field, field_type, empty_column } = report.clone();
        if let Some(message) = message.as_ref().filter(|_| !known.contains_key(subject)) {
            pgrx::warning!("pipeline {pipeline}: {message}");
        }
        let subject = subject.as_str();
        let arguments =
            [pipeline.into(), subject.into(), message.into(), field.into(), field_type.into(), empty_column.into()];
        catalog::execute(insert, &arguments);
    }
}

//! Stores rejected messages with what is needed to replay them.

use super::catalog;
use super::message::{Input, LoadError, NO_DATA, Outcome};
use super::source::Payload;
use super::write::ArrivalOrder;
use crate::pg::server::session_settings;
use orochi_formats::{Layout, Malformed};
use pgrx::IntoDatum;
use pgrx::datum::DatumWithOid;
use pgrx::prelude::TimestampWithTimeZone;
use std::borrow::Cow;

/// Errors quote the bad value, which the letter contains anyway.
const MAX_ERROR_CHARS: usize = 2000;

type Rejection<'a> = (&'a Input<'a>, &'a LoadError);

/// Inserts a dead letter for each failed outcome, in one statement.
pub fn store(pipeline: i64, inputs: &[Input], outcomes: &[Outcome], order: Option<&ArrivalOrder>) {
    let failed = inputs.iter().zip(outcomes).filter_map(|(input, outcome)| Some((input, &**outcome.as_ref().err()?)));
    let letters: Vec<Rejection> = failed.collect();
    if letters.is_empty() {
        return;
    }
    let is_utf8 = session_settings::equals(c"server_encoding", c"UTF8");
    let printable = |text: &str| -> String {
        text.chars()
            .take(MAX_ERROR_CHARS)
            .map(|c| if c != '\0' && (is_utf8 || c.is_ascii()) { c } else { '?' })
            .collect()
    };
    let shown: Vec<_> =
        letters.iter().map(|(input, _)| input.bytes().map(|bytes| input.layout.display(bytes))).collect();
    let shown = || shown.iter().map(Option::<Cow<[u8]>>::as_deref);
    let texts = Vec::from_iter(shown().map(|bytes| as_text(bytes?, is_utf8)));
    let raw = Vec::from_iter(shown().zip(&texts).map(|(bytes, text)| bytes.filter(|_| text.is_none())));
    let mut columns = vec![
        ("source", array(&letters, |(input, _)| input.source)),
        ("position", array(&letters, |(input, _)| input.position)),
        ("message", texts.into()),
        ("raw", raw.into()),
        ("sqlstate", array(&letters, |(_, error)| error.sqlstate.as_str())),
        ("error", array(&letters, |(_, error)| printable(&error.message))),
        ("detail", array(&letters, |(_, error)| error.detail.as_deref().map(printable))),
    ];
    if catalog::is_upgraded() {
        let mut saved = std::collections::HashMap::new();
        let layout = |(input, _): Rejection| {
            let layout = saved.entry(std::ptr::from_ref(input.layout)).or_insert_with(|| input.layout.save());
            match input.bytes().filter(|_| input.layout.has_records() && is_replayable(input)) {
                Some(record) => Layout::attach_record(layout, record).into_bytes(),
                None => layout.clone().into_bytes(),
            }
        };
        columns.extend([
            ("key", array(&letters, |(input, _)| input.key)),
            ("partition", array(&letters, |(input, _)| input.partition)),
            ("timestamp_ms", array(&letters, |(input, _)| input.timestamp)),
            ("layout", array(&letters, layout)),
            ("replay", array(&letters, |(input, _)| (!is_replayable(input)).then_some("impossible"))),
        ]);
    }
    if catalog::has_change_state() {
        columns.push(("headers", array(&letters, |(input, _)| Some(input.headers).filter(|json| !json.is_empty()))));
    }
    if let Some(order) = order {
        let failed = (0..outcomes.len()).filter(|message| outcomes[*message].is_err());
        let stamps = Vec::from_iter(failed.map(|message| TimestampWithTimeZone::try_from(order.stamp(message)).ok()));
        columns.push(("rejected_at", stamps.into()));
    }
    let (names, mut arguments): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    let values: Vec<_> = (1..=names.len()).map(|number| format!("unnest(${number})")).collect();
    arguments.push(pipeline.into());
    let (names, values, last) = (names.join(", "), values.join(", "), arguments.len());
    catalog::execute(
        &format!("INSERT INTO orochi_internal.pipeline_dead_letter ({names}, pipeline_id) SELECT {values}, ${last}"),
        &arguments,
    );
}

/// The positions of the letters that wait for a row.
pub fn blocked(pipeline: i64) -> Vec<i64> {
    let query = "SELECT position FROM orochi_internal.pipeline_dead_letter WHERE pipeline_id = $1 AND sqlstate = $2";
    catalog::query(query, &[pipeline.into(), NO_DATA.into()], |row| row.value(1))
}

/// Queues the letters at some positions that were waiting for a row.
pub fn unblock(pipeline: i64, positions: Vec<i64>) {
    let statement = "UPDATE orochi_internal.pipeline_dead_letter SET replay = 'queued' WHERE pipeline_id = $1 AND sqlstate = $2 AND position = ANY ($3) AND replay IS NULL";
    if !positions.is_empty() {
        catalog::execute(statement, &[pipeline.into(), NO_DATA.into(), positions.into()]);
    }
}

fn array<'a, T: IntoDatum>(letters: &[Rejection<'a>], value: impl FnMut(Rejection<'a>) -> T) -> DatumWithOid<'a> {
    letters.iter().copied().map(value).collect::<Vec<T>>().into()
}

/// The message without its line ending, if it is valid text in this database.
fn as_text(message: &[u8], is_utf8: bool) -> Option<&str> {
    let text = std::str::from_utf8(message).ok().filter(|text| !text.contains('\0') && (is_utf8 || text.is_ascii()));
    text.map(|text| text.trim_end_matches(['\r', '\n']))
}

/// What a source rejects is truncated or undecoded, unless it was only skipped.
fn is_replayable(input: &Input) -> bool {
    !matches!(input.payload, Payload::Rejected { error, .. } if !matches!(error, Malformed::Skipped))
}

//! Loads the dead letters that are queued for replay. It runs in the worker, with the owner's privileges and settings.

use super::catalog;
use super::load::{Loaded, Loader, Request};
use super::message::{Input, Outcome, Rejection};
use super::source::{Checkpoints, Payload, Trouble};
use crate::pg::server;
use orochi_formats::Layout;
use pgrx::prelude::TimestampWithTimeZone;

const MAX_REPLAY_LETTERS: i32 = 5000;
const MAX_REPLAY_BYTES: i32 = 4 << 20;

struct Letter {
    id: i64,
    source: String,
    position: i64,
    bytes: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    layout: Option<Vec<u8>>,
    headers: Vec<u8>,
    rejection: Rejection,
    /// Whether `bytes` is a typed record.
    is_record: bool,
}

impl Letter {
    /// Replaces the JSON of a Parquet or Avro record with the record itself.
    fn with_record(self) -> Self {
        match self.layout.as_deref().and_then(|saved| Layout::detach_record(std::str::from_utf8(saved).ok()?)) {
            Some((layout, record)) => {
                Self { bytes: Some(record), layout: Some(layout.into()), is_record: true, ..self }
            }
            None => self,
        }
    }

    fn input<'a>(&'a self, index: usize, layout: &'a Layout) -> Input<'a> {
        let Self { position, partition, timestamp, .. } = *self;
        let payload = self.bytes.as_deref().map_or(Payload::Tombstone, Payload::Data);
        Input {
            index,
            source: &self.source,
            partition,
            position,
            key: self.key.as_deref(),
            timestamp,
            payload,
            layout,
            headers: &self.headers,
            letter: Some(self.rejection),
        }
    }
}

fn queued(pipeline: i64) -> Vec<Letter> {
    let headers = if catalog::has_change_state() { "headers" } else { "NULL::bytea" };
    let query = format!("SELECT letter_id, source, position, COALESCE(raw, convert_to(message, getdatabaseencoding())), key, partition, timestamp_ms, layout, {headers},
            rejected_at, sqlstate = '23505'
        FROM (SELECT *, sum(COALESCE(octet_length(raw), octet_length(message), 0) + COALESCE(octet_length(key), 0) + COALESCE(octet_length(layout), 0) + COALESCE(octet_length({headers}), 0))
                OVER (ORDER BY letter_id ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
            FROM orochi_internal.pipeline_dead_letter WHERE pipeline_id = $1 AND replay = 'queued' ORDER BY letter_id LIMIT $2) d
        WHERE COALESCE(bytes_before, 0) < $3 ORDER BY rejected_at, letter_id");
    catalog::query(&query, &[pipeline.into(), MAX_REPLAY_LETTERS.into(), MAX_REPLAY_BYTES.into()], |row| {
        Letter {
            id: row.value(1),
            source: row.value(2),
            position: row.value(3),
            bytes: row.get(4),
            key: row.get(5),
            partition: row.get(6),
            timestamp: row.get(7),
            layout: row.get(8),
            headers: row.value(9),
            rejection: Rejection {
                rejected_at: row.get::<TimestampWithTimeZone>(10).map_or(0, i64::from),
                is_duplicate: row.value(11),
            },
            is_record: false,
        }
        .with_record()
    })
}

/// Replays one batch of queued letters, oldest first. False if there are none.
pub fn replay(loader: &mut Loader) -> Result<bool, Trouble> {
    let pipeline = loader.pipeline;
    let letters = server::transaction(|| if catalog::is_upgraded() { queued(pipeline) } else { Vec::new() });
    for letters in letters.chunk_by(|a, b| a.layout == b.layout && a.is_record == b.is_record) {
        let (fields, definition) = (loader.fields(), &loader.definition);
        let saved = letters[0].layout.as_deref().map(String::from_utf8_lossy);
        let layout = match Layout::restore(definition.format, &definition.options, &fields, saved.as_deref()) {
            Ok(layout) if letters[0].is_record => layout.clone().of_records(layout.schema),
            Ok(layout) => layout,
            Err(error) => {
                let statement = "UPDATE orochi_internal.pipeline_dead_letter SET replay = NULL, detail = 'Replay failed: ' || $2 WHERE letter_id = ANY ($1)";
                server::transaction(|| catalog::execute(statement, &[ids(letters).into(), error.into()]));
                continue;
            }
        };
        let inputs: Vec<_> = letters.iter().enumerate().map(|(index, letter)| letter.input(index, &layout)).collect();
        let mut start = 0;
        while start < inputs.len() {
            let request = Request { inputs: &inputs[start..], fields: &fields, is_replay: true };
            let record = |outcomes: &[Outcome]| remove(pipeline, &letters[start..start + outcomes.len()], outcomes);
            let Loaded::Committed(count, ()) = loader.load(&request, record)? else { return Ok(true) };
            start += count;
        }
    }
    Ok(!letters.is_empty())
}

fn ids(letters: &[Letter]) -> Vec<i64> {
    letters.iter().map(|letter| letter.id).collect()
}

/// Deletes replayed letters and counts their rows. Those that failed again have been stored as new letters.
fn remove(pipeline: i64, letters: &[Letter], outcomes: &[Outcome]) {
    let statement = "WITH removed AS (
            DELETE FROM orochi_internal.pipeline_dead_letter d USING unnest($2, $3) r (id, rows) WHERE d.letter_id = r.id RETURNING d.source, r.rows
        ), counted AS (
            UPDATE orochi_internal.pipeline_checkpoint c SET rows = c.rows + r.rows
            FROM (SELECT source, sum(rows) AS rows FROM removed GROUP BY source) r WHERE c.pipeline_id = $1 AND c.source = r.source
        ) SELECT FROM removed";
    let rows: Vec<i64> = outcomes.iter().map(|outcome| outcome.as_ref().map_or(0, |rows| rows.len() as i64)).collect();
    if catalog::execute(statement, &[pipeline.into(), ids(letters).into(), rows.into()]) < letters.len() {
        catalog::superseded(format!("a dead letter of pipeline {pipeline} was deleted during its replay"));
    }
    catalog::advance(pipeline, &Checkpoints::new(), &[]);
}

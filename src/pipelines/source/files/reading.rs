//! Opens a file at its checkpoint, and computes the marks of later checkpoints.

use super::local::{self, Entry, OpenFile};
use super::mark::{Comparison, Mark, SAMPLE_BYTES, Sample};
use super::writers::LastLine;
use crate::pipelines::source::batch::Marker;
use crate::pipelines::source::cursor::{self, Cursor};
use crate::pipelines::source::{Checkpoint, Context, Seek};
use orochi_formats::reader::counts_rows;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

pub struct Reading {
    pub cursor: Cursor,
    file: Arc<OpenFile>,
    /// `None` for plain text.
    fingerprint: Option<u64>,
}

pub enum Opened {
    Reading(Reading),
    Finished,
    /// It may have been rotated since the scan.
    Changed,
}

impl Reading {
    /// Whether the file must be compared with its checkpoint again before more is read.
    pub fn is_stale(&self) -> bool {
        self.fingerprint.is_none() && self.file.was_modified()
    }

    /// The fingerprint of a finished file whose position does not show that, such as a header without rows.
    pub fn final_fingerprint(&self) -> Option<u64> {
        self.fingerprint.or_else(|| (self.cursor.position == 0).then(|| local::fingerprint(&*self.file).ok())?)
    }
}

pub fn open(context: &Context, entry: &Entry, from: &Checkpoint, last_line: LastLine) -> io::Result<Opened> {
    if entry.stat.size == 0 {
        return Ok(Opened::Finished);
    }
    let ((file, content), known) = (entry.open()?, Mark::of(Some(from)));
    let has_changed = file.stat != entry.stat;
    match known.compare(&content, from.position)? {
        Comparison::Finished => return Ok(Opened::Finished),
        Comparison::Differs => return Ok(Opened::Changed),
        // The scan saw too little of it to recognize a copy.
        _ if has_changed && !known.has_content() && entry.stat.size < SAMPLE_BYTES as u64 => {
            return Ok(Opened::Changed);
        }
        Comparison::Continues => {}
    }
    let fingerprint = (!cursor::is_plain_text(context, &content)).then(|| local::fingerprint(&*file)).transpose()?;
    let mark = Mark {
        file: file.stat.id,
        size: Some(file.stat.size),
        fingerprint,
        counts_rows: counts_rows(context.format),
        is_growing: matches!(last_line, LastLine::WriterActive | LastLine::WriterUnknown),
        is_outside: entry.is_outside,
        ..Mark::default()
    };
    let marker: Marker = if mark.counts_rows {
        let mark = with_stored_samples(mark, &file)?;
        Rc::new(move |_, _| mark.to_string())
    } else {
        let head = content.read_range(0, SAMPLE_BYTES)?;
        Rc::new(move |header, bytes| {
            let is_excerpt = header.positions.end - header.positions.start != bytes.len() as i64;
            let tail = if is_excerpt { &[] } else { &bytes[bytes.len().saturating_sub(SAMPLE_BYTES)..] };
            let head = &head[..head.len().min(header.positions.end as usize)];
            Mark { head: Sample::of(head), tail: Sample::of(tail), ..mark }.to_string()
        })
    };
    let is_complete = last_line == LastLine::Complete && !has_changed;
    let cursor = Cursor::open(context, &entry.name, &content, from, is_complete, marker)?;
    Ok(Opened::Reading(Reading { cursor, file, fingerprint }))
}

fn with_stored_samples(mark: Mark, file: &OpenFile) -> io::Result<Mark> {
    let [head, tail] = local::samples(file)?.map(|bytes| Sample::of(&bytes));
    Ok(Mark { head, tail, ..mark })
}

/// The checkpoint that a pending seek leads to. If the file cannot be read, the request stays pending.
pub fn resolve_seek(context: &Context, entry: &Entry, checkpoint: &Checkpoint) -> Option<Checkpoint> {
    let identity = Mark { file: entry.stat.id, is_outside: entry.is_outside, ..Mark::default() };
    match checkpoint.request()? {
        Seek::Position(position) => Some(identity.at(position)),
        Seek::Earliest => Some(identity.at(0)),
        Seek::Latest => {
            let (file, content) = entry.open().ok()?;
            if cursor::is_plain_text(context, &content) {
                return Some(with_stored_samples(identity, &file).ok()?.at(file.stat.size as i64));
            }
            let fingerprint = Some(local::fingerprint(&*file).ok()?);
            let mark = Mark { fingerprint, is_finished: true, file: identity.file, ..Mark::of(Some(checkpoint)) };
            Some(mark.at(checkpoint.position))
        }
        Seek::Timestamp(_) | Seek::Skip => None,
    }
}

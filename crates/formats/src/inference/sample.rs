//! Reads the first rows of some CSV or JSON files into a profile for each field.

use super::dialect::Head;
use super::profile::NULL_MARKERS;
use super::{Error, FieldSet, Files, Request, conventions};
use crate::blob::Content;
use crate::options::{Format, Options};
use crate::reader::{self, Progress, Reader, Sink};
use crate::{Field, Fields, Kind, Malformed, Parser, Row, Selector, Value, json};
use serde_json::Map;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

const MAX_SAMPLED_FILES: usize = 32;
/// The messages that are held at once.
const BATCH_BYTES: usize = 1 << 20;
/// The sizes to which the start of a compressed file is decompressed, until it has enough rows.
const EXCERPT_BYTES: [usize; 3] = [4 << 20, 16 << 20, 64 << 20];

#[derive(Default)]
pub struct Sample {
    pub fields: FieldSet,
    /// The given options and the detected ones.
    pub options: Map<String, serde_json::Value>,
    pub files: usize,
    pub rows: Option<usize>,
    pub title_records: usize,
}

impl Sample {
    pub fn new(options: &Options) -> Self {
        Self { options: options.to_value().as_object().cloned().unwrap_or_default(), ..Self::default() }
    }

    fn reader_options(&self) -> Options {
        Options::checked(self.options.clone().into())
    }

    fn marker_count(&self, marker: usize) -> usize {
        self.fields.profiles().map(|profile| profile.markers[marker]).sum()
    }

    fn scan(mut self, files: &mut dyn Files, request: &Request) -> Result<Self, Error> {
        let total = files.names().len();
        let count = if request.sample_rows.is_some() { total.min(MAX_SAMPLED_FILES) } else { total };
        let mut rows = 0;
        for step in 0..count {
            // The first file, the last one, and others at even distances.
            let content = files.open(step * (total - 1) / (count - 1).max(1), Some(request.format))?;
            let share = |limit: usize| limit.saturating_sub(rows).div_ceil(count - step).max(1);
            let quota = request.sample_rows.map_or(usize::MAX, share);
            rows += match request.format {
                Format::Csv => self.scan_csv(&content, request, quota)?,
                _ => self.scan_json(&content, request, quota)?,
            };
        }
        Ok(Self { files: count, rows: Some(rows), ..self })
    }

    fn scan_csv(&mut self, content: &Content, request: &Request, quota: usize) -> Result<usize, Error> {
        let Some(head) = Head::read(content, &self.reader_options())? else { return Ok(0) };
        if self.fields.fields.is_empty() {
            self.adopt_dialect(&head)?;
        } else if request.options.flag("header").is_none() && request.options.list("columns").is_none() {
            // The first row of a file without a header would otherwise become column names.
            let expects_header = self.reader_options().flag("header") == Some(true);
            if expects_header && matches!(head.has_header(), Ok(false)) {
                let problem = "it seems to have no header, unlike the first file. Set option \"header\" if it has one";
                return Err(io::Error::other(problem).into());
            }
        }
        let options = self.reader_options();
        let names = options.list("columns").unwrap_or_else(|| head.field_names());
        let indexes = names.iter().map(|name| self.fields.sampled(name)).collect::<Result<Vec<_>, _>>()?;
        let field = |name: String| Field { selector: Selector::Path(vec![name.clone()]), name, kind: Kind::Plain };
        let fields = Fields::new(names.into_iter().map(field).collect(), true);
        Scan { request, options, fields: Rc::new(fields), quota }.run(content, |row| {
            for (slot, index) in indexes.iter().enumerate() {
                let value = if let Value::Text(text) = row.value(slot)? { Some(text) } else { None };
                self.fields.observe(*index, |profile| profile.add_csv(value));
            }
            Ok(())
        })
    }

    /// The first file decides for all.
    fn adopt_dialect(&mut self, head: &Head) -> Result<(), Error> {
        let given = self.reader_options();
        self.options.insert("delimiter".into(), char::from(head.dialect.delimiter).to_string().into());
        if head.dialect.quote != b'"' {
            self.options.insert("quote".into(), char::from(head.dialect.quote).to_string().into());
        }
        if given.list("columns").is_some() {
            return Ok(());
        }
        if given.flag("header").map_or_else(|| head.has_header(), Ok)? {
            self.options.insert("header".into(), true.into());
            self.title_records = head.title_records();
        } else {
            self.options.insert("header".into(), false.into());
            self.options.insert("columns".into(), head.numbered_names().into());
        }
        Ok(())
    }

    fn scan_json(&mut self, content: &Content, request: &Request, quota: usize) -> Result<usize, Error> {
        let whole = Field { name: "row".into(), selector: Selector::Path(Vec::new()), kind: Kind::Json };
        let fields = Rc::new(Fields::new(vec![whole], true));
        Scan { request, options: self.reader_options(), fields, quota }.run(content, |row| {
            let mut result = Ok(());
            json::members(&row.json(0).unwrap_or_default(), |name, raw| match self.fields.sampled(name) {
                Ok(index) => self.fields.observe(index, |profile| profile.add_json(raw)),
                Err(error) => result = Err(error),
            })?;
            result
        })
    }
}

pub fn take(files: &mut dyn Files, request: &Request) -> Result<Sample, Error> {
    let sample = Sample::new(request.options).scan(files, request)?;
    let Some(marker) = conventions::null_marker(&sample.fields).filter(|_| !sample.options.contains_key("null")) else {
        return Ok(sample);
    };
    // Only the reader knows which markers were quoted, and so are strings.
    let mut with_marker = Sample::new(request.options);
    with_marker.options.insert("null".into(), NULL_MARKERS[marker].into());
    let with_marker = with_marker.scan(files, request)?;
    Ok(if with_marker.marker_count(marker) < sample.marker_count(marker) { with_marker } else { sample })
}

/// Reads up to `quota` messages of one file.
struct Scan<'a> {
    request: &'a Request<'a>,
    options: Options,
    fields: Rc<Fields>,
    quota: usize,
}

impl Scan<'_> {
    /// Returns the number of rows. Malformed messages are left for the load to report, unless there are no others.
    fn run(&self, content: &Content, mut each: impl FnMut(&mut Row) -> Result<(), Error>) -> Result<usize, Error> {
        let mut reader = self.open_start(content)?;
        let mut parser = Parser::new(Rc::clone(&self.fields));
        let mut messages = Messages { wanted: self.quota, ..Messages::default() };
        let mut rows = 0;
        let mut first_error = None;
        loop {
            let progress = reader.read(&mut messages)?;
            for message in messages.take() {
                let mut failure = Ok(());
                let parsed = parser.parse::<Malformed>(reader.layout(), &message, |row| {
                    rows += 1;
                    if failure.is_ok() {
                        failure = each(row);
                    }
                    Ok(())
                });
                failure?;
                match parsed {
                    Err(error) if error.blocks() => return Err(error.into()),
                    Err(error) => first_error = first_error.or(Some(error)),
                    Ok(()) => {}
                }
            }
            if progress != Progress::More || messages.wanted == 0 {
                return first_error.filter(|_| rows == 0).map_or(Ok(rows), |error| Err(error.into()));
            }
        }
    }

    /// The reader verifies a whole compressed file before its first row, so it gets an excerpt if that suffices.
    fn open_start(&self, content: &Content) -> Result<Box<dyn Reader>, Error> {
        if content.is_compressed() && self.request.sample_rows.is_some() {
            for length in EXCERPT_BYTES {
                let bytes = content.read_range(0, length)?;
                if bytes.len() < length {
                    break;
                }
                let excerpt = Content::new(Arc::new(bytes))?;
                if self.has_quota(self.open(&excerpt, false)?)? {
                    return self.open(&excerpt, false);
                }
            }
        }
        self.open(content, true)
    }

    fn has_quota(&self, mut reader: Box<dyn Reader>) -> Result<bool, Error> {
        let mut messages = Messages { wanted: self.quota, ..Messages::default() };
        while messages.wanted > 0 && reader.read(&mut messages)? == Progress::More {
            messages.take();
        }
        Ok(messages.wanted == 0)
    }

    fn open(&self, content: &Content, is_complete: bool) -> Result<Box<dyn Reader>, Error> {
        let Request { format, memory_limit, .. } = *self.request;
        Ok(reader::open(format, &self.options, &self.fields, content, 0, is_complete, memory_limit)?)
    }
}

#[derive(Default)]
struct Messages {
    held: Vec<Vec<u8>>,
    bytes: usize,
    wanted: usize,
}

impl Messages {
    fn take(&mut self) -> Vec<Vec<u8>> {
        self.bytes = 0;
        std::mem::take(&mut self.held)
    }
}

impl Sink for Messages {
    fn is_full(&self) -> bool {
        self.wanted == 0 || self.bytes >= BATCH_BYTES
    }

    fn push(&mut self, _: Range<i64>, bytes: &[u8], error: Option<Malformed>) {
        self.wanted = self.wanted.saturating_sub(1);
        if error.is_none() {
            self.bytes += bytes.len();
            self.held.push(bytes.into());
        }
    }
}

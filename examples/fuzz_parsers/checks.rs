//! What must hold for any input, besides the absence of panics.

use crate::memory::READER_BYTES;
use crate::mutation::Random;
use orochi_formats::avro::AvroSchema;
use orochi_formats::blob::Content;
use orochi_formats::options::{Format, Options};
use orochi_formats::reader::{self, Progress, Sink};
use orochi_formats::record::Item;
use orochi_formats::{Field, Fields, Kind, Layout, Malformed, Parser, Selector, Value};
use serde::de::IgnoredAny;
use serde_json::json;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

const MAX_MESSAGES: usize = 100;
const RECURSIVE_SCHEMA: &str = r#"{"type": "record", "name": "node", "fields": [{"name": "v", "type": ["node", "null", "string",
    {"type": "array", "items": "node"}, {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}]}]}"#;

#[derive(Default)]
struct Messages(Vec<(Range<i64>, Vec<u8>, bool)>);

impl Sink for Messages {
    fn is_full(&self) -> bool {
        self.0.len() >= MAX_MESSAGES
    }

    fn push(&mut self, positions: Range<i64>, bytes: &[u8], error: Option<Malformed>) {
        assert!(!positions.is_empty() && self.0.last().is_none_or(|last| last.0.end <= positions.start), "no progress");
        self.0.push((positions, bytes.into(), error.is_none()));
    }
}

fn slots(format: Format, with_paths: bool) -> Vec<Field> {
    use Kind::*;
    let columns = [("id", Integer), ("name", Plain), ("price", Number), ("at", Date), ("tags", Array), ("doc", Json)];
    let mut slots = Vec::from(columns.map(|(name, kind)| Field { name: name.into(), selector: Selector::Name, kind }));
    let path = |steps| Field { name: "path".into(), selector: Selector::Path(steps), kind: Json };
    slots.extend(with_paths.then(|| path(Vec::new())));
    slots.extend((with_paths && format != Format::Csv).then(|| path(["doc", "a", "1"].map(String::from).into())));
    slots
}

fn assert_json(bytes: &[u8]) {
    assert!(serde_json::from_slice::<IgnoredAny>(bytes).is_ok(), "invalid JSON: {}", String::from_utf8_lossy(bytes));
}

/// A record may be too large or too deep to be shown.
fn assert_record(record: &[u8]) {
    if let Ok(json) = Item::new(record).to_json() {
        assert_json(json.as_bytes());
    }
}

/// Returns the number of rows.
pub fn check(format: Format, input: &[u8], random: &mut Random) -> usize {
    let is_typed = reader::counts_rows(format);
    let options = Options::checked(match random.below(8) {
        0 if !is_typed => json!({"encoding": "latin1", "decimal": ","}),
        1 => json!({"header": true, "extra_fields": "error"}),
        2 => {
            json!({"columns": ["id", "name"], "delimiter": random.pick(&[" ", "\"", ";"]), "quote": random.pick(&[" ", "\"", "1"])})
        }
        3 | 4 => json!({"extra_fields": "ignore"}),
        _ => json!({}),
    });
    let slots = slots(format, is_typed || random.below(3) == 0);
    let fields = Rc::new(Fields::new(slots.clone(), false));
    let (mut parser, mut rows) = (Parser::new(fields.clone()), 0);
    let mut parse = |layout: &Layout, message: &[u8]| {
        let _ = parser.parse::<Malformed>(layout, message, |row| {
            for (slot, field) in slots.iter().enumerate() {
                match row.value(slot) {
                    Ok(Value::Text(text)) if field.selector != Selector::Name => assert_json(text.as_bytes()),
                    Ok(Value::Text(text)) => assert!(!text.contains('\0'), "NUL in a value"),
                    _ => {}
                }
            }
            rows += 1;
            Ok(())
        });
    };
    if let Ok(layout) = Layout::of_messages(format, &options, &fields) {
        parse(&layout, input);
    }
    let is_complete = random.below(4) > 0;
    if let Some((layout, messages, progress)) = read(format, &options, &fields, input, 0, is_complete) {
        for (_, bytes, _) in messages.0.iter().filter(|message| message.2) {
            is_typed.then(|| assert_record(bytes));
            parse(&layout, bytes);
        }
        // Resuming at a checkpoint gives the remaining messages. Corrupt Parquet pages may be skipped differently.
        if let Some((last, rest)) = messages.0[random.below(messages.0.len())..].split_first()
            && let Some((_, resumed, _)) = read(format, &options, &fields, input, last.0.end, is_complete)
            && progress == Some(Progress::Finished)
            && format != Format::Parquet
        {
            let is_padding = rest.iter().flat_map(|message| &message.1).all(|byte| !byte.is_ascii_graphic());
            assert!(resumed.0 == rest || is_padding, "resuming at {} gives other messages", last.0.end);
        }
    }
    match format {
        Format::Csv => csv_round_trip(random),
        Format::Avro => {
            let datum = random.mutate(&[b"\0\0\x06\x04\x04\x02a\x08\x02\xff\0".to_vec()]);
            let decoded = AvroSchema::parse(RECURSIVE_SCHEMA, &[]).map(|schema| schema.to_record(&datum));
            assert!(decoded.map(|record| record.inspect(|record| assert_record(record))).is_ok());
        }
        _ => {}
    }
    rows
}

/// An intact file that can be opened has no errors, and resumes at every checkpoint.
pub fn check_sample(format: Format, sample: &[u8]) -> Result<(), String> {
    let fields = Fields::new(slots(format, true), false);
    let read_from = |position| read(format, &Options::default(), &fields, sample, position, true);
    let Some((_, all, progress)) = read_from(0) else { return Ok(()) };
    for (index, (positions, ..)) in all.0.iter().enumerate() {
        if !read_from(positions.end).is_some_and(|(_, rest, _)| rest.0.starts_with(&all.0[index + 1..])) {
            return Err(format!("a sample does not resume at {}", positions.end));
        }
    }
    progress.map(drop).ok_or_else(|| "a sample is unreadable".into())
}

fn read(
    format: Format,
    options: &Options,
    fields: &Fields,
    input: &[u8],
    position: i64,
    is_complete: bool,
) -> Option<(Layout, Messages, Option<Progress>)> {
    let (content, mut messages) = (Content::new(Arc::new(input.to_vec())).ok()?, Messages::default());
    let mut reader = reader::open(format, options, fields, &content, position, is_complete, READER_BYTES).ok()?;
    let progress = reader.read(&mut messages).ok();
    Some((reader.layout().clone(), messages, progress))
}

/// Well-formed CSV gives exactly its values, and a file that is still being written gives a prefix of them.
fn csv_round_trip(random: &mut Random) {
    let mut value =
        |_| (0..random.below(6)).map(|_| *random.pick(&["\"", ",", "\n", "\r", " ", "ä", "id", ";"])).collect();
    let values: Vec<String> = (0..4).map(&mut value).collect();
    let newline = random.pick(&["\n", "\r\n", "\r"]);
    let lines = values.iter().map(|value| format!("1,\"{}\"{newline}", value.replace('"', "\"\"")));
    let file = format!("id,name{newline}{}", lines.collect::<String>());
    let fields = Rc::new(Fields::new(slots(Format::Csv, false), false));
    let (length, mut parser, mut found) =
        (file.len().min(random.below(file.len() * 2)), Parser::new(fields.clone()), 0);
    let Some((layout, messages, _)) =
        read(Format::Csv, &Options::default(), &fields, &file.as_bytes()[..length], 0, false)
    else {
        panic!("refused {file:?} at {length}");
    };
    for (_, bytes, _) in messages.0 {
        let parsed = parser.parse(&layout, &bytes, |row| {
            found += 1;
            row.value(1).map(|value| assert_eq!(value, Value::Text(&values[found - 1]), "{file:?}"))
        });
        assert_eq!(parsed, Ok(()), "{file:?} at {length}");
    }
    assert!(found == values.len() || length < file.len(), "{file:?}");
}

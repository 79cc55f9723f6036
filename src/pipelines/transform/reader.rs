//! Finds the records in messages: rows, change events and tombstones.

use super::Mapping;
use super::config::Envelope;
use super::debezium::{Change, Layouts, Schemas};
use super::row::{self, Record, RowBuilder, Values};
use crate::pipelines::message::{Input, LoadError};
use crate::pipelines::source::Payload;
use orochi_formats::record::{Item, Tag};
use orochi_formats::{Field, Fields, Kind, Layout, Malformed, Parser, Row, Selector, Unmatched};
use std::rc::Rc;

pub struct Reader {
    records: RecordReader,
    /// Splits a message into envelopes.
    events: Option<(Parser, Envelope)>,
}

struct RecordReader {
    parser: Parser,
    key_parser: Parser,
    schemas: Schemas,
}

/// An event or one of its rows. Its JSON serves for the metadata, and its values come from the typed record, if any.
#[derive(Clone, Copy)]
struct Image<'a> {
    json: &'a str,
    record: Option<Item<'a>>,
}

impl Image<'_> {
    fn parse<E: From<Malformed>>(
        self,
        parser: &mut Parser,
        layout: &Layout,
        each: impl FnMut(&mut Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.record {
            Some(record) => parser.parse_record(layout, record, each),
            None => parser.parse(layout, self.json.as_bytes(), each),
        }
    }
}

fn is_null(message: &[u8], layout: &Layout) -> bool {
    layout.record(message).map_or_else(|| message.trim_ascii() == b"null", |record| record.tag == Tag::Null)
}

impl Reader {
    pub fn new(mapping: &Mapping) -> Self {
        let events = mapping.config.envelope.map(|form| {
            let whole = Field { name: "event".into(), selector: Selector::Path(Vec::new()), kind: Kind::Json };
            (Parser::new(Rc::new(Fields::new(vec![whole], true))), form)
        });
        let parser = || Parser::new(mapping.fields.clone());
        Self { records: RecordReader { parser: parser(), key_parser: parser(), schemas: Schemas::default() }, events }
    }

    pub fn into_unmatched(self) -> Unmatched {
        self.records.parser.into_unmatched()
    }

    #[inline]
    pub fn read(&mut self, input: &Input, builder: &mut RowBuilder) -> Result<(), Box<LoadError>> {
        let records = &mut self.records;
        match (input.payload, &mut self.events) {
            (Payload::Data(bytes), None) => records.parser.parse(input.layout, bytes, |row| {
                builder.add(Record { input, values: Values::Fields(row), change: None, is_delete: false })
            }),
            (Payload::Data(bytes), Some((events, form))) if !is_null(bytes, input.layout) => {
                events.parse(input.layout, bytes, |row| {
                    let json = row.json(0).ok_or_else(Malformed::too_large)?;
                    records.event(Image { json: &json, record: row.record() }, *form, input, builder)
                })
            }
            (Payload::Data(_) | Payload::Tombstone, _) => records.tombstone(input, builder),
            (Payload::Rejected { error, .. }, _) => Err(error.clone().into()),
        }
    }
}

impl RecordReader {
    fn event(
        &mut self,
        Image { json, record }: Image,
        form: Envelope,
        input: &Input,
        builder: &mut RowBuilder,
    ) -> Result<(), Box<LoadError>> {
        let (payload, layouts) = self.schemas.extract_payload(json, &input.layout.schema)?;
        // A wrapped payload has its own schema.
        let record = record.filter(|_| payload.len() == json.len());
        if payload == "null" {
            return self.tombstone(input, builder);
        } else if form == Envelope::Connect {
            return self.image((Image { json: payload, record }, &layouts.whole), None, input, builder);
        }
        let mut change = Change::parse(payload, form, input)?;
        let (name, image, layout) = match change.op {
            "c" | "r" | "u" => ("after", change.after, &layouts.after),
            "d" => ("before", change.before, &layouts.before),
            // A logical decoding message.
            "m" => return Ok(()),
            "t" => {
                return builder.truncate(Record {
                    input,
                    values: Values::Key(""),
                    change: Some(&change),
                    is_delete: true,
                });
            }
            _ => {
                return Err(LoadError::invalid("not a Debezium change event: \"op\" must be c, r, u, d or t")
                    .with_detail("For flattened events, set option \"envelope\" to \"debezium_flat\"."));
            }
        };
        let image = image.ok_or_else(|| {
            LoadError::invalid(format!("Debezium event \"{}\" has no object in \"{name}\"", change.op))
        })?;
        let part = |name, json| match form {
            Envelope::Flat => Image { json, record },
            _ => Image { json, record: record.and_then(|record| record.child(name)) },
        };
        let image = part(name, image);
        if let Some(before) = change
            .before
            .filter(|_| change.op == "u")
            .map(|before| part("before", before))
            .filter(|before| self.changes_key(*before, image, &layouts, builder.mapping))
        {
            change.is_key_change = true;
            before.parse(&mut self.parser, &layouts.before, |row| {
                builder.add(Record { input, values: Values::Fields(row), change: Some(&change), is_delete: true })
            })?;
        }
        self.image((image, if form == Envelope::Flat { &layouts.whole } else { layout }), Some(&change), input, builder)
    }

    fn image(
        &mut self,
        (image, layout): (Image, &Layout),
        change: Option<&Change>,
        input: &Input,
        builder: &mut RowBuilder,
    ) -> Result<(), Box<LoadError>> {
        let is_delete = builder.mapping.config.is_upsert && change.is_some_and(|change| change.op == "d");
        image.parse(&mut self.parser, layout, |row| {
            let rows = builder.changes.rows.len();
            builder.add(Record { input, values: Values::Fields(row), change, is_delete })?;
            if builder.changes.rows.len() > rows { builder.fidelity.check(row, change) } else { Ok(()) }
        })
    }

    /// Debezium sends a key change as an update if the target's key is not the source's primary key.
    fn changes_key(&mut self, before: Image, after: Image, layouts: &Layouts, mapping: &Mapping) -> bool {
        let variables = mapping.key_variables.iter().map(|index| &mapping.variables[*index]);
        if mapping.key_variables.is_empty() || variables.clone().any(|variable| variable.is_whole_message()) {
            return false;
        }
        let mut key = |image: Image| {
            let mut values: Option<Vec<String>> = None;
            let parsed = image.parse::<Malformed>(&mut self.parser, &layouts.after, |row| {
                values = variables
                    .clone()
                    .map(|variable| row.json(variable.slot?).filter(|raw| *raw != "null").map(Into::into))
                    .collect();
                Ok(())
            });
            parsed.ok().and(values)
        };
        key(before).is_some_and(|old| key(after).is_some_and(|new| old != new))
    }

    /// Deletes the row that the message key identifies.
    fn tombstone(&mut self, input: &Input, builder: &mut RowBuilder) -> Result<(), Box<LoadError>> {
        let Mapping { config, key_variables, variables, .. } = builder.mapping;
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
            let (object, layouts) = self.schemas.extract_payload(text.trim(), &input.layout.key_schema)?;
            // Without an envelope, paths start at the wrapper.
            let object = if config.envelope.is_some() { object } else { &text };
            self.key_parser.parse(&layouts.whole, object.as_bytes(), |row| delete(Values::Fields(row)))
        } else if key_variables.len() == 1 {
            let variable = &variables[key_variables[0]];
            let converted = variable.converter.convert_text(&text).map_err(|error| row::labeled(error, variable))?;
            delete(Values::Key(converted.as_deref().unwrap_or(&text)))
        } else {
            Err(LoadError::invalid(
                "the key of a tombstone must be a JSON object, because the target's key has several fields",
            ))
        }
    }
}

//! Parses messages into rows, whose values are ready for PostgreSQL's input functions.

use super::csv::{Cell, Quoting, Tokenizer};
use super::csv_header::Csv;
use super::encoding::invalid_byte;
use super::fields::{Match, extra_field};
use super::json_writer::{EMBEDDED_NULL, JsonWriter};
use super::layout::Syntax;
use super::locale::{self, Reading};
use super::typed::{ColumnType, Converter, Declared};
use super::{Constants, Field, Fields, Kind, Layout, Malformed, Selector, json};
use std::borrow::Cow;
use std::ops::Range;
use std::rc::Rc;

/// Bounds of the cache of JSON keys, since keys may be data.
const MAX_CACHED_KEYS: usize = 4096;
const MAX_CACHED_KEY_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// The row lacks the field.
    Missing,
    Null,
    /// Contains no NUL.
    Text(&'a str),
}

/// Where a slot's value is in a JSON object.
#[derive(Clone, Default)]
struct Member {
    range: Range<usize>,
    quality: Match,
    is_duplicate: bool,
}

/// Holds the buffers and caches that make parsing a typical message free of allocations.
#[derive(Default)]
pub struct Parser {
    fields: Rc<Fields>,
    keys: hashbrown::HashMap<String, Vec<(usize, Match)>>,
    members: Vec<Member>,
    tokenizer: Tokenizer,
    /// The CSV layout for which `binding` has each slot's cell.
    bound: Option<Rc<Csv>>,
    binding: Vec<Option<usize>>,
    /// Cells below an empty header name.
    unnamed: Vec<usize>,
    /// The constants of the current layout, and the index of each slot's.
    constants: Option<(Rc<Constants>, Vec<Option<usize>>)>,
    /// The schema of the current layout, and each slot's type in it.
    schema: Option<(Rc<Declared>, Vec<Declared>)>,
    /// For the slots in `Fields::nested`, the top-level value.
    heads: Vec<Range<usize>>,
    /// Whether the current object may have a field without a slot.
    has_extra: bool,
}

impl Parser {
    pub fn new(fields: Rc<Fields>) -> Self {
        Self { members: vec![Member::default(); fields.slots.len()], fields, ..Self::default() }
    }

    /// Calls `each` for every row of a message. After an error, the rows already delivered must be discarded.
    pub fn parse<E: From<Malformed>>(
        &mut self,
        layout: &Layout,
        message: &[u8],
        mut each: impl FnMut(&mut Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if layout.constants.as_ref() != self.constants.as_ref().map(|bound| &bound.0) {
            self.constants = layout.constants.clone().map(|constants| {
                let indexes = self.fields.best_matches(constants.iter().map(|constant| constant.0.as_str()));
                (constants, indexes)
            });
        }
        if layout.schema.as_ref().map(Rc::as_ptr) != self.schema.as_ref().map(|bound| Rc::as_ptr(&bound.0)) {
            self.schema = layout.schema.as_ref().map(|schema| (schema.clone(), self.fields.types_in(schema)));
        }
        let text = layout.encoding.decode(message)?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
        let mut deliver = |parser: &Self, text: &str, csv: Option<&Csv>| {
            each(&mut Row { parser, text, csv, converted: String::new() })
        };
        match &layout.syntax {
            Syntax::Csv(csv) => self.parse_csv(csv, layout.strict, text, deliver),
            Syntax::Json { .. } => {
                let mut object = |text: &str| -> Result<usize, E> {
                    let length = self.find_members(text, layout.strict)?;
                    deliver(self, text, None).map(|()| length)
                };
                let is_separator = |c: char| c.is_ascii_whitespace() || c == ',';
                let mut rest = text.trim_start_matches(is_separator);
                loop {
                    let length = match rest.starts_with('[') {
                        true => json::leading_array(rest, &mut |element| object(element).map(drop))?,
                        false => object(rest)?,
                    };
                    rest = rest[length..].trim_start_matches(is_separator);
                    if rest.is_empty() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Locates every slot's value in the object at the start of `text`, and returns the object's length.
    fn find_members(&mut self, text: &str, strict: bool) -> Result<usize, Malformed> {
        let Self { fields, keys, members, heads, has_extra, .. } = self;
        let range_of = |part: &str| {
            let start = part.as_ptr().addr() - text.as_ptr().addr();
            start..start + part.len()
        };
        members.fill(Member::default());
        let (mut any_match, mut any_extra) = (false, false);
        let length = json::leading_object(text, |name, value| {
            let mut assign = |matches: &[(usize, Match)]| {
                any_extra |= matches.is_empty();
                for &(slot, quality) in matches {
                    let member = &mut members[slot];
                    any_match = true;
                    any_extra |= member.quality != Match::None;
                    member.is_duplicate |= quality == member.quality;
                    if quality > member.quality {
                        *member = Member { range: range_of(value), quality, is_duplicate: false };
                    }
                }
            };
            if let Some(matches) = keys.get(name) {
                return assign(matches);
            }
            let matches = fields.matches(name);
            assign(&matches);
            if keys.len() < MAX_CACHED_KEYS && name.len() <= MAX_CACHED_KEY_BYTES {
                keys.insert(name.into(), matches);
            }
        })?;
        if any_extra && let Some(slot) = members.iter().position(|member| member.is_duplicate) {
            return Err(Malformed::Invalid(fields.duplicate_field(slot)));
        }
        if any_extra && strict && fields.whole.is_empty() {
            let mut result = Ok(());
            json::leading_object(text, |name, value| {
                if result.is_ok() && members.iter().all(|member| member.range != range_of(value)) {
                    result = Err(Malformed::Invalid(extra_field(name)));
                }
            })?;
            result?;
        }
        if !any_match && fields.requires_match() {
            return Err(Malformed::Invalid("the target has no column for any field of the message".into()));
        }
        *has_extra = any_extra;
        heads.clear();
        for &slot in &fields.nested {
            heads.push(members[slot].range.clone());
            if let Selector::Path(path) = &fields.slots[slot].selector {
                let range = &mut members[slot].range;
                *range = json::descend(&text[range.clone()], &path[1..])?.map(range_of).unwrap_or_default();
            }
        }
        fields.whole.iter().for_each(|slot| members[*slot].range = 0..length);
        Ok(length)
    }

    fn parse_csv<E: From<Malformed>>(
        &mut self,
        csv: &Rc<Csv>,
        strict: bool,
        text: &str,
        mut deliver: impl FnMut(&Self, &str, Option<&Csv>) -> Result<(), E>,
    ) -> Result<(), E> {
        if memchr::memchr(0, text.as_bytes()).is_some() {
            return Err(invalid_byte("UTF8", 0).into());
        }
        let (mut csv, mut expects_header, mut at) = (Rc::clone(csv), csv.inline_header, 0);
        // A Markdown fence or the end-of-file character of DOS.
        let is_trailer = matches!(text.trim_end(), "```" | "\x1a");
        while at < text.len() {
            at = self.tokenizer.split(csv.dialect, text.as_bytes(), at).map_err(Malformed::from)?;
            let cells = &self.tokenizer.cells;
            let is_blank = |cell: &Cell| cell.quoting == Quoting::Bare && is_blank(self.tokenizer.text(text, cell));
            if is_trailer && cells.len() < csv.names.len() || cells.iter().all(is_blank) {
                continue;
            }
            if std::mem::take(&mut expects_header) {
                if csv.names.is_empty() {
                    csv = Rc::new(Csv { names: self.tokenizer.names(text), ..Csv::clone(&csv) });
                    self.bind(&csv, strict)?;
                }
                continue;
            }
            self.bind(&csv, strict)?;
            self.check_width(&csv, strict, text)?;
            deliver(self, text, Some(&csv))?;
        }
        Ok(())
    }

    fn bind(&mut self, csv: &Rc<Csv>, strict: bool) -> Result<(), Malformed> {
        // `Rc` compares addresses first.
        if self.bound.as_ref() != Some(csv) {
            let binding = self.fields.bind(&csv.names, strict).map_err(Malformed::Invalid)?;
            if self.fields.requires_match() && binding.iter().all(Option::is_none) {
                return Err(Malformed::Invalid("the target has no column for any field of the header".into()));
            }
            self.binding = binding;
            self.unnamed = (0..csv.names.len()).filter(|index| csv.names[*index].is_empty()).collect();
        }
        self.bound = Some(Rc::clone(csv));
        Ok(())
    }

    fn check_width(&self, csv: &Csv, strict: bool, text: &str) -> Result<(), Malformed> {
        let cells = &self.tokenizer.cells;
        if let Some(name) = csv.names.iter().skip(cells.len()).find(|name| !name.is_empty()) {
            return Err(Malformed::Invalid(format!("missing data for column \"{name}\"")));
        }
        let mut extra =
            self.unnamed.iter().filter_map(|index| cells.get(*index)).chain(cells.iter().skip(csv.names.len()));
        if strict && extra.any(|cell| !is_blank(self.tokenizer.text(text, cell))) {
            return Err(Malformed::Invalid("extra data after last expected column".into()));
        }
        Ok(())
    }
}

#[inline]
fn is_blank(text: &str) -> bool {
    text.chars().all(char::is_whitespace)
}

/// One row of a message.
pub struct Row<'a> {
    parser: &'a Parser,
    text: &'a str,
    csv: Option<&'a Csv>,
    /// The last value, if it differs from the input.
    converted: String,
}

impl<'a> Row<'a> {
    /// The raw JSON of a field. `None` if it is missing, and for CSV.
    #[inline]
    pub fn json(&self, slot: usize) -> Option<&'a str> {
        let range = self.parser.members[slot].range.clone();
        (self.csv.is_none() && !range.is_empty()).then(|| &self.text[range])
    }

    /// The raw JSON of the top-level field that contains a slot's value.
    pub fn top_level_json(&self, slot: usize) -> Option<&'a str> {
        match self.parser.fields.nested.iter().position(|nested| *nested == slot) {
            Some(index) => self.text.get(self.parser.heads.get(index)?.clone()),
            None => self.json(slot),
        }
    }

    #[inline]
    pub fn declared(&self, slot: usize) -> &'a Declared {
        self.parser.schema.as_ref().map_or(&Declared::Unknown, |(_, types)| &types[slot])
    }

    /// Calls `each` with the names of the JSON fields that no slot reads.
    pub fn extra_fields(&self, mut each: impl FnMut(&str)) -> Result<(), Malformed> {
        let Parser { fields, keys, has_extra, .. } = self.parser;
        if *has_extra && self.csv.is_none() && fields.whole.is_empty() {
            json::leading_object(self.text, |name, _| {
                if keys.get(name).map_or_else(|| fields.matches(name).is_empty(), Vec::is_empty) {
                    each(name);
                }
            })?;
        }
        Ok(())
    }

    /// The value for a column of which only the [`Kind`] is known.
    pub fn value(&mut self, slot: usize) -> Result<Value<'_>, Malformed> {
        let column = match self.parser.fields.slots[slot].kind {
            Kind::Json => ColumnType::Json,
            Kind::Array => ColumnType::Array { element: Box::new(ColumnType::Other), delimiter: ',' },
            _ => ColumnType::Bytea,
        };
        self.convert(slot, &Converter::new(column))
    }

    #[inline]
    pub fn convert(&mut self, slot: usize, converter: &Converter) -> Result<Value<'_>, Malformed> {
        let fields = &self.parser.fields;
        let (field, mut is_converted) = (&fields.slots[slot], false);
        let text = match self.csv {
            Some(csv) => match self.parser.binding[slot].map(|index| self.cell(csv, index)) {
                None if fields.whole.contains(&slot) => Cow::Owned(self.csv_as_json(csv)),
                None => match self.constant(slot) {
                    Value::Text(text) => Cow::Borrowed(text),
                    other => return Ok(other),
                },
                Some(Some(text)) if !(field.kind.is_never_empty() && is_blank(text)) => Cow::Borrowed(text),
                Some(_) => return Ok(Value::Null),
            },
            None => match self.json(slot) {
                None => match self.constant(slot) {
                    Value::Text(text) => Cow::Borrowed(text),
                    other => return Ok(other),
                },
                Some("null")
                    if self.is_embedded_null(slot)
                        && let Some(text) = converter.convert(EMBEDDED_NULL, &Declared::Json)? =>
                {
                    text
                }
                Some("null") => return Ok(Value::Null),
                Some(raw) if converter.reads_json || self.parser.schema.is_some() => {
                    is_converted = true;
                    converter.convert(raw, self.declared(slot))?.unwrap_or_default()
                }
                Some(raw) if field.kind != Kind::Json && raw.starts_with('"') => json::string(raw)?,

                Some(raw) => Cow::Borrowed(raw),
            },
        };
        let is_standard = match field.kind {
            Kind::Integer => locale::is_plain_number(&text, false),
            Kind::Number => self.csv.is_none_or(|csv| locale::is_plain_number(&text, !may_group_with_points(csv))),
            Kind::Date => fields.knows_dates || text.bytes().take(3).all(|byte| byte.is_ascii_digit()),
            _ => true,
        };
        let mut text = if is_standard { text } else { self.standardize(field, text)? };
        if !is_converted && let Some(converted) = converter.convert_text(&text)? {
            text = converted.into();
        }
        match text {
            Cow::Borrowed(text) => Ok(Value::Text(text)),
            Cow::Owned(text) => {
                self.converted = text;
                Ok(Value::Text(&self.converted))
            }
        }
    }

    fn is_embedded_null(&self, slot: usize) -> bool {
        matches!(self.declared(slot), Declared::Json)
            && self.text[..self.parser.members[slot].range.end].ends_with(EMBEDDED_NULL)
    }

    /// The value of a field that the message lacks.
    fn constant(&self, slot: usize) -> Value<'a> {
        match self.parser.constants.as_ref().and_then(|(constants, indexes)| constants.get(indexes[slot]?)) {
            Some((_, value)) => value.as_deref().map_or(Value::Null, Value::Text),
            None => Value::Missing,
        }
    }

    /// Rewrites a number or date in a local notation.
    #[cold]
    fn standardize(&self, field: &Field, text: Cow<'a, str>) -> Result<Cow<'a, str>, Malformed> {
        let (reading, option) = match self.csv {
            _ if field.kind == Kind::Date => (locale::date(&text), "dates"),
            Some(csv) => (locale::number(&text, csv.decimal, may_group_with_points(csv)), "decimal"),
            None => (Reading::Unchanged, "decimal"),
        };
        let column = &field.name;
        let text = match reading {
            Reading::Is(standard) => Cow::Owned(standard),
            Reading::Unchanged => text,
            Reading::Ambiguous => {
                return Err(Malformed::Ambiguous { column: column.clone(), value: format!("{text:.200}"), option });
            }
            Reading::Invalid(why) => {
                return Err(Malformed::Invalid(format!("column \"{column}\": \"{text:.200}\" {why}")));
            }
        };
        let integer = if field.kind == Kind::Integer { locale::integer(&text) } else { None };
        Ok(integer.map_or(text, Cow::Owned))
    }

    /// A CSV value, or `None` for NULL.
    #[inline]
    fn cell(&self, csv: &Csv, index: usize) -> Option<&'a str> {
        let cell = self.parser.tokenizer.cells.get(index)?;
        let text = self.parser.tokenizer.text(self.text, cell);
        if cell.quoting != Quoting::Bare {
            return Some(text);
        }
        let text = if csv.padded && index > 0 { text.strip_prefix(' ').unwrap_or(text) } else { text };
        (text != csv.null).then_some(text)
    }

    fn csv_as_json(&self, csv: &Csv) -> String {
        let mut out = JsonWriter::default();
        out.open(b'{');
        for (index, name) in csv.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            out.key(name);
            out.value(self.cell(csv, index));
        }
        out.close(b'}');
        String::from_utf8(out.bytes).unwrap_or_default()
    }
}

/// Spreadsheets separate fields with semicolons in locales where 1.000 is a thousand.
#[inline]
fn may_group_with_points(csv: &Csv) -> bool {
    csv.decimal.map_or(csv.dialect.delimiter == b';', |mark| mark == ',')
}

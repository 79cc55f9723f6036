//! Parses messages into rows, whose values are ready for PostgreSQL's input functions.

use super::change::Placeholder;
use super::csv::{Cell, Quoting, Tokenizer};
use super::csv_header::Csv;
use super::encoding::invalid_byte;
use super::fields::{Match, extra_field};
use super::layout::Syntax;
use super::layout::Unread;
use super::locale::{self, Reading};
use super::record::{EMBEDDED_NULL, Item, Tag};
use super::typed::{ColumnType, Converter, Declared, Node};
use super::{Constants, Field, Fields, Kind, Layout, Malformed, Selector, Unmatched, UnmatchedField, json};
use serde::Serializer;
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

/// Where a slot's value is in an object.
#[derive(Clone, Default)]
struct Member {
    range: Range<usize>,
    quality: Match,
    is_duplicate: bool,
}

/// The fields of one row.
#[derive(Clone, Copy)]
enum Object<'a> {
    /// At the start of the text.
    Json(&'a str),
    Record(Item<'a>),
}

impl<'a> Object<'a> {
    /// Calls `each` with the name of every member and the range of its value. Returns the object's length.
    #[inline]
    fn members(self, mut each: impl FnMut(&str, Range<usize>)) -> Result<usize, Malformed> {
        match self {
            Self::Json(text) => json::leading_object(text, |name, value| each(name, range_in(text, value))),
            Self::Record(record) if record.tag == Tag::Object => {
                let end_of = |part: &[u8]| part.as_ptr_range().end.addr() - record.content.as_ptr().addr();
                for (name, value) in record.members() {
                    each(name, end_of(name.as_bytes())..end_of(value.content));
                }
                Ok(record.content.len())
            }
            Self::Record(_) => Err(Malformed::Invalid("the message is not a record or map".into())),
        }
    }

    /// The name of an SQL type for a member, if the message or its schema declares one.
    fn column_type(self, name: &str, value: Range<usize>, schema: Option<&Declared>) -> Option<&'static str> {
        match self {
            Self::Json(_) => schema?.child(name).column_type(),
            Self::Record(record) => Item::new(&record.content[value]).column_type(),
        }
    }
}

#[inline]
fn range_in(text: &str, part: &str) -> Range<usize> {
    let start = part.as_ptr().addr() - text.as_ptr().addr();
    start..start + part.len()
}

/// What is known about the name of a member.
struct Key {
    matches: Vec<(usize, Match)>,
    /// Whether it has no slot, and has not been reported with the type that a value may reveal.
    is_unreported: bool,
}

/// Holds the buffers and caches that make parsing a typical message free of allocations.
#[derive(Default)]
pub struct Parser {
    fields: Rc<Fields>,
    keys: hashbrown::HashMap<String, Key>,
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
    /// For each slot, whether several fields of one row have matched it.
    is_contested: Vec<bool>,
    /// The unread fields of the current layout.
    unread: Option<Rc<Unread>>,
    unmatched: Unmatched,
    /// Option `exact` of the current layout.
    is_exact: bool,
}

impl Parser {
    pub fn new(fields: Rc<Fields>) -> Self {
        let slots = fields.slots.len();
        Self { members: vec![Member::default(); slots], is_contested: vec![false; slots], fields, ..Self::default() }
    }

    /// The fields of all parsed messages that no slot has read.
    pub fn into_unmatched(self) -> Unmatched {
        if self.fields.whole.is_empty() { self.unmatched } else { Unmatched::default() }
    }

    #[inline]
    fn bind_layout(&mut self, layout: &Layout) {
        self.is_exact = layout.is_exact;
        if layout.constants.as_ref() != self.constants.as_ref().map(|bound| &bound.0) {
            self.constants = layout.constants.clone().map(|constants| {
                let indexes = self.fields.best_matches(constants.iter().map(|constant| constant.0.as_str()));
                (constants, indexes)
            });
            for (name, _) in layout.constants.iter().flat_map(|constants| constants.iter()) {
                if self.fields.matches(name).is_empty() {
                    self.unmatched.note(name, UnmatchedField::default());
                }
            }
        }
        if layout.unread.as_ref().map(Rc::as_ptr) != self.unread.as_ref().map(Rc::as_ptr) {
            self.unread.clone_from(&layout.unread);
            for (name, column_type) in layout.unread.iter().flat_map(|unread| unread.iter()) {
                self.unmatched.note(name, UnmatchedField { column_type: *column_type, is_shadowed: false });
            }
        }
        if layout.schema.as_ref().map(Rc::as_ptr) != self.schema.as_ref().map(|bound| Rc::as_ptr(&bound.0)) {
            self.schema = layout.schema.as_ref().map(|schema| (schema.clone(), self.fields.types_in(schema)));
        }
    }

    /// Like [`Self::parse`], for a typed record or a part of one, whatever the syntax of the layout.
    pub fn parse_record<E: From<Malformed>>(
        &mut self,
        layout: &Layout,
        record: Item,
        mut each: impl FnMut(&mut Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.bind_layout(layout);
        let mut deliver = |record: Item| {
            self.find_members(Object::Record(record), layout.strict)?;
            each(&mut Row { parser: self, text: "", csv: None, record: Some(record), converted: String::new() })
        };
        if record.tag == Tag::List { record.elements().try_for_each(deliver) } else { deliver(record) }
    }

    /// Calls `each` for every row of a message. After an error, the rows already delivered must be discarded.
    pub fn parse<E: From<Malformed>>(
        &mut self,
        layout: &Layout,
        message: &[u8],
        mut each: impl FnMut(&mut Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some(record) = layout.record(message) {
            return self.parse_record(layout, record, each);
        }
        self.bind_layout(layout);
        let text = layout.encoding.decode(message)?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
        let mut deliver = |parser: &Self, text: &str, csv: Option<&Csv>| {
            each(&mut Row { parser, text, csv, record: None, converted: String::new() })
        };
        match &layout.syntax {
            Syntax::Csv(csv) => self.parse_csv(csv, layout.strict, text, deliver),
            Syntax::Json { .. } => {
                let mut object = |text: &str| -> Result<usize, E> {
                    let length = self.find_members(Object::Json(text), layout.strict)?;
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

    /// Locates every slot's value in an object, and returns the object's length.
    fn find_members(&mut self, object: Object, strict: bool) -> Result<usize, Malformed> {
        let Self { fields, keys, members, heads, has_extra, is_contested, unmatched, schema, .. } = self;
        let schema = schema.as_ref().map(|(schema, _)| &**schema);
        members.fill(Member::default());
        let mut any_match = false;
        let mut any_extra = false;
        let mut is_newly_contested = false;
        let length = object.members(|name, value| {
            let mut assign = |key: &mut Key| {
                any_extra |= key.matches.is_empty();
                if key.is_unreported {
                    let column_type = object.column_type(name, value.clone(), schema);
                    unmatched.note(name, UnmatchedField { column_type, is_shadowed: false });
                    key.is_unreported = column_type.is_none() && matches!(object, Object::Record(_));
                }
                for &(slot, quality) in &key.matches {
                    let member = &mut members[slot];
                    any_match = true;
                    if member.quality != Match::None {
                        any_extra = true;
                        is_newly_contested |= !std::mem::replace(&mut is_contested[slot], true);
                    }
                    member.is_duplicate |= quality == member.quality;
                    if quality > member.quality {
                        *member = Member { range: value.clone(), quality, is_duplicate: false };
                    }
                }
            };
            if let Some(key) = keys.get_mut(name) {
                return assign(key);
            }
            let matches = fields.matches(name);
            let mut key = Key { is_unreported: matches.is_empty(), matches };
            assign(&mut key);
            if keys.len() < MAX_CACHED_KEYS && name.len() <= MAX_CACHED_KEY_BYTES {
                keys.insert(name.into(), key);
            }
        })?;
        if any_extra && let Some(slot) = members.iter().position(|member| member.is_duplicate) {
            return Err(Malformed::Invalid(fields.duplicate_field(slot)));
        }
        if (any_extra && strict || is_newly_contested) && fields.whole.is_empty() {
            let mut first_extra = None;
            object.members(|name, value| {
                if members.iter().all(|member| member.range != value) {
                    first_extra.get_or_insert_with(|| extra_field(name));
                    unmatched.note(name, UnmatchedField { column_type: None, is_shadowed: true });
                }
            })?;
            if let Some(message) = first_extra.filter(|_| strict) {
                return Err(Malformed::Invalid(message));
            }
        }
        if !any_match && fields.requires_match() {
            return Err(Malformed::Invalid("the target has no column for any field of the message".into()));
        }
        *has_extra = any_extra;
        // The paths of a typed record are followed on access.
        let Object::Json(text) = object else { return Ok(length) };
        heads.clear();
        for &slot in &fields.nested {
            heads.push(members[slot].range.clone());
            if let Selector::Path(path) = &fields.slots[slot].selector {
                let range = &mut members[slot].range;
                *range = json::descend(&text[range.clone()], &path[1..])?
                    .map(|part| range_in(text, part))
                    .unwrap_or_default();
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
            for (index, name) in csv.names.iter().enumerate() {
                if !name.is_empty() && !binding.contains(&Some(index)) {
                    let is_shadowed = !self.fields.matches(name).is_empty();
                    self.unmatched.note(name, UnmatchedField { column_type: None, is_shadowed });
                }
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
    /// Instead of `text`.
    record: Option<Item<'a>>,
    /// The last value, if it differs from the input.
    converted: String,
}

impl<'a> Row<'a> {
    /// The raw JSON of a field. `None` if it is missing, and for other formats.
    #[inline]
    fn raw(&self, slot: usize) -> Option<&'a str> {
        let range = self.parser.members[slot].range.clone();
        (self.csv.is_none() && !range.is_empty()).then(|| self.text.get(range))?
    }

    /// The value of a typed record at up to `steps` of a slot's path.
    #[inline]
    fn node(&self, record: Item<'a>, slot: usize, steps: usize) -> Result<Option<Node<'a>>, Malformed> {
        let below_top = match &self.parser.fields.slots[slot].selector {
            Selector::Name => &[],
            Selector::Path(path) if path.is_empty() => return Ok(Some(Node::Typed(record))),
            Selector::Path(path) => &path[1..path.len().min(steps)],
        };
        match &record.content[self.parser.members[slot].range.clone()] {
            [] => Ok(None),
            top => Node::descend(Item::new(top), below_top),
        }
    }

    /// The whole row, if it is a typed record.
    pub fn record(&self) -> Option<Item<'a>> {
        self.record
    }

    /// A field as JSON. `None` if it is missing, and for CSV.
    #[inline]
    pub fn json(&self, slot: usize) -> Option<Cow<'a, str>> {
        let Some(record) = self.record else { return self.raw(slot).map(Cow::Borrowed) };
        match self.node(record, slot, usize::MAX).ok()?? {
            Node::Json(raw, _) => Some(raw.into()),
            Node::Typed(item) => item.to_json().ok(),
        }
    }

    /// Whether a slot's value, or the top-level field that contains it, is a placeholder. For the whole row, any field.
    pub fn has_placeholder(&self, slot: usize, placeholder: &Placeholder) -> bool {
        let fields = &self.parser.fields;
        let json = |raw| Node::Json(raw, &Declared::Unknown);
        let value = match self.record {
            Some(record) => self.node(record, slot, usize::MAX).ok().flatten(),
            None => self.raw(slot).map(json),
        };
        if fields.whole.contains(&slot) {
            let mut found = false;
            let mut check = |_: &str, member: Node| {
                found |= placeholder.matches_node(member);
                Ok(())
            };
            return value.is_some_and(|row| row.members(&mut check).is_ok()) && found;
        }
        let top = fields.nested.iter().position(|nested| *nested == slot).and_then(|index| match self.record {
            Some(record) => self.node(record, slot, 1).ok()?,
            None => self.text.get(self.parser.heads.get(index)?.clone()).map(json),
        });
        value.into_iter().chain(top).any(|node| placeholder.matches_node(node))
    }

    #[inline]
    pub fn declared(&self, slot: usize) -> &'a Declared {
        self.parser.schema.as_ref().map_or(&Declared::Unknown, |(_, types)| &types[slot])
    }

    /// Calls `each` with the names of the fields that no slot reads.
    pub fn extra_fields(&self, mut each: impl FnMut(&str)) -> Result<(), Malformed> {
        let Parser { fields, keys, has_extra, .. } = self.parser;
        if *has_extra && self.csv.is_none() && fields.whole.is_empty() {
            self.record.map_or(Object::Json(self.text), Object::Record).members(|name, _| {
                if keys.get(name).map_or_else(|| fields.matches(name).is_empty(), |key| key.matches.is_empty()) {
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
            None if let Some(record) = self.record => match self.node(record, slot, usize::MAX)? {
                Some(node) => {
                    is_converted = true;
                    let Some(text) = converter.convert_node(node)? else { return Ok(Value::Null) };
                    text
                }
                None => match self.constant(slot) {
                    Value::Text(text) => Cow::Borrowed(text),
                    other => return Ok(other),
                },
            },
            None => match self.raw(slot) {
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
        // The converter has checked the values of a typed record before their casts.
        let is_checked = is_converted && self.record.is_some();
        if !is_converted && let Some(converted) = converter.convert_text(&text)? {
            text = converted.into();
        } else if self.parser.is_exact && !is_checked {
            crate::exact::check(&text, &converter.column)?;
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
        let named = csv.names.iter().enumerate().filter(|(_, name)| !name.is_empty());
        let mut json = Vec::new();
        // Writing to memory cannot fail.
        let _ = serde_json::Serializer::new(&mut json).collect_map(named.map(|(at, name)| (name, self.cell(csv, at))));
        String::from_utf8(json).unwrap_or_default()
    }
}

/// Spreadsheets separate fields with semicolons in locales where 1.000 is a thousand.
#[inline]
fn may_group_with_points(csv: &Csv) -> bool {
    csv.decimal.map_or(csv.dialect.delimiter == b';', |mark| mark == ',')
}

//! How the messages of one file or partition are written.

use super::csv_header::Csv;
use super::options::{Format, Options};
use super::record::Item;
use super::typed::Declared;
use super::{Encoding, Fields, json_framing, line_end};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::rc::Rc;

/// Fields that all rows of a file share, such as partition columns: names, and text or NULL.
pub type Constants = Vec<(String, Option<String>)>;

/// Fields that a reader omits from its messages: names, and those of SQL types for them.
pub(crate) type Unread = Vec<(String, Option<&'static str>)>;

/// What a saved layout starts with if it includes its message as a typed record, in base64.
const RECORD_PREFIX: &str = "{\"record\":\"";

#[derive(Debug, Clone)]
pub struct Layout {
    pub(crate) encoding: Encoding,
    /// Option `encoding`, which a byte-order mark may have overruled.
    declared: Option<Encoding>,
    pub(crate) syntax: Syntax,
    /// Whether messages are typed records, which have no syntax.
    has_records: bool,
    /// Whether a field without a column is an error.
    pub(crate) strict: bool,
    /// Option `exact`.
    pub(crate) is_exact: bool,
    /// The type of JSON messages. For typed records, what their values have in common.
    pub schema: Option<Rc<Declared>>,
    /// The type of Kafka keys.
    pub key_schema: Option<Rc<Declared>>,
    pub(crate) constants: Option<Rc<Constants>>,
    pub(crate) unread: Option<Rc<Unread>>,
}

#[derive(Debug, Clone)]
pub(crate) enum Syntax {
    /// `lines`: the file starts like JSON Lines.
    Json {
        lines: bool,
    },
    Csv(Rc<Csv>),
}

/// What was detected in the source, stored with dead letters. The rest comes from the options at replay.
#[derive(Serialize, Deserialize)]
struct Saved {
    encoding: Encoding,
    declared: Option<Encoding>,
    csv: Option<Csv>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schema: Option<Declared>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_schema: Option<Declared>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    constants: Option<Constants>,
}

impl Layout {
    /// JSON in UTF-8.
    pub fn json(strict: bool) -> Self {
        Self {
            encoding: Encoding::Utf8,
            declared: None,
            syntax: Syntax::Json { lines: false },
            has_records: false,
            strict,
            is_exact: false,
            schema: None,
            key_schema: None,
            constants: None,
            unread: None,
        }
    }

    /// Declares the type of the records.
    pub fn with_schema(self, schema: Option<Rc<Declared>>) -> Self {
        Self { schema, ..self }
    }

    /// The same for messages that are typed records.
    pub fn of_records(self, schema: Option<Rc<Declared>>) -> Self {
        Self { has_records: true, schema, ..self }
    }

    pub(crate) fn with_unread(self, unread: Unread) -> Self {
        Self { unread: (!unread.is_empty()).then(|| Rc::new(unread)), ..self }
    }

    /// The message as a typed record, if it is one.
    #[inline]
    pub fn record<'a>(&self, message: &'a [u8]) -> Option<Item<'a>> {
        self.has_records().then(|| Item::new(message))
    }

    #[inline]
    pub fn has_records(&self) -> bool {
        self.has_records
    }

    /// The message as users see it: a typed record becomes JSON.
    pub fn display<'a>(&self, message: &'a [u8]) -> Cow<'a, [u8]> {
        self.record(message).map_or(message.into(), |record| record.display().into())
    }

    /// Adds a typed record to the result of [`Self::save`], since its JSON lacks the types.
    pub fn attach_record(saved: &str, record: &[u8]) -> String {
        format!("{RECORD_PREFIX}{}\",{}", BASE64_STANDARD.encode(record), saved.strip_prefix('{').unwrap_or(saved))
    }

    /// The reverse of [`Self::attach_record`]. `None` if there is no record.
    pub fn detach_record(saved: &str) -> Option<(String, Vec<u8>)> {
        let (record, rest) = saved.strip_prefix(RECORD_PREFIX)?.split_once("\",")?;
        Some((format!("{{{rest}"), BASE64_STANDARD.decode(record).ok()?))
    }

    /// Supplies values for fields that a row lacks. Those without a column are ignored.
    pub fn with_constants(self, constants: Constants) -> Self {
        Self { constants: (!constants.is_empty()).then(|| Rc::new(constants)), ..self }
    }

    fn from_options(format: Format, options: &Options) -> Self {
        let strict = options.text("extra_fields").map_or(format == Format::Csv, |choice| choice == "error");
        let declared = options.text("encoding").map(Encoding::named);
        let is_exact = options.flag("exact") == Some(true);
        Self { encoding: declared.clone().unwrap_or(Encoding::Utf8), declared, is_exact, ..Self::json(strict) }
    }

    fn with_csv(self, csv: Csv, fields: &Fields) -> Result<Self, String> {
        fields.bind(&csv.names, self.strict)?;
        Ok(Self { syntax: Syntax::Csv(Rc::new(csv)), ..self })
    }

    /// For messages that arrive already separated.
    pub fn of_messages(format: Format, options: &Options, fields: &Fields) -> Result<Self, String> {
        let layout = Self::from_options(format, options);
        if format == Format::Csv { layout.with_csv(Csv::from_options(options, fields), fields) } else { Ok(layout) }
    }

    /// For a text file that starts with `head`, with the offset of its first message. `None` if no CSV header is found.
    pub(crate) fn detect(
        format: Format,
        options: &Options,
        fields: &Fields,
        head: &[u8],
        at_end: bool,
    ) -> Result<Option<(Self, usize)>, String> {
        if let Some(actual) = binary_format(head) {
            return Err(format!("it is {actual}, not {}", format.name()));
        }
        let (mut encoding, bom) = Encoding::detect(options.text("encoding"), head);
        encoding.confirm(head);
        let layout = Self { encoding, ..Self::from_options(format, options) };
        if format != Format::Csv {
            let lines = json_framing::is_json_lines(&layout.encoding.ascii_view(&head[bom..]));
            return Ok(Some((Self { syntax: Syntax::Json { lines }, ..layout }, bom)));
        }
        let found = Csv::detect(options, fields, &layout.encoding, &head[bom..], at_end);
        let Some((csv, body)) = found.map_err(|error| format!("invalid header: {error}"))? else { return Ok(None) };
        Ok(Some((layout.with_csv(csv, fields)?, bom + body)))
    }

    pub fn save(&self) -> String {
        let csv = if let Syntax::Csv(csv) = &self.syntax { Some(Csv::clone(csv)) } else { None };
        let (schema, constants) = (self.schema.as_deref().cloned(), self.constants.as_deref().cloned());
        serde_json::to_string(&Saved {
            encoding: self.encoding.clone(),
            declared: self.declared.clone(),
            csv,
            schema,
            key_schema: self.key_schema.as_deref().cloned(),
            constants,
        })
        .unwrap_or_default()
    }

    /// The layout of a dead letter, from [`Self::save`] and the current options.
    pub fn restore(format: Format, options: &Options, fields: &Fields, saved: Option<&str>) -> Result<Self, String> {
        let Some(saved) = saved else {
            if format == Format::Csv && !Csv::is_named_by(options) {
                return Err("the dead letter was stored without its CSV header. Set option \"columns\"".into());
            }
            let csv =
                (format == Format::Csv).then(|| Csv { inline_header: false, ..Csv::from_options(options, fields) });
            return Self::from_saved(
                format,
                options,
                fields,
                Saved {
                    encoding: Encoding::AssumedUtf8,
                    declared: None,
                    csv,
                    schema: None,
                    key_schema: None,
                    constants: None,
                },
            );
        };
        let saved = serde_json::from_str(saved).map_err(|error| format!("invalid stored layout: {error}"))?;
        Self::from_saved(format, options, fields, saved)
    }

    fn from_saved(format: Format, options: &Options, fields: &Fields, saved: Saved) -> Result<Self, String> {
        let mut layout = Self::from_options(format, options)
            .with_schema(saved.schema.map(Rc::new))
            .with_constants(saved.constants.unwrap_or_default());
        layout.key_schema = saved.key_schema.map(Rc::new);
        if saved.encoding != Encoding::AssumedUtf8 && saved.declared == layout.declared {
            layout.encoding = saved.encoding;
        }
        let Some(csv) = saved.csv else { return Ok(layout) };
        let Csv { null, decimal, .. } = Csv::from_options(options, fields);
        let names = options.list("columns").unwrap_or(csv.names);
        layout.with_csv(Csv { null, decimal, names, ..csv }, fields)
    }
}

pub(crate) fn missing_header(head: &[u8]) -> String {
    let head = head.trim_ascii_start();
    let line = String::from_utf8_lossy(&head[..line_end(head, 0).unwrap_or(head.len())]).replace('\0', "");
    format!(
        "no header matches the columns of the target; the first line is: {:.200}. Set option \"columns\" to name the fields",
        line.trim_end()
    )
}

pub(crate) fn binary_format(head: &[u8]) -> Option<&'static str> {
    const SIGNATURES: [(&[u8], &str); 9] = [
        (b"PK\x03\x04", "a ZIP archive or a workbook"),
        (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
        (b"PAR1\x15", "a Parquet file"),
        (b"Obj\x01", "an Avro file"),
        (b"BZh91AY", "compressed with bzip2"),
        (b"\xfd7zXZ", "compressed with xz"),
        (b"\x04\x22\x4d\x18", "compressed with LZ4"),
        (b"\x1f\x8b", "compressed twice"),
        (b"\xff\xfe\0\0", "UTF-32 text"),
    ];
    let is_tar = head.get(256..262) == Some(b"\0ustar");
    let known = SIGNATURES.iter().find(|(magic, _)| head.starts_with(magic));
    known.map(|(_, name)| *name).or(is_tar.then_some("a tar archive"))
}

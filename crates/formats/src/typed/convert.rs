//! Converts a value of a declared type into input for a column's type.

use super::epoch::{Number, Unit};
use super::{Casts, ColumnType, Declared, Logical, Node, SqlType, cast, containers, logical, temporal};
use crate::record::EMBEDDED_NULL;
use crate::{Malformed, json, locale};
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::rc::Rc;

/// What a pipeline's options say about values without a declared meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hints {
    /// Values are encoded as by Debezium and Kafka Connect.
    pub is_debezium: bool,
    /// Option `exact`.
    pub is_exact: bool,
    /// Option `epoch`, for this column and for all.
    pub own_unit: Option<Unit>,
    pub common_unit: Option<Unit>,
    /// The connector's settings.
    pub decimal_handling_mode: Option<String>,
    pub binary_handling_mode: Option<String>,
    pub time_precision_mode: Option<String>,
}

/// The conversion for one column.
#[derive(Clone)]
pub struct Converter {
    pub column: ColumnType,
    /// `None` outside pipelines, where no option can resolve an ambiguity.
    hints: Option<Hints>,
    /// Without them, a typed value keeps the notation that it has in its record.
    pub(crate) casts: Option<Rc<dyn Casts>>,
    is_temporal: bool,
    /// Whether JSON without a schema needs more than [`Self::convert_text`].
    pub(crate) reads_json: bool,
}

pub(super) type Converted<'a> = Result<Cow<'a, str>, Malformed>;

pub(super) fn unfit(message: String) -> Malformed {
    Malformed::Conversion { message, sqlstate: "22P02", needs_option: false }
}

pub(super) fn ambiguous(message: String) -> Malformed {
    Malformed::Conversion { message, sqlstate: "22P02", needs_option: true }
}

impl Converter {
    pub fn new(column: ColumnType) -> Self {
        let reads_json = matches!(column, ColumnType::Array { .. } | ColumnType::Composite(_) | ColumnType::Hstore);
        Self { is_temporal: column.scalar().is_temporal(), reads_json, column, hints: None, casts: None }
    }

    pub fn with_casts(self, casts: impl Casts + 'static) -> Self {
        Self { casts: Some(Rc::new(casts)), ..self }
    }

    pub fn with_hints(self, hints: Hints) -> Self {
        Self { reads_json: self.reads_json || hints.is_debezium, hints: Some(hints), ..self }
    }

    /// The text for the column's input function, without NUL, or `None` for NULL. `raw` is one valid JSON value.
    pub fn convert<'a>(&self, raw: &'a str, declared: &Declared) -> Result<Option<Cow<'a, str>>, Malformed> {
        match raw {
            "null" => Ok(None),
            EMBEDDED_NULL => Ok(matches!(self.column, ColumnType::Json | ColumnType::Text).then_some("null".into())),
            _ => self.value(raw, declared, &self.column).map(Some),
        }
    }

    /// The same for text without a type. `None` if it stays as it is.
    #[inline]
    pub fn convert_text(&self, text: &str) -> Result<Option<String>, Malformed> {
        match &self.hints {
            Some(hints) if self.is_temporal => hints.temporal(text, false, &self.column),
            _ => Ok(None),
        }
    }

    /// `None` unless the value has a natural type. A number for a date or time needs a unit instead of a cast.
    #[inline]
    pub(super) fn cast<'a>(&self, raw: &'a str, declared: &Declared, column: &ColumnType) -> Option<Converted<'a>> {
        let (casts, from) = (self.casts.as_deref()?, declared.natural_type(raw)?);
        let text = raw.strip_circumfix('"', '"').unwrap_or(raw);
        let is_escaped = text.len() < raw.len() && text.contains('\\');
        (!(is_escaped || column.is_temporal() && declared.is_number())).then(|| cast::assign(casts, text, from, column))
    }

    /// Recursion is bounded by the nesting of the column's type.
    pub(super) fn value<'a>(&self, raw: &'a str, declared: &Declared, column: &ColumnType) -> Converted<'a> {
        let debezium = self.hints.as_ref().filter(|hints| hints.is_debezium);
        let inferred = match (declared, debezium) {
            (Declared::Unknown | Declared::Struct(_), Some(hints)) => hints.infer(raw, column)?,
            (Declared::TimestampUnion, _) if column.is_temporal() && raw.ends_with("Z\"") => Some(Declared::Timestamp),
            _ => None,
        };
        match (inferred.as_ref().unwrap_or(declared), column, raw.as_bytes().first()) {
            (Declared::Binary, _, Some(b'"')) => binary(raw, column),
            (Declared::String, ColumnType::Json, Some(b'"')) => {
                Ok(json::string(raw).ok().filter(|text| is_json(text)).unwrap_or(raw.into()))
            }
            (declared, ColumnType::Json, _) => containers::decoded_json(raw, declared),
            (Declared::Logical(logical), ..) => self.logical(raw, *logical, column),
            (Declared::Duration { per_second }, ..) if column.is_number() => {
                Ok(temporal::ticks(raw, *per_second).map_or(raw.into(), Cow::Owned))
            }
            (Declared::Json, ColumnType::Text, _) => Ok(raw.into()),
            (declared, _, Some(b'[' | b'{')) => match self.container(Node::Json(raw, declared), column) {
                Some(literal) => literal,
                None => containers::decoded_json(raw, declared),
            },
            (_, ColumnType::Bits { .. }, Some(b't' | b'f')) => Ok(if raw == "true" { "1" } else { "0" }.into()),
            (declared, ..) if let Some(cast) = self.cast(raw, declared, column) => cast,
            (declared, _, first) => {
                let text = if first == Some(&b'"') { json::string(raw)? } else { raw.into() };
                self.untyped(text, declared.is_number(), column)
            }
        }
    }

    pub(super) fn is_debezium(&self) -> bool {
        self.hints.as_ref().is_some_and(|hints| hints.is_debezium)
    }

    #[inline]
    pub(super) fn is_exact(&self) -> bool {
        self.hints.as_ref().is_some_and(|hints| hints.is_exact)
    }

    /// A scalar that is not cast.
    #[inline]
    pub(super) fn untyped<'a>(&self, text: Cow<'a, str>, is_number: bool, column: &ColumnType) -> Converted<'a> {
        let text = match &self.hints {
            Some(hints) if hints.is_debezium => hints.standardize(&text, column)?.map_or(text, Cow::Owned),
            _ => text,
        };
        match &self.hints {
            Some(hints) if column.scalar().is_temporal() => {
                Ok(hints.temporal(&text, is_number, column)?.map_or(text, Cow::Owned))
            }
            None if is_number && column.is_temporal() && !temporal::is_compact_date(&text, column) => {
                Err(unfit(format!("the number {text:.200} has no unit of time: load it into a numeric column")))
            }
            _ if matches!(column, ColumnType::Integer) && !locale::is_plain_number(&text, false) => {
                Ok(locale::integer(&text).map_or(text, Cow::Owned))
            }
            _ => Ok(text),
        }
    }

    fn logical<'a>(&self, raw: &'a str, logical: Logical, column: &ColumnType) -> Converted<'a> {
        match (logical, column, &self.hints) {
            _ if logical.is_temporal() && column.is_number() => return Ok(raw.into()),
            (Logical::Bits { .. }, ColumnType::Bytea, _) if raw.starts_with('"') => return binary(raw, column),
            (Logical::Bits { .. }, ..) if column.is_number() => {
                let number = u64::from_str_radix(&format!("0{}", logical.decode(raw)?), 2);
                return Ok(number
                    .map_err(|_| unfit("the bit string is too long for a number".into()))?
                    .to_string()
                    .into());
            }
            (Logical::Decimal { .. } | Logical::VariableScaleDecimal, ..)
                if column.is_number()
                    && raw.starts_with(['"', '{'])
                    && let Some(casts) = self.casts.as_deref() =>
            {
                return Ok(cast::assign(casts, &logical.decode(raw)?, SqlType::Numeric, column)?.into_owned().into());
            }
            (Logical::Point, ColumnType::Geometry, _) => return Logical::Geometry.decode(raw).map(Cow::Owned),
            (Logical::Geometry, ..) if *column != ColumnType::Geometry && super::shapes::is_shape(raw) => {
                return Logical::Shape.decode(raw).map(Cow::Owned);
            }
            (Logical::Duration(unit), _, Some(hints)) => hints.check_interval(raw, unit)?,
            _ => {}
        }
        if self.is_exact()
            && let Logical::Time(unit) | Logical::Timestamp(unit) | Logical::Duration(unit) = logical
            && logical::infinity(raw, unit).is_none()
            && let Some(number) = Number::parse(raw)
        {
            crate::exact::check_epoch(raw, number, unit, column)?;
        }
        logical.decode(raw).map(Cow::Owned)
    }
}

pub(super) fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn binary<'a>(raw: &'a str, column: &ColumnType) -> Converted<'a> {
    let encoded = json::string(raw)?;
    if *column == ColumnType::Bytea && encoded.starts_with("\\x") {
        return Ok(encoded);
    }
    let Some(bytes) = logical::bytes(&encoded) else { return Err(unfit(format!("{raw:.200} is not valid base64"))) };
    binary_input(&bytes, column)
}

/// For most types, the bytes are the value's text.
pub(super) fn binary_input(bytes: &[u8], column: &ColumnType) -> Converted<'static> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    Ok(Cow::Owned(match (column, text) {
        (ColumnType::Bytea, _) => logical::bytea(bytes),
        (ColumnType::Uuid, _) if bytes.len() == 16 => logical::hex(String::new(), bytes),
        (ColumnType::Geometry, None) => logical::hex(String::new(), bytes),
        (ColumnType::Json, _) if !text.is_some_and(is_json) => format!("\"\\{}\"", logical::bytea(bytes)),
        (_, Some(text)) => text.into(),
        (_, None) => return Err(unfit("the binary value is not UTF-8 text: load it into a bytea column".into())),
    }))
}

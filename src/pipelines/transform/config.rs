//! The mapping options, checked as far as that is possible without the target.

use crate::pipelines::write::{OnAmbiguousNull, OnTruncate};
use orochi_formats::change::Placeholder;
use orochi_formats::options::{Format, OptionError, Options};
use orochi_formats::typed::Hints;
use orochi_formats::typed::epoch::Unit;
use serde_json::Value;
use std::collections::BTreeMap;

/// An entry of option `mapping`.
pub enum Rule {
    /// Object keys and array indexes; none for the whole message.
    Path(Vec<String>),
    Sql(String),
    Default,
}

/// An entry of option `fields`.
pub struct Declaration {
    pub type_name: String,
    pub path: Option<Vec<String>>,
}

/// Option `envelope`. Each may come with the `schema` and `payload` wrapper of Kafka Connect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Envelope {
    Debezium,
    /// After Debezium's `ExtractNewRecordState`.
    Flat,
    Connect,
}

const DEBEZIUM_OPTIONS: [&str; 6] = [
    "on_truncate",
    "decimal_handling_mode",
    "binary_handling_mode",
    "time_precision_mode",
    "replace_null_with_default",
    "ignore_warnings",
];
const DEBEZIUM_UPSERT_OPTIONS: [&str; 2] = ["order_window", "on_ambiguous_null"];

pub struct Config {
    pub mapping: BTreeMap<String, Rule>,
    pub fields: BTreeMap<String, Declaration>,
    pub filter: Option<String>,
    pub delete_when: Option<String>,
    pub hints: Hints,
    /// Units by column or field.
    pub epochs: BTreeMap<String, Unit>,
    pub is_upsert: bool,
    pub key: Option<Vec<String>>,
    pub envelope: Option<Envelope>,
    pub is_debezium: bool,
    /// Whether changes are ordered by source position.
    pub is_ordered: bool,
    /// Whether replays are ordered by the time at which their messages first arrived.
    pub orders_replays: bool,
    pub on_truncate: OnTruncate,
    pub on_ambiguous_null: OnAmbiguousNull,
    /// `None` where every value is taken literally.
    pub placeholder: Option<Placeholder>,
    /// Whether the converter may have replaced NULL with the source column's default.
    pub may_replace_nulls: bool,
    pub ignored_warnings: Vec<String>,
    /// Whether `extra_fields` is unset.
    pub reports_extra_fields: bool,
    /// Whether `extra_fields` is `error`.
    pub is_strict: bool,
}

const MAPPING_HINT: &str =
    r#"Map column names to paths or SQL expressions: {"city": "$.address.city", "total": "price * quantity"}."#;
const FIELDS_HINT: &str =
    r#"Map names to types, with an optional path: {"cents": "int", "zip": {"type": "text", "path": "$.address.zip"}}."#;
const EPOCH_HINT: &str = r#"Use "s", "ms", "us", "ns" or "days", or an object that maps column names to these units."#;

impl Config {
    pub fn parse(options: &Options, format: Format) -> Result<Self, OptionError> {
        let conflict = |what: &str, hint: &str| Err(OptionError { what: what.into(), hint: hint.into() });
        let envelope = options.text("envelope").map(|name| match name {
            "debezium_flat" => Envelope::Flat,
            "connect" => Envelope::Connect,
            _ => Envelope::Debezium,
        });
        let is_debezium = matches!(envelope, Some(Envelope::Debezium | Envelope::Flat));
        if envelope.is_some() && format == Format::Csv {
            return conflict("option \"envelope\" cannot be used with format csv", "Use format json or avro.");
        }
        let (key, delete_when) = (options.list("key"), options.text("delete_when").map(str::to_owned));
        let needs_key = key.is_some() || delete_when.is_some();
        let is_upsert = options.text("mode").map_or(needs_key || is_debezium, |mode| mode == "upsert");
        if needs_key && !is_upsert {
            return conflict("options \"key\" and \"delete_when\" require mode \"upsert\"", "Omit option \"mode\".");
        }
        for (names, applies, requirement) in [
            (&DEBEZIUM_OPTIONS[..], is_debezium, "a Debezium envelope"),
            (&DEBEZIUM_UPSERT_OPTIONS, is_debezium && is_upsert, "a Debezium envelope and mode \"upsert\""),
            (&["order"], is_upsert, "mode \"upsert\""),
            (&["unavailable_value_placeholder"], is_debezium || is_upsert, "mode \"upsert\""),
        ] {
            if let Some(name) = names.iter().find(|name| !applies && options.json(name).is_some()) {
                return conflict(
                    &format!("option \"{name}\" requires {requirement}"),
                    "Check the options \"envelope\" and \"mode\".",
                );
            }
        }
        let owned = |name| options.text(name).map(str::to_owned);
        let epoch = options.text("epoch").and_then(Unit::named);
        Ok(Self {
            mapping: entries(options, "mapping", MAPPING_HINT, rule)?,
            fields: entries(options, "fields", FIELDS_HINT, declaration)?,
            filter: options.text("filter").map(str::to_owned),
            delete_when,
            hints: Hints {
                is_debezium,
                is_exact: options.flag("exact") == Some(true),
                own_unit: None,
                common_unit: epoch,
                decimal_handling_mode: owned("decimal_handling_mode"),
                binary_handling_mode: owned("binary_handling_mode"),
                time_precision_mode: owned("time_precision_mode"),
            },
            epochs: match epoch {
                Some(_) => BTreeMap::new(),
                None => entries(options, "epoch", EPOCH_HINT, |unit| Unit::named(unit.as_str()?))?,
            },
            is_upsert,
            key,
            is_debezium,
            envelope,
            is_ordered: is_debezium && is_upsert && options.text("order") != Some("arrival"),
            orders_replays: !is_debezium && is_upsert && options.text("order") != Some("arrival"),
            on_truncate: match options.text("on_truncate") {
                Some("ignore") => OnTruncate::Ignore,
                Some("apply") if is_upsert => OnTruncate::Apply,
                Some("apply") => return conflict("TRUNCATE events require mode \"upsert\"", "Omit option \"mode\"."),
                None if is_upsert => OnTruncate::ApplyIfSafe,
                _ => OnTruncate::Reject,
            },
            on_ambiguous_null: match options.text("on_ambiguous_null") {
                Some("keep") => OnAmbiguousNull::Keep,
                Some("apply") => OnAmbiguousNull::Apply,
                _ => OnAmbiguousNull::Reject,
            },
            placeholder: (is_debezium || is_upsert)
                .then(|| Placeholder::new(options.text("unavailable_value_placeholder"))),
            may_replace_nulls: options.flag("replace_null_with_default") != Some(false),
            ignored_warnings: options.list("ignore_warnings").unwrap_or_default(),
            reports_extra_fields: options.text("extra_fields").is_none(),
            is_strict: options.text("extra_fields") == Some("error"),
        })
    }
}

fn entries<T>(
    options: &Options,
    option: &str,
    hint: &str,
    read: fn(&Value) -> Option<T>,
) -> Result<BTreeMap<String, T>, OptionError> {
    let invalid =
        |entry: &str| OptionError { what: format!("invalid value for {entry}option \"{option}\""), hint: hint.into() };
    let Some(value) = options.json(option) else { return Ok(BTreeMap::new()) };
    let object = value.as_object().ok_or_else(|| invalid(""))?;
    object
        .iter()
        .map(|(name, value)| Ok((name.clone(), read(value).ok_or_else(|| invalid(&format!("\"{name}\" in ")))?)))
        .collect()
}

fn rule(value: &Value) -> Option<Rule> {
    match value.as_str()?.trim() {
        text if text.starts_with('$') => path(text).map(Rule::Path),
        text if text.eq_ignore_ascii_case("default") => Some(Rule::Default),
        text => Some(Rule::Sql(text.into())),
    }
}

fn declaration(value: &Value) -> Option<Declaration> {
    if let Some(name) = value.as_str() {
        return Some(Declaration { type_name: name.into(), path: None });
    }
    let object = value.as_object().filter(|object| object.keys().all(|key| key == "type" || key == "path"))?;
    let path = match object.get("path") {
        Some(text) => Some(path(text.as_str()?)?),
        None => None,
    };
    Some(Declaration { type_name: object.get("type")?.as_str()?.into(), path })
}

/// Parses the member and element accessors of SQL/JSON paths: `$.items[0]."unit price"`.
fn path(text: &str) -> Option<Vec<String>> {
    let (mut rest, mut steps) = (text.strip_prefix('$')?, Vec::new());
    while !rest.is_empty() {
        if let Some(element) = rest.strip_prefix('[') {
            let (index, tail) = element.split_once(']')?;
            steps.push(index.parse::<u32>().ok()?.to_string());
            rest = tail;
            continue;
        }
        rest = rest.strip_prefix('.')?;
        let length = if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            steps.push(strings.next()?.ok()?);
            strings.byte_offset()
        } else {
            let name = rest.split(|c: char| !c.is_alphanumeric() && !"_$@-".contains(c)).next();
            steps.push(name.filter(|name| !name.is_empty())?.into());
            name?.len()
        };
        rest = &rest[length..];
    }
    Some(steps)
}

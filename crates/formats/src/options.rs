//! Pipeline options. Unknown names are errors; missing required options are reported when the pipeline starts.

use serde_json::{Map, Value};
use std::fmt;

/// Where messages come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceType {
    File,
    Kafka,
    S3,
}

/// How they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Csv,
    Parquet,
    Avro,
}

impl SourceType {
    /// By its name in SQL.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "file" => Some(Self::File),
            "kafka" => Some(Self::Kafka),
            "s3" => Some(Self::S3),
            _ => None,
        }
    }

    /// Its name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Kafka => "kafka",
            Self::S3 => "s3",
        }
    }

    fn options(self) -> &'static [Spec] {
        match self {
            Self::File => FILE,
            Self::Kafka => KAFKA,
            Self::S3 => S3,
        }
    }
}

impl Format {
    /// By its name in SQL.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "json" => Some(Self::Json),
            "csv" => Some(Self::Csv),
            "parquet" => Some(Self::Parquet),
            "avro" => Some(Self::Avro),
            _ => None,
        }
    }

    /// Its name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Csv => "csv",
            Self::Parquet => "parquet",
            Self::Avro => "avro",
        }
    }

    /// Fails if the source cannot deliver this format.
    pub fn check_source(self, source: SourceType) -> Result<(), String> {
        match (self, source) {
            (Self::Parquet, SourceType::Kafka) => Err("format parquet is not supported for Kafka pipelines".into()),
            _ => Ok(()),
        }
    }

    fn options(self, source: SourceType) -> &'static [Spec] {
        match self {
            Self::Json if source == SourceType::Kafka => JSON_MESSAGES,
            Self::Json => JSON,
            Self::Csv => CSV,
            Self::Avro if source == SourceType::Kafka => AVRO_MESSAGES,
            Self::Parquet | Self::Avro => TYPED_FILES,
        }
    }
}

/// Each takes its turn in metadata requests.
const MAX_TOPICS: usize = 256;

/// What a value may be.
#[derive(Debug, Clone, Copy)]
enum Kind {
    /// A text that is not empty.
    Text,
    /// One character.
    Character,
    /// A text that may be empty.
    AnyText,
    /// The absolute path of a file on the server.
    Path,
    /// An HTTP or HTTPS URL without credentials, query or fragment.
    Url,
    /// true or false.
    Flag,
    /// A list of texts, or one text with commas.
    List,
    /// Like `List`, but a single name stays a text.
    Topics,
    /// Any JSON value, which `transform::Config` checks.
    Json,
    /// One of some words.
    Word(&'static [&'static str]),
}

struct Spec {
    name: &'static str,
    kind: Kind,
    required: bool,
    /// Other names of it, as programs for Kafka have them.
    aliases: &'static [&'static str],
}

const fn option(name: &'static str, kind: Kind) -> Spec {
    Spec { name, kind, required: false, aliases: &[] }
}

const fn required(name: &'static str, kind: Kind) -> Spec {
    Spec { name, kind, required: true, aliases: &[] }
}

const FILE: &[Spec] = &[
    required("path", Kind::Path),
    option("on_replace", REPLACED),
    option("last_line", Kind::Word(&["auto", "wait", "load"])),
    option("ignore_table_log", Kind::Flag),
];

const REPLACED: Kind = Kind::Word(&["stop", "restart"]);

const S3: &[Spec] = &[
    required("prefix", Kind::AnyText),
    option("bucket", Kind::Text),
    option("pattern", Kind::Text),
    option("ignore_table_log", Kind::Flag),
    option("on_replace", REPLACED),
];

const KAFKA: &[Spec] = &[
    Spec { name: "brokers", kind: Kind::List, required: true, aliases: &["bootstrap_servers"] },
    required("topic", Kind::Topics),
    Spec { name: "group", kind: Kind::Text, required: false, aliases: &["group_id", "consumer_group"] },
    Spec {
        name: "start_from",
        kind: Kind::Word(&["earliest", "latest"]),
        required: false,
        aliases: &["auto_offset_reset"],
    },
    option("commit_offsets", Kind::Flag),
    option("on_loss", Kind::Word(&["stop", "skip"])),
    option("security_protocol", Kind::Word(&["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"])),
    option("sasl_mechanism", Kind::Word(&["plain", "scram-sha-256", "scram-sha-512", "oauthbearer"])),
    option("sasl_username", Kind::Text),
    option("sasl_password_file", Kind::Path),
    option("sasl_token_file", Kind::Path),
    option("sasl_token_url", Kind::Url),
    option("sasl_token_ca_file", Kind::Path),
    option("sasl_scope", Kind::Text),
    option("sasl_extensions", Kind::List),
    option("ssl_ca_file", Kind::Path),
    option("ssl_certificate_file", Kind::Path),
    option("ssl_key_file", Kind::Path),
];

const KEY_FORMATS: Kind = Kind::Word(&["auto", "raw"]);
const FIELDS: Kind = Kind::Word(&["ignore", "error"]);
const DATES: Kind = Kind::Word(&["dmy", "mdy", "ymd"]);
const JSON: &[Spec] = &[
    option("extra_fields", FIELDS),
    option("dates", DATES),
    option("encoding", Kind::Text),
    option("exact", Kind::Flag),
];

const TYPED_FILES: &[Spec] = &[option("extra_fields", FIELDS), option("dates", DATES), option("exact", Kind::Flag)];

const fn with_registry(required: bool) -> [Spec; 8] {
    [
        Spec { name: "schema_registry", kind: Kind::Url, required, aliases: &["schema_registry_url"] },
        option("schema_registry_username", Kind::Text),
        option("schema_registry_password_file", Kind::Path),
        option("schema_registry_ca_file", Kind::Path),
        option("key_format", KEY_FORMATS),
        option("extra_fields", FIELDS),
        option("dates", DATES),
        option("encoding", Kind::Text),
    ]
}

const JSON_MESSAGES: &[Spec] = &with_registry(false);
/// Without `encoding`.
const AVRO_MESSAGES: &[Spec] = with_registry(true).split_at(7).0;

const CSV: &[Spec] = &[
    option("columns", Kind::List),
    option("header", Kind::Flag),
    option("delimiter", Kind::Character),
    option("quote", Kind::Character),
    option("null", Kind::AnyText),
    option("extra_fields", FIELDS),
    option("decimal", Kind::Word(&[".", ","])),
    option("dates", DATES),
    option("encoding", Kind::Text),
    option("exact", Kind::Flag),
];

/// Options of every pipeline: how messages become rows, and how rows are written.
const TRANSFORM: &[Spec] = &[
    option("mapping", Kind::Json),
    option("fields", Kind::Json),
    option("filter", Kind::Text),
    option("epoch", Kind::Json),
    option("mode", Kind::Word(&["insert", "upsert"])),
    option("key", Kind::List),
    option("delete_when", Kind::Text),
    option("envelope", Kind::Word(&["debezium", "debezium_flat", "connect"])),
    option("order", Kind::Word(&["source", "arrival"])),
    option("order_window", Kind::Text),
    option("on_truncate", Kind::Word(&["apply", "ignore", "reject"])),
    option("decimal_handling_mode", Kind::Word(&["precise", "string", "double"])),
    option("binary_handling_mode", Kind::Word(&["bytes", "base64", "base64-url-safe", "hex"])),
    option("time_precision_mode", Kind::Word(&["adaptive", "adaptive_time_microseconds", "connect"])),
    option("replace_null_with_default", Kind::Flag),
    option("on_ambiguous_null", Kind::Word(&["reject", "keep", "apply"])),
    option("ignore_warnings", Kind::List),
    option("unavailable_value_placeholder", Kind::Text),
];

/// An invalid option.
#[derive(Debug, PartialEq, Eq)]
pub struct OptionError {
    pub what: String,
    pub hint: String,
}

/// Options that have been checked, by their own names.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Options(Map<String, Value>);

impl Options {
    /// Checks what a user has written. What is null counts as not said.
    pub fn check(source: SourceType, format: Format, given: &Value) -> Result<Self, OptionError> {
        let Value::Object(given) = given else {
            return Err(OptionError {
                what: "pipeline options must be a JSON object".into(),
                hint: "For example: {\"path\": \"/data/orders.json\"}".into(),
            });
        };
        let mut found = Map::new();
        for (written, value) in given {
            let Some(spec) = find(source, format, written) else {
                return Err(unknown(source, format, written));
            };
            if value.is_null() {
                continue;
            }
            let value = spec.kind.read(value).ok_or_else(|| OptionError {
                what: format!("invalid value for option \"{written}\""),
                hint: format!("The value must be {}.", spec.kind),
            })?;
            if found.insert(spec.name.into(), value).is_some() {
                return Err(OptionError {
                    what: format!("option \"{}\" is specified more than once", spec.name),
                    hint: "Use only one of its aliases.".into(),
                });
            }
        }
        Ok(Self(found))
    }

    /// Options that have been checked before.
    pub fn checked(value: Value) -> Self {
        Self(if let Value::Object(map) = value { map } else { Map::new() })
    }

    /// These with changes, of which null takes an option away.
    pub fn changed(&self, source: SourceType, format: Format, given: &Value) -> Result<Self, OptionError> {
        let mut changed = self.0.clone();
        changed.extend(Self::check(source, format, given)?.0);
        for (written, _) in given.as_object().into_iter().flatten().filter(|(_, value)| value.is_null()) {
            if let Some(spec) = find(source, format, written) {
                changed.remove(spec.name);
            }
        }
        Ok(Self(changed))
    }

    /// As they are kept.
    pub fn to_value(&self) -> Value {
        Value::Object(self.0.clone())
    }

    /// What the pipeline cannot do without.
    pub fn missing(&self, source: SourceType, format: Format) -> Vec<String> {
        let mut missing: Vec<_> = specs(source, format)
            .filter(|spec| spec.required && !self.0.contains_key(spec.name))
            .map(|spec| spec.name)
            .collect();
        if self.text("security_protocol").is_some_and(|protocol| protocol.starts_with("sasl")) {
            let needed: &[&str] = match self.text("sasl_mechanism") {
                Some("oauthbearer") if self.text("sasl_token_url").is_none() => &["sasl_token_file"],
                _ => &["sasl_username", "sasl_password_file"],
            };
            missing.extend(needed.iter().filter(|name| !self.0.contains_key(**name)));
        }
        missing.into_iter().map(str::to_owned).collect()
    }

    /// Whether the server has to read files for it, or what its own keys open.
    pub fn need_server(&self, source: SourceType) -> bool {
        source == SourceType::S3
            || self.0.contains_key("schema_registry")
            || self.0.contains_key("sasl_token_url")
            || source.options().iter().any(|spec| matches!(spec.kind, Kind::Path) && self.0.contains_key(spec.name))
    }

    /// Whether any option depends on the columns of the target.
    pub fn has_transform(&self) -> bool {
        TRANSFORM.iter().any(|spec| self.0.contains_key(spec.name))
    }

    pub fn json(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// The value of a string option.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// The value of an option that is true or false.
    pub fn flag(&self, name: &str) -> Option<bool> {
        self.0.get(name)?.as_bool()
    }

    /// The values of an option that is a list.
    pub fn list(&self, name: &str) -> Option<Vec<String>> {
        if let Some(single) = self.text(name) {
            return Some(vec![single.into()]);
        }
        Some(self.0.get(name)?.as_array()?.iter().filter_map(|item| item.as_str().map(str::to_owned)).collect())
    }

    /// The value of an option that is one character.
    pub fn character(&self, name: &str) -> Option<u8> {
        self.text(name)?.bytes().next()
    }
}

fn specs(source: SourceType, format: Format) -> impl Iterator<Item = &'static Spec> {
    source.options().iter().chain(format.options(source)).chain(TRANSFORM)
}

/// The option that a user means.
fn find(source: SourceType, format: Format, written: &str) -> Option<&'static Spec> {
    let name = written.to_lowercase().replace(['.', '-'], "_");
    specs(source, format).find(|spec| spec.name == name || spec.aliases.contains(&name.as_str()))
}

fn unknown(source: SourceType, format: Format, name: &str) -> OptionError {
    let what = format!("unknown option \"{name}\" for source {} and format {}", source.name(), format.name());
    let hint = match name.to_lowercase().contains("password") {
        true => "Options appear in dumps and logs. Put the password into a server file, and set \"sasl_password_file\" or \"schema_registry_password_file\".".into(),
        false => format!("Valid options are {}.", specs(source, format).map(|spec| spec.name).collect::<Vec<_>>().join(", ")),
    };
    OptionError { what, hint }
}

impl Kind {
    /// The value in the form in which it is kept.
    fn read(self, value: &Value) -> Option<Value> {
        let text = value.as_str();
        match self {
            Self::Text => text.filter(|text| !text.is_empty()).map(Value::from),
            Self::Json => Some(value.clone()),
            Self::AnyText => text.map(Value::from),
            Self::Path => text.filter(|text| text.starts_with('/')).map(Value::from),
            Self::Url => text
                .filter(|text| text.starts_with("http://") || text.starts_with("https://"))
                .filter(|text| !text.contains(['@', '?', '#']))
                .map(Value::from),
            Self::Character => match text? {
                "\\t" => Some("\t".into()),
                text if text.len() == 1 && !["\r", "\n"].contains(&text) => Some(text.into()),
                _ => None,
            },
            Self::Flag => match text {
                Some("true" | "on" | "yes") => Some(true.into()),
                Some("false" | "off" | "no") => Some(false.into()),
                Some(_) => None,
                None => value.as_bool().map(Value::from),
            },
            Self::Word(words) => {
                let text = text?.to_lowercase();
                words.contains(&text.as_str()).then(|| text.into())
            }
            Self::Topics => match Self::List.read(value)?.as_array()?.as_slice() {
                [single] => Some(single.clone()),
                several => (several.len() <= MAX_TOPICS).then(|| several.into()),
            },
            Self::List => {
                let items: Vec<&str> = match value {
                    Value::Array(items) => items.iter().map(Value::as_str).collect::<Option<_>>()?,
                    _ => text?.split(',').map(str::trim).collect(),
                };
                (!items.is_empty() && items.iter().all(|item| !item.is_empty())).then(|| items.into())
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text => f.write_str("a non-empty string"),
            Self::AnyText => f.write_str("a string"),
            Self::Json => f.write_str("a JSON value"),
            Self::Character => f.write_str("one ASCII character"),
            Self::Path => f.write_str("an absolute path on the server"),
            Self::Url => f.write_str("an http or https URL without credentials or a query"),
            Self::Flag => f.write_str("true or false"),
            Self::List => f.write_str("an array of strings"),
            Self::Topics => write!(f, "a topic name, or an array of up to {MAX_TOPICS}"),
            Self::Word(words) => f.write_str(&words.join(" or ")),
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use serde_json::json;

    fn check(given: Value) -> Result<Options, OptionError> {
        Options::check(SourceType::Kafka, Format::Json, &given)
    }

    #[test]
    fn names_of_kafka_are_known() {
        let found = check(
            json!({"bootstrap.servers": "a:1, b:2", "group.id": "g", "auto.offset.reset": "Latest", "topic": null}),
        );
        assert_eq!(
            found.map(|found| found.to_value()),
            Ok(json!({"brokers": ["a:1", "b:2"], "group": "g", "start_from": "latest"}))
        );
    }

    #[test]
    fn what_is_missing_is_told() {
        let missing = |given| check(given).map(|options| options.missing(SourceType::Kafka, Format::Json));
        assert_eq!(missing(json!({})), Ok(vec!["brokers".into(), "topic".into()]));
        let secured = json!({"brokers": "a", "topic": "t", "security_protocol": "SASL_SSL", "sasl_username": "u"});
        assert_eq!(missing(secured), Ok(vec!["sasl_password_file".into()]));
    }

    #[test]
    fn mistakes_are_errors() {
        for given in [
            json!([]),
            json!("x"),
            json!({"topics": "t"}),
            json!({"topic": ""}),
            json!({"topic": 1}),
            json!({"brokers": []}),
            json!({"sasl_password": "secret"}),
            json!({"ssl_ca_file": "relative"}),
            json!({"start_from": "middle"}),
            json!({"brokers": "a", "bootstrap.servers": "b"}),
        ] {
            let mistake = check(given.clone()).err();
            assert!(mistake.is_some_and(|mistake| !mistake.hint.contains("secret")), "{given}");
        }
    }
}

//! Reads from an Avro schema only what decoding needs.
//!
//! Defaults, documentation and the spelling of names do not affect the layout of data. Registries and other readers
//! accept schemas in which they are invalid, and a registered schema cannot be changed.

use crate::MAX_NESTING;
use crate::record::{MICROS, MILLIS, NANOS};
use crate::typed::{Declared, Logical};
use serde_json::Value;
use std::collections::HashMap;
use std::io;

/// Named types are expanded in a [`Declared`], which could take exponential space. Types are unknown once it has this
/// size, plus a multiple of the schema's.
const MAX_COPIED_BYTES: usize = 1 << 20;
const DECLARED_EXPANSION: usize = 8;

/// How bytes are stored: after their length, or in a fixed number.
#[derive(Clone, Copy)]
pub enum Size {
    Variable,
    Fixed(usize),
}

/// Other types are indexes into [`Types::nodes`].
#[derive(Clone)]
pub enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes(Size),
    String,
    Enum(Vec<String>),
    Array(usize),
    Map(usize),
    Record(Vec<(String, usize)>),
    /// `is_mixed`: it has several branches other than null.
    Union {
        branches: Vec<usize>,
        is_mixed: bool,
    },
    Decimal {
        size: Size,
        precision: i64,
        scale: i64,
    },
    BigDecimal,
    /// A decimal without a valid precision and scale. Its bytes must not be taken for the digits of a number.
    InvalidDecimal(Size),
    UuidString,
    UuidBytes(Size),
    Date,
    Time {
        per_second: i64,
    },
    Timestamp {
        per_second: i64,
        is_utc: bool,
    },
    /// Connectors also send timestamps without a zone as UTC, so the session's zone must not shift them.
    ConnectTimestamp {
        is_utc: bool,
    },
    Duration,
    Connect(Logical, usize),
}

#[derive(Default)]
pub struct Types {
    pub nodes: Vec<Type>,
    by_full_name: HashMap<String, usize>,
    text_bytes: usize,
}

fn invalid(problem: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("invalid Avro schema: {:.300}", problem.to_string().replace('\0', " ")))
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') { name.into() } else { format!("{namespace}.{name}") }
}

fn list<'a>(schema: &'a Value, attribute: &str) -> io::Result<&'a Vec<Value>> {
    schema[attribute].as_array().ok_or_else(|| invalid(format_args!("attribute \"{attribute}\" must be an array")))
}

fn name(value: &Value) -> io::Result<String> {
    value.as_str().map(Into::into).ok_or_else(|| invalid(format_args!("{value} is not a name")))
}

/// Java and Python write the defaults NaN and infinity as bare words, which JSON does not have.
fn without_bare_floats(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    let mut is_quoted = false;
    let mut is_escaped = false;
    while let Some(next) = rest.chars().next() {
        if !is_quoted && let Some(tail) = rest.strip_prefix("NaN").or_else(|| rest.strip_prefix("Infinity")) {
            out.push('0');
            rest = tail;
            continue;
        }
        is_quoted ^= next == '"' && !is_escaped;
        is_escaped = next == '\\' && !is_escaped;
        out.push(next);
        rest = &rest[next.len_utf8()..];
    }
    out
}

impl Types {
    /// Returns the index of the document's type.
    pub fn add_document(&mut self, text: &str) -> io::Result<usize> {
        self.text_bytes += text.len();
        let parsed = serde_json::from_str(text).or_else(|_| serde_json::from_str(&without_bare_floats(text)));
        self.add(&parsed.map_err(invalid)?, "")
    }

    fn push(&mut self, node: Type) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// The JSON parser has bounded the recursion.
    fn add(&mut self, schema: &Value, namespace: &str) -> io::Result<usize> {
        match schema {
            Value::String(name) => self.resolve(name, namespace),
            Value::Array(members) => {
                let branches = members.iter().map(|member| self.add(member, namespace));
                let branches = branches.collect::<io::Result<Vec<_>>>()?;
                let is_mixed = self.without_null(&branches).count() > 1;
                Ok(self.push(Type::Union { branches, is_mixed }))
            }
            Value::Object(_) => self.add_complex(schema, namespace),
            other => Err(invalid(format_args!("{other} is not a type"))),
        }
    }

    fn without_null(&self, branches: &[usize]) -> impl Iterator<Item = usize> {
        branches.iter().copied().filter(|branch| !matches!(self.nodes[*branch], Type::Null))
    }

    fn resolve(&mut self, name: &str, namespace: &str) -> io::Result<usize> {
        let primitive = match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes(Size::Variable),
            "string" => Type::String,
            _ => {
                let defined = |namespace| self.by_full_name.get(&full_name(name, namespace)).copied();
                let found = defined(namespace).or_else(|| defined(""));
                return found.ok_or_else(|| invalid(format_args!("type \"{name}\" is not defined")));
            }
        };
        Ok(self.push(primitive))
    }

    fn add_complex(&mut self, schema: &Value, namespace: &str) -> io::Result<usize> {
        let stored = match schema["type"].as_str() {
            Some("record" | "error" | "enum" | "fixed") => return self.add_named(schema, namespace),
            Some("array") => {
                let items = self.add(&schema["items"], namespace)?;
                self.push(Type::Array(items))
            }
            Some("map") => {
                let values = self.add(&schema["values"], namespace)?;
                self.push(Type::Map(values))
            }
            _ => self.add(&schema["type"], namespace)?,
        };
        Ok(self.annotate(schema, stored).map_or(stored, |annotated| self.push(annotated)))
    }

    fn add_named(&mut self, schema: &Value, namespace: &str) -> io::Result<usize> {
        let own_name = schema["name"].as_str().unwrap_or_default();
        let own_name = full_name(own_name, schema["namespace"].as_str().unwrap_or(namespace));
        let namespace = own_name.rsplit_once('.').unwrap_or_default().0;
        // A record may contain itself, so its name comes first.
        let index = self.push(Type::Record(Vec::new()));
        self.by_full_name.insert(own_name.clone(), index);
        for alias in schema["aliases"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            self.by_full_name.entry(full_name(alias, namespace)).or_insert(index);
        }
        let stored = match schema["type"].as_str() {
            Some("enum") => Type::Enum(list(schema, "symbols")?.iter().map(name).collect::<io::Result<_>>()?),
            Some("fixed") => {
                let size = schema["size"].as_u64().and_then(|size| usize::try_from(size).ok());
                Type::Bytes(Size::Fixed(size.ok_or_else(|| invalid("a fixed type has no valid size"))?))
            }
            _ => {
                let mut fields = Vec::new();
                for field in list(schema, "fields")? {
                    fields.push((name(&field["name"])?, self.add(&field["type"], namespace)?));
                }
                Type::Record(fields)
            }
        };
        let stored = self.push(stored);
        self.nodes[index] = self.annotate(schema, stored).unwrap_or_else(|| self.nodes[stored].clone());
        Ok(index)
    }

    /// The logical type. As the specification demands, one that is unknown or does not fit is ignored.
    fn annotate(&self, schema: &Value, stored: usize) -> Option<Type> {
        let logical = schema["logicalType"].as_str().unwrap_or_default();
        let is_utc = !logical.starts_with("local-");
        Some(match (logical.strip_prefix("local-").unwrap_or(logical), &self.nodes[stored]) {
            ("decimal", Type::Bytes(size)) if let Some((precision, scale)) = precision_and_scale(schema) => {
                Type::Decimal { size: *size, precision, scale }
            }
            ("big-decimal", Type::Bytes(Size::Variable)) => Type::BigDecimal,
            ("decimal" | "big-decimal", Type::Bytes(size)) => Type::InvalidDecimal(*size),
            ("uuid", Type::String) => Type::UuidString,
            ("uuid", Type::Bytes(size @ (Size::Variable | Size::Fixed(16)))) => Type::UuidBytes(*size),
            ("date", Type::Int) => Type::Date,
            ("time-millis", Type::Int) => Type::Time { per_second: MILLIS },
            ("time-micros", Type::Long) => Type::Time { per_second: MICROS },
            ("timestamp-millis", Type::Long) if schema["connect.name"].is_string() => Type::ConnectTimestamp { is_utc },
            ("timestamp-millis", Type::Long) => Type::Timestamp { per_second: MILLIS, is_utc },
            ("timestamp-micros", Type::Long) => Type::Timestamp { per_second: MICROS, is_utc },
            ("timestamp-nanos", Type::Long) => Type::Timestamp { per_second: NANOS, is_utc },
            ("duration", Type::Bytes(Size::Fixed(12))) => Type::Duration,
            (_, Type::Connect(..) | Type::Union { .. } | Type::Null) => return None,
            _ => Type::Connect(Logical::named(&schema["connect.name"], &schema["connect.parameters"])?, stored),
        })
    }

    /// The type within optional values and arrays. Only a record can contain itself.
    pub fn innermost(&self, node: usize) -> &Type {
        match &self.nodes[node] {
            Type::Array(items) => self.innermost(*items),
            Type::Union { branches, is_mixed: false } => {
                self.without_null(branches).next().map_or(&Type::Null, |only| self.innermost(only))
            }
            other => other,
        }
    }

    /// A union of several types, and a record within itself, are unknown.
    pub fn declared(&self, node: usize) -> Declared {
        self.describe(node, &mut Vec::new(), &mut 0)
    }

    fn describe(&self, node: usize, parents: &mut Vec<usize>, bytes: &mut usize) -> Declared {
        *bytes += size_of::<Declared>();
        let limit = MAX_COPIED_BYTES + DECLARED_EXPANSION * self.text_bytes;
        // The JSON of a dead letter's layout nests three levels for each struct, and has at most 128.
        if *bytes > limit || parents.len() > MAX_NESTING / 2 || parents.contains(&node) {
            return Declared::Unknown;
        }
        parents.push(node);
        let declared = match &self.nodes[node] {
            Type::Null | Type::Union { is_mixed: true, .. } => Declared::Unknown,
            Type::Boolean => Declared::Boolean,
            Type::Int | Type::Long => Declared::Integer,
            Type::Float => Declared::Real,
            Type::Double => Declared::Float,
            Type::Bytes(_) | Type::InvalidDecimal(_) => Declared::Binary,
            Type::String | Type::Enum(_) | Type::ConnectTimestamp { .. } => Declared::String,
            Type::Decimal { .. } | Type::BigDecimal => Declared::Decimal,
            Type::UuidString | Type::UuidBytes(_) => Declared::Uuid,
            Type::Date => Declared::Date,
            Type::Time { .. } => Declared::Time,
            Type::Timestamp { .. } => Declared::Timestamp,
            Type::Duration => Declared::Interval,
            Type::Connect(logical, _) => Declared::Logical(*logical),
            Type::Array(items) => Declared::List(Box::new(self.describe(*items, parents, bytes))),
            Type::Map(values) => Declared::Map(Box::new(self.describe(*values, parents, bytes))),
            Type::Union { branches, .. } => match self.without_null(branches).next() {
                Some(only) => self.describe(only, parents, bytes),
                None => Declared::Unknown,
            },
            Type::Record(fields) => {
                *bytes += fields.iter().map(|(name, _)| size_of::<String>() + name.len()).sum::<usize>();
                let describe = |(name, field): &(String, usize)| (name.clone(), self.describe(*field, parents, bytes));
                Declared::Struct(fields.iter().map(describe).collect())
            }
        };
        parents.pop();
        declared
    }
}

/// `None` unless precision and scale are valid.
fn precision_and_scale(schema: &Value) -> Option<(i64, i64)> {
    let scale = schema.get("scale").map_or(Some(0), Value::as_i64)?;
    let precision = schema["precision"].as_i64().filter(|precision| *precision > 0)?;
    (0..=precision).contains(&scale).then_some((precision, scale))
}

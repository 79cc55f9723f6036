//! Reads declared types from Avro, Kafka Connect and JSON Schema documents. The JSON parser has bounded their nesting.

use super::{Declared, Logical};
use serde_json::Value;
use std::collections::HashMap;

/// Named Avro types are expanded, which could take exponential space. Beyond these limits, references have no type.
const MAX_COPIED_BYTES: usize = 1 << 20;
const MAX_REFERENCED_HEIGHT: usize = 16;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The type of a union, given its members other than null.
fn only(members: impl Iterator<Item = Declared>) -> Declared {
    match <[_; 1]>::try_from(Vec::from_iter(members)) {
        Ok([member]) => member,
        Err(members) if members.contains(&Declared::Timestamp) => Declared::TimestampUnion,
        Err(_) => Declared::Unknown,
    }
}

impl Declared {
    /// From the `schema` that Kafka Connect's JSON converter writes.
    pub fn from_connect(schema: &Value) -> Self {
        if let Some(logical) = Logical::named(&schema["name"], &schema["parameters"]) {
            return Self::Logical(logical);
        }
        match text(&schema["type"]) {
            "struct" => Self::Struct(
                items(&schema["fields"])
                    .map(|field| (text(&field["field"]).into(), Self::from_connect(field)))
                    .collect(),
            ),
            "array" => Self::List(Box::new(Self::from_connect(&schema["items"]))),
            "map" if schema["keys"]["type"] == "string" => Self::Map(Box::new(Self::from_connect(&schema["values"]))),
            other => Self::primitive(other),
        }
    }

    /// Only the annotations of Kafka Connect say more than the JSON value itself.
    pub fn from_json_schema(schema: &Value) -> Self {
        if let Some(logical) = Logical::named(&schema["title"], &schema["connect.parameters"]) {
            return Self::Logical(logical);
        }
        match (schema["properties"].as_object(), schema.get("items"), schema["connect.type"].as_str()) {
            (Some(fields), ..) => {
                Self::Struct(fields.iter().map(|(name, field)| (name.clone(), Self::from_json_schema(field))).collect())
            }
            (_, Some(element), _) => Self::List(Box::new(Self::from_json_schema(element))),
            (.., Some(name)) => Self::primitive(name),
            _ => only(items(&schema["oneOf"]).filter(|member| member["type"] != "null").map(Self::from_json_schema)),
        }
    }

    /// The last schema's type. The others define names that it uses.
    pub(crate) fn from_avro(schemas: &[Value]) -> Self {
        let mut names = AvroNames::default();
        schemas.iter().fold(Self::Unknown, |_, schema| names.read(schema, ""))
    }

    fn primitive(name: &str) -> Self {
        match name {
            "boolean" => Self::Boolean,
            "int" | "long" | "int8" | "int16" | "int32" | "int64" => Self::Integer,
            "float" | "float32" => Self::Real,
            "double" | "float64" => Self::Float,
            "string" | "enum" => Self::String,
            "bytes" | "fixed" => Self::Binary,
            _ => Self::Unknown,
        }
    }

    /// The memory and the nesting.
    fn measure(&self) -> (usize, usize) {
        let (bytes, height) = match self {
            Self::List(inner) | Self::Map(inner) => inner.measure(),
            Self::Struct(fields) => fields.iter().fold((0, 0), |total, (name, field)| {
                let (bytes, height) = field.measure();
                (total.0 + name.len() + bytes, height.max(total.1))
            }),
            _ => (0, 0),
        };
        (bytes + size_of::<Self>(), height + 1)
    }
}

#[derive(Default)]
struct AvroNames {
    /// By full name, with their memory. A recursive reference finds nothing.
    defined: HashMap<String, (Declared, usize)>,
    copied_bytes: usize,
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') { name.into() } else { format!("{namespace}.{name}") }
}

impl AvroNames {
    fn read(&mut self, schema: &Value, namespace: &str) -> Declared {
        match schema {
            Value::Array(members) => only(
                members
                    .iter()
                    .filter(|member| *member != "null" && member["type"] != "null")
                    .map(|member| self.read(member, namespace)),
            ),
            Value::String(name) => match self.defined.get(&full_name(name, namespace)) {
                Some((declared, bytes)) if self.copied_bytes + bytes <= MAX_COPIED_BYTES => {
                    self.copied_bytes += bytes;
                    declared.clone()
                }
                _ => Declared::primitive(name),
            },
            Value::Object(_) => {
                let name = full_name(text(&schema["name"]), schema["namespace"].as_str().unwrap_or(namespace));
                let stored = self.read_complex(schema, name.rsplit_once('.').unwrap_or_default().0);
                let declared = annotated(schema).unwrap_or(stored);
                if let (bytes, ..=MAX_REFERENCED_HEIGHT) = declared.measure() {
                    self.defined.insert(name, (declared.clone(), bytes));
                }
                declared
            }
            _ => Declared::Unknown,
        }
    }

    fn read_complex(&mut self, schema: &Value, namespace: &str) -> Declared {
        match text(&schema["type"]) {
            "record" => Declared::Struct(
                items(&schema["fields"])
                    .map(|field| (text(&field["name"]).into(), self.read(&field["type"], namespace)))
                    .collect(),
            ),
            "array" => Declared::List(Box::new(self.read(&schema["items"], namespace))),
            "map" => Declared::Map(Box::new(self.read(&schema["values"], namespace))),
            _ => self.read(&schema["type"], namespace),
        }
    }
}

/// Avro's own logical types are decoded with the record, and those of Kafka Connect only for a column.
fn annotated(schema: &Value) -> Option<Declared> {
    Some(match text(&schema["logicalType"]).trim_start_matches("local-") {
        "decimal" | "big-decimal" => Declared::Decimal,
        "uuid" => Declared::Uuid,
        "date" => Declared::Date,
        "time-millis" | "time-micros" => Declared::Time,
        // Connectors also send timestamps without a zone as UTC, so the session's zone must not shift them.
        "timestamp-millis" if schema["connect.name"].is_string() => Declared::String,
        "timestamp-millis" | "timestamp-micros" | "timestamp-nanos" => Declared::Timestamp,
        "duration" => Declared::Interval,
        _ => Declared::Logical(Logical::named(&schema["connect.name"], &schema["connect.parameters"])?),
    })
}

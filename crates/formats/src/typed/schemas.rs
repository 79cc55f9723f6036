//! Reads declared types from Kafka Connect and JSON Schema documents. The JSON parser has bounded their nesting.

use super::{Declared, Logical};
use serde_json::Value;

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
}

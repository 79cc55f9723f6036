//! Avro values, converted to JSON. Unions are unwrapped and logical types resolved.

use super::json_writer::{JsonWriter, MICROS, MILLIS, NANOS};
use super::reader::catch_panic;
use super::typed::Declared;
use super::{MAX_MESSAGE_BYTES, MAX_NESTING, Malformed};
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{Name, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::validator::{self, RecordFieldNameValidator};
use apache_avro::{Schema, util};
use std::collections::HashMap;
use std::io;
use std::rc::Rc;

/// Polars writes column names as they are, although the specification allows only identifiers.
struct AnyFieldName;

impl RecordFieldNameValidator for AnyFieldName {
    fn validate(&self, _name: &str) -> apache_avro::AvroResult<()> {
        Ok(())
    }
}

fn configure_library() {
    // Fails only if it is set already.
    let _ = validator::set_record_field_name_validator(Box::new(AnyFieldName));
    util::max_allocation_bytes(MAX_MESSAGE_BYTES);
    util::max_decode_recursion_depth(MAX_NESTING);
}

pub(crate) fn invalid(error: apache_avro::Error) -> io::Error {
    io::Error::other(format!("invalid Avro data: {:.300}", error.to_string().replace('\0', " ")))
}

/// Turns decimals into plain bytes. Polars writes zero as no bytes, which the library refuses.
fn strip_decimals(schema: &mut serde_json::Value) {
    match schema {
        _ if schema["type"] == "bytes" && schema["logicalType"] == "decimal" => *schema = "bytes".into(),
        serde_json::Value::Object(members) => members.values_mut().for_each(strip_decimals),
        serde_json::Value::Array(items) => items.iter_mut().for_each(strip_decimals),
        _ => {}
    }
}

/// A writer's schema.
pub struct AvroSchema {
    root: Schema,
    /// What the library decodes instead of `root`.
    stored: Option<Schema>,
    /// Schemas that `root` refers to, dependencies first.
    references: Vec<Schema>,
    named: HashMap<Name, Schema>,
    pub declared: Rc<Declared>,
}

impl AvroSchema {
    pub fn parse(root: &str, references: &[String]) -> io::Result<Self> {
        configure_library();
        catch_panic(|| {
            let parsed = references.iter().map(String::as_str).chain([root]).map(serde_json::from_str);
            let declared = Declared::from_avro(&parsed.collect::<Result<Vec<_>, _>>()?);
            let (root, references) = Schema::parse_str_with_list(root, references).map_err(invalid)?;
            Self::new(root, references, declared)
        })
    }

    /// The schema of a container file.
    pub(crate) fn embedded(json: &[u8]) -> io::Result<Self> {
        configure_library();
        let mut schema: serde_json::Value =
            serde_json::from_slice(json).map_err(|error| io::Error::other(format!("invalid Avro schema: {error}")))?;
        // Polars leaves the top-level record unnamed, which the specification forbids.
        let stored = (schema["name"] == "").then(|| {
            schema["name"] = "_unnamed".into();
            let mut stored = schema.clone();
            strip_decimals(&mut stored);
            Schema::parse(stored).map_err(invalid)
        });
        let declared = Declared::from_avro(std::slice::from_ref(&schema));
        Ok(Self {
            stored: stored.transpose()?,
            ..Self::new(Schema::parse(schema).map_err(invalid)?, Vec::new(), declared)?
        })
    }

    fn new(root: Schema, references: Vec<Schema>, declared: Declared) -> io::Result<Self> {
        let resolved =
            ResolvedSchema::new_with_schemata(references.iter().chain([&root]).collect()).map_err(invalid)?;
        let named = resolved.get_names().iter().map(|(name, schema)| (name.clone(), Schema::clone(schema))).collect();
        Ok(Self { root, stored: None, references, named, declared: Rc::new(declared) })
    }

    pub(crate) fn decoder(&self) -> apache_avro::AvroResult<GenericDatumReader<'_>> {
        let root = self.stored.as_ref().unwrap_or(&self.root);
        let schemas = self.references.iter().chain([root]).collect();
        GenericDatumReader::builder(root).writer_schemata(schemas)?.build()
    }

    pub(crate) fn write_root(&self, value: &Value, out: &mut JsonWriter) {
        self.write(value, &self.root, out);
    }

    /// Converts one binary-encoded value to JSON.
    pub fn to_json(&self, mut datum: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut decode = || self.decoder()?.read_value(&mut datum);
        let value = catch_panic(|| decode().map_err(invalid)).map_err(|error| Malformed::Invalid(error.to_string()))?;
        if !datum.is_empty() {
            return Err(Malformed::Invalid("invalid Avro data: the message is longer than its schema".into()));
        }
        let mut out = JsonWriter::default();
        self.write_root(&value, &mut out);
        out.error().map_or(Ok(out.bytes), Err)
    }

    /// Recursion is bounded by the decoder's nesting limit. The schema supplies the scale of decimals.
    fn write(&self, value: &Value, schema: &Schema, out: &mut JsonWriter) {
        let schema = if let Schema::Ref { name } = schema { self.named.get(name).unwrap_or(schema) } else { schema };
        match (value, schema) {
            (Value::Null, _) => out.value(()),
            (Value::Boolean(value), _) => out.value(value),
            (Value::Int(value), _) => out.value(value),
            (Value::Long(value), _) => out.value(value),
            (Value::Float(value), _) => out.float(*value),
            (Value::Double(value), _) => out.float(*value),
            (Value::Bytes(unscaled), Schema::Decimal(schema)) => {
                out.decimal(
                    if unscaled.is_empty() { &[0] } else { unscaled },
                    i64::try_from(schema.scale).unwrap_or(i64::MAX),
                );
            }
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => out.binary(bytes),
            (Value::String(text) | Value::Enum(_, text), _) => out.value(text),
            (Value::Uuid(uuid), _) => out.raw(format_args!("\"{uuid}\"")),
            (Value::Date(days), _) => out.date(*days),
            (Value::TimeMillis(ticks), _) => out.time((*ticks).into(), MILLIS, false),
            (Value::TimeMicros(ticks), _) => out.time(*ticks, MICROS, false),
            (Value::TimestampMillis(ticks), _) => out.timestamp(*ticks, MILLIS, true),
            (Value::TimestampMicros(ticks), _) => out.timestamp(*ticks, MICROS, true),
            (Value::TimestampNanos(ticks), _) => out.timestamp(*ticks, NANOS, true),
            (Value::LocalTimestampMillis(ticks), _) => out.timestamp(*ticks, MILLIS, false),
            (Value::LocalTimestampMicros(ticks), _) => out.timestamp(*ticks, MICROS, false),
            (Value::LocalTimestampNanos(ticks), _) => out.timestamp(*ticks, NANOS, false),
            (Value::Duration(duration), _) => out.interval(&<[u8; 12]>::from(*duration)),
            (Value::BigDecimal(decimal), _) => {
                let (unscaled, scale) = decimal.as_bigint_and_exponent();
                out.decimal(&unscaled.to_signed_bytes_be(), scale);
            }
            (Value::Decimal(decimal), Schema::Decimal(schema)) => match Vec::try_from(decimal) {
                Ok(unscaled) => out.decimal(&unscaled, i64::try_from(schema.scale).unwrap_or(i64::MAX)),
                Err(_) => out.fail("invalid Avro decimal"),
            },
            (Value::Union(index, value), Schema::Union(union)) => {
                self.write(value, union.variants().get(*index as usize).unwrap_or(schema), out);
            }
            (Value::Array(items), Schema::Array(array)) => {
                out.open(b'[');
                items.iter().for_each(|item| self.write(item, &array.items, out));
                out.close(b']');
            }
            (Value::Map(entries), Schema::Map(map)) => {
                let mut entries: Vec<_> = entries.iter().collect();
                entries.sort_unstable_by_key(|(key, _)| *key);
                out.open(b'{');
                for (key, value) in entries {
                    out.key(key);
                    self.write(value, &map.types, out);
                }
                out.close(b'}');
            }
            (Value::Record(values), Schema::Record(record)) => {
                out.open(b'{');
                for ((name, value), field) in values.iter().zip(&record.fields) {
                    out.key(name);
                    self.write(value, &field.schema, out);
                }
                out.close(b'}');
            }
            _ => out.fail("Avro value does not match its schema"),
        }
    }
}

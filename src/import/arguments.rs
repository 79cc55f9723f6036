//! The arguments of `create_table_from()` and `infer_table()`. Nothing from them reaches SQL unquoted.

use crate::pg::catalog::columns::Type;
use crate::pg::error::OrochiError;
use crate::pg::{server, spi};
use orochi_formats::Encoding;
use orochi_formats::inference::DEFAULT_SAMPLE_ROWS;
use orochi_formats::options::{Format, Options, SourceType};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

const OWN_OPTIONS: [&str; 4] = ["format", "types", "sample_rows", "using"];
/// The options of pipelines that leave the choice of columns to inference.
const PIPELINE_OPTIONS: [&str; 13] = [
    "header",
    "columns",
    "delimiter",
    "quote",
    "null",
    "decimal",
    "dates",
    "encoding",
    "exact",
    "extra_fields",
    "epoch",
    "filter",
    "ignore_table_log",
];

pub struct Arguments {
    pub format: Option<Format>,
    /// As PostgreSQL prints them.
    pub types: BTreeMap<String, String>,
    /// `None` for all.
    pub sample_rows: Option<usize>,
    /// Quoted.
    pub access_method: Option<String>,
    /// Unchecked until the format is known.
    pub pipeline_options: Map<String, Value>,
}

impl Arguments {
    pub fn parse(options: Value) -> Result<Self, OrochiError> {
        let Value::Object(mut options) = options else {
            return Err(OrochiError::InvalidOption {
                what: "options must be a JSON object".into(),
                hint: "For example: {\"dates\": \"dmy\"}".into(),
            });
        };
        let known = [&OWN_OPTIONS[..], &PIPELINE_OPTIONS].concat();
        if let Some(name) = options.keys().find(|name| !known.contains(&name.as_str())) {
            let hint = format!("Valid options are {}.", known.join(", "));
            return Err(OrochiError::InvalidOption { what: format!("unknown option \"{name}\""), hint });
        }
        options.retain(|_, value| !value.is_null());
        let format = take(&mut options, "format", "csv, json, parquet or avro", |name| Format::named(name.as_str()?))?;
        let types = take(&mut options, "types", "an object that maps column names to types", |types| {
            types.as_object()?.iter().map(|(column, name)| Some((column.clone(), type_name(name.as_str()?)))).collect()
        })?;
        let sample_rows = take(&mut options, "sample_rows", "a positive integer or \"all\"", |rows| match rows {
            _ if rows == "all" => Some(None),
            _ => usize::try_from(rows.as_u64()?).ok().filter(|rows| *rows > 0).map(Some),
        })?;
        let access_method = take(&mut options, "using", "the name of a table access method", |name| {
            name.as_str().filter(|name| !name.is_empty()).map(spi::quote_identifier)
        })?;
        Ok(Self {
            format,
            types: types.unwrap_or_default(),
            sample_rows: sample_rows.unwrap_or(Some(DEFAULT_SAMPLE_ROWS)),
            access_method,
            pipeline_options: options,
        })
    }

    pub fn ignores_table_log(&self) -> Result<bool, OrochiError> {
        let mut options = self.pipeline_options.clone();
        options.retain(|name, _| name == "ignore_table_log");
        Ok(check_options(Format::Json, options)?.flag("ignore_table_log") == Some(true))
    }
}

fn take<T>(
    options: &mut Map<String, Value>,
    name: &str,
    expected: &str,
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, OrochiError> {
    let Some(value) = options.remove(name) else { return Ok(None) };
    read(&value).map(Some).ok_or_else(|| OrochiError::InvalidOption {
        what: format!("invalid value for option \"{name}\""),
        hint: format!("The value must be {expected}."),
    })
}

/// Raises an error unless the text is a type and nothing else.
fn type_name(text: &str) -> String {
    let name = Type::named(text).sql_name();
    name.strip_prefix("pg_catalog.").unwrap_or(&name).into()
}

/// Checks the options of a format's reader.
pub fn check_options(format: Format, options: Map<String, Value>) -> Result<Options, OrochiError> {
    let options = Options::check(SourceType::File, format, &options.into())
        .map_err(|error| OrochiError::InvalidOption { what: error.what, hint: error.hint })?;
    match options.text("encoding") {
        Some(name) if !Encoding::is_known(name) => Err(OrochiError::InvalidOption {
            what: format!("unknown encoding \"{name}\""),
            hint: "Use the name of a PostgreSQL encoding, or UTF-16.".into(),
        }),
        _ => Ok(options),
    }
}

/// The quoted name of a new table. It has a schema, since another table of that name may come first in `search_path`.
pub fn qualified_name(table_name: &str) -> Result<String, OrochiError> {
    let schema: Option<String> = spi::one("SELECT pg_catalog.current_schema()::pg_catalog.text", &[]);
    let query = "SELECT unnest(parse_ident($1))";
    let mut parts: Vec<String> = server::with_system_names(|| spi::column(query, &[table_name.into()]));
    if parts.len() == 1 {
        parts.splice(..0, schema);
    }
    if parts.len() > 2 {
        return Err(OrochiError::InvalidOption {
            what: format!("invalid table name \"{table_name}\""),
            hint: "Use a name with at most a schema.".into(),
        });
    }
    Ok(parts.iter().map(spi::quote_identifier).collect::<Vec<_>>().join("."))
}

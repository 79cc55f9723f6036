//! Infers a table from data files: the format, the columns, and the options with which the readers load them.
//!
//! CSV and JSON are sampled through the pipelines' readers. Parquet and Avro declare their types. A convention that the
//! sample leaves open, such as the order of day and month, is an error that names its option.

mod conventions;
mod dialect;
mod names;
mod numbers;
mod profile;
mod sample;
mod schemas;
pub(crate) mod temporal;
#[cfg(test)]
mod unit;

pub use names::Naming;
pub(crate) use numbers::is_identifier;

use crate::blob::Content;
use crate::dataset::partition_columns;
use crate::fields::fold;
use crate::layout::binary_format;
use crate::options::{Format, Options};
use crate::reader::counts_rows;
use crate::{Encoding, Malformed};
use profile::Profile;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashMap};
use std::io;

/// As in DuckDB.
pub const DEFAULT_SAMPLE_ROWS: usize = 20_480;
/// PostgreSQL's limit for a table.
const MAX_COLUMNS: usize = 1600;
const SIGNATURE_BYTES: usize = 1024;

/// The files of a dataset, in the order of their names.
pub trait Files {
    fn names(&self) -> &[String];

    /// `format` is `None` until it is known.
    fn open(&mut self, index: usize, format: Option<Format>) -> io::Result<Content>;
}

pub struct Request<'a> {
    pub format: Format,
    /// The reader's options. Inference adds only those that are missing.
    pub options: &'a Options,
    /// `None` samples all rows of all files.
    pub sample_rows: Option<usize>,
    /// Types that replace the inferred ones, by column name.
    pub types: &'a BTreeMap<String, String>,
    /// Whether more files will follow, whose schemas may have wider types.
    pub is_open_ended: bool,
    pub naming: Naming<'a>,
    pub memory_limit: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub sql_type: String,
}

#[derive(Debug)]
pub struct Table {
    pub columns: Vec<Column>,
    /// The options of a pipeline that loads the columns, without those of its source.
    pub options: Map<String, Value>,
    pub sampled_files: usize,
    /// `None` for formats with a schema.
    pub sampled_rows: Option<usize>,
    /// The records above the first file's CSV header.
    pub title_records: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Concerns the file that was opened last.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{detail}")]
    Ambiguous { detail: String, hint: &'static str },
    #[error("the files have no fields")]
    NoFields,
    #[error("the files have more than {MAX_COLUMNS} fields")]
    TooManyFields,
    #[error("option \"types\" names \"{name}\", but the columns are {columns}")]
    UnknownColumn { name: String, columns: String },
}

impl From<Malformed> for Error {
    fn from(error: Malformed) -> Self {
        Self::Io(io::Error::other(error.to_string()))
    }
}

/// What is known about a field's type.
enum Evidence {
    Values(Box<Profile>),
    /// The distinct types in the schemas.
    Declared(Vec<schemas::DeclaredType>),
}

/// The fields of all sampled files, in the order of their first appearance.
#[derive(Default)]
struct FieldSet {
    fields: Vec<(String, Evidence)>,
    indexes: HashMap<String, usize>,
}

impl FieldSet {
    fn entry(&mut self, name: &str, initial: fn() -> Evidence) -> Result<usize, Error> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }
        if self.fields.len() == MAX_COLUMNS {
            return Err(Error::TooManyFields);
        }
        self.indexes.insert(name.into(), self.fields.len());
        self.fields.push((name.into(), initial()));
        Ok(self.fields.len() - 1)
    }

    /// Adds a field without a declared type, unless it is known.
    fn sampled(&mut self, name: &str) -> Result<usize, Error> {
        self.entry(name, || Evidence::Values(Box::default()))
    }

    fn observe(&mut self, index: usize, observe: impl FnOnce(&mut Profile)) {
        if let Evidence::Values(profile) = &mut self.fields[index].1 {
            observe(profile);
        }
    }

    fn profiles(&self) -> impl Iterator<Item = &Profile> {
        self.fields.iter().filter_map(|(_, evidence)| match evidence {
            Evidence::Values(profile) => Some(&**profile),
            Evidence::Declared(_) => None,
        })
    }

    /// Adds the directories named `column=value` whose column the files lack.
    fn add_partition_columns(&mut self, paths: &[String]) -> Result<(), Error> {
        let stored: Vec<_> = self.fields.iter().map(|(name, _)| fold(name)).collect();
        for (name, value) in paths.iter().flat_map(|path| partition_columns(path)) {
            if !stored.contains(&fold(&name)) {
                let index = self.sampled(&name)?;
                self.observe(index, |profile| profile.add_partition_value(value.as_deref()));
            }
        }
        Ok(())
    }
}

/// The format of the first file that is not empty. Content decides, except between CSV and JSON with a usual suffix.
pub fn detect_format(files: &mut dyn Files) -> Result<Format, Error> {
    for index in 0..files.names().len() {
        let head = files.open(index, None)?.read_range(0, SIGNATURE_BYTES)?;
        if head.starts_with(b"PAR1\x15") {
            return Ok(Format::Parquet);
        } else if head.starts_with(b"Obj\x01") {
            return Ok(Format::Avro);
        } else if let Some(actual) = binary_format(&head) {
            return Err(io::Error::other(format!("it is {actual}, not CSV, JSON, Parquet or Avro")).into());
        } else if head.is_empty() {
            continue;
        }
        let (encoding, bom) = Encoding::detect(None, &head);
        let view = encoding.ascii_view(&head[bom..]);
        let mut visible = view.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != 0x1e);
        let starts_like_json = matches!(
            (visible.next(), visible.next()),
            (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{' | b']'))
        );
        return Ok(match format_in_name(&files.names()[index]) {
            _ if starts_like_json => Format::Json,
            // A Parquet file without row groups has no page after its signature.
            _ if head.starts_with(b"PAR1") && head.contains(&0) => Format::Parquet,
            Some(Format::Json) => Format::Json,
            _ => Format::Csv,
        });
    }
    Err(Error::NoFields)
}

/// CSV or JSON, if a name such as `a.jsonl.gz` says so.
pub fn format_in_name(name: &str) -> Option<Format> {
    let name = name.to_lowercase();
    match name.rsplit('.').find(|suffix| !matches!(*suffix, "gz" | "gzip" | "zst" | "zstd"))? {
        "csv" => Some(Format::Csv),
        "json" | "jsonl" | "ndjson" => Some(Format::Json),
        _ => None,
    }
}

pub fn infer(files: &mut dyn Files, request: &Request) -> Result<Table, Error> {
    let mut sample = match request.format {
        format if counts_rows(format) => schemas::read(files, request)?,
        _ => sample::take(files, request)?,
    };
    if sample.fields.fields.is_empty() {
        return Err(Error::NoFields);
    }
    sample.fields.add_partition_columns(files.names())?;
    let (field_names, evidence): (Vec<_>, Vec<_>) = sample.fields.fields.into_iter().unzip();
    let names = request.naming.column_names(&field_names);
    if let Some(name) = request.types.keys().find(|name| !names.contains(name)) {
        return Err(Error::UnknownColumn { name: name.clone(), columns: names.join(", ") });
    }

    let mut inferred = Vec::new();
    for (name, evidence) in names.iter().zip(&evidence) {
        if let (Evidence::Values(profile), None) = (evidence, request.types.get(name)) {
            inferred.push((name.as_str(), &**profile));
        }
    }
    let mut options = sample.options;
    let mark = match request.format {
        Format::Csv => conventions::settle_decimal(&inferred, &mut options)?,
        _ => numbers::Mark::Point,
    };
    conventions::settle_dates(&inferred, &mut options)?;

    let mut columns = Vec::new();
    for (name, evidence) in names.iter().zip(&evidence) {
        let sql_type = match (request.types.get(name), evidence) {
            (Some(given), _) => given.clone(),
            (None, Evidence::Values(profile)) => profile.sql_type(mark).into(),
            (None, Evidence::Declared(types)) => schemas::common_type(name, types, request.is_open_ended)?,
        };
        columns.push(Column { name: name.clone(), sql_type });
    }
    let mapping = request.naming.mapping(&field_names, &names);
    if !mapping.is_empty() {
        options.insert("mapping".into(), mapping.into());
    }
    // What the sample did not show must not be lost silently.
    if request.format != Format::Csv {
        options.entry("extra_fields").or_insert("error".into());
    }
    options.entry("exact").or_insert(true.into());
    Ok(Table {
        columns,
        options,
        sampled_files: sample.files,
        sampled_rows: sample.rows,
        title_records: sample.title_records,
    })
}

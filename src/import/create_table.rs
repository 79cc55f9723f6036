//! `orochi.infer_table()` and `orochi.create_table_from()`: a table for the data files at a location.

use super::arguments::{self, Arguments};
use crate::datasets::errors;
use crate::datasets::input::Input;
use crate::datasets::location::Location;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::memory::exhaustion::ExitOnExhaustion;
use crate::pg::pg_sys::Oid;
use crate::pg::types::encoding;
use crate::pg::types::jsonb::JsonbArgument;
use crate::pg::{check_for_interrupts, server, spi};
use crate::pipelines::load_once::load_once;
use crate::pipelines::settings::reader_memory;
use orochi_formats::blob::Content;
use orochi_formats::inference::{self, Naming, Request, Table};
use orochi_formats::options::{Format, Options, SourceType};
use pgrx::PgSqlErrorCode::*;
use pgrx::datum::JsonB;
use pgrx::prelude::*;
use serde_json::{Map, Value};
use std::io;

/// The detected options that the notice lists.
const CONVENTIONS: [&str; 6] = ["delimiter", "quote", "header", "null", "decimal", "dates"];

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.infer_table(table_name text, location text, options jsonb DEFAULT '{}')
    RETURNS TABLE (definition text, source_type text, format text, pipeline_options jsonb)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.infer_table(text, text, jsonb) IS 'the CREATE TABLE statement and the pipeline options for the data files at a location';
"#)]
#[allow(clippy::type_complexity)]
fn infer_table(
    table_name: &str,
    location: &str,
    options: JsonbArgument,
) -> TableIterator<
    'static,
    (name!(definition, String), name!(source_type, String), name!(format, String), name!(pipeline_options, JsonB)),
> {
    let plan = Plan::infer(table_name, location, &options, false).or_raise();
    let (source, options) = plan.pipeline();
    TableIterator::once((plan.definition(), source.name().into(), plan.format.name().into(), JsonB(options.into())))
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.create_table_from(table_name text, location text, options jsonb DEFAULT '{}', pipeline text DEFAULT NULL)
    RETURNS TABLE (rows bigint, pipeline_id bigint)
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.create_table_from(text, text, jsonb, text) IS 'creates a table for the data files at a location, and loads them or starts a pipeline';
"#)]
fn create_table_from(
    table_name: NotNull<&str>,
    location: NotNull<&str>,
    options: NotNull<JsonbArgument>,
    pipeline: Option<&str>,
) -> TableIterator<'static, (name!(rows, Option<i64>), name!(pipeline_id, Option<i64>))> {
    server::forbid_if_read_only(c"orochi.create_table_from()");
    let plan = Plan::infer(table_name.0, location.0, &options.0, pipeline.is_some()).or_raise();
    spi::run(&plan.definition());
    let lookup = "SELECT $1::pg_catalog.regclass::pg_catalog.oid";
    let table: Oid = spi::execute_one(lookup, &[plan.name.as_str().into()]).unwrap_or_default();
    TableIterator::once(match pipeline {
        Some(name) => (None, plan.start_pipeline(name, table)),
        None => {
            let options = Options::checked(plan.table.options.into());
            (Some(load_once(table, plan.format, options, plan.inputs).or_raise().cast_signed()), None)
        }
    })
}

struct Plan {
    /// Quoted.
    name: String,
    access_method: Option<String>,
    location: Location,
    inputs: Vec<Input>,
    format: Format,
    table: Table,
}

impl Plan {
    fn infer(name: &str, path: &str, options: &JsonbArgument, is_open_ended: bool) -> Result<Self, OrochiError> {
        if !server::may_read_files() {
            let what = "permission denied to read from a file or S3".into();
            let detail = "only roles with privileges of the \"pg_read_server_files\" role may infer a table from files";
            return Err(errors::new(ERRCODE_INSUFFICIENT_PRIVILEGE, what, detail, None));
        }
        let arguments = Arguments::parse(options.parse("options")?)?;
        let name = arguments::qualified_name(name)?;
        let location = Location::for_reading(path)?;
        let inputs = Input::list(&location, arguments.format, arguments.ignores_table_log()?)?;
        let names = inputs.iter().map(|input| input.name.clone()).collect();
        let mut files = Files { inputs, names, current: None };

        let _protection = ExitOnExhaustion::enter(None);
        let format = arguments.format.map_or_else(|| inference::detect_format(&mut files), Ok);
        let format = format.map_err(|error| files.explain(path, error))?;
        let query = "SELECT word FROM pg_get_keywords() WHERE catcode IN ('R', 'T')";
        let reserved: Vec<String> = server::with_system_names(|| spi::column(query, &[]));
        let request = Request {
            format,
            options: &arguments::check_options(format, arguments.pipeline_options)?,
            sample_rows: arguments.sample_rows,
            types: &arguments.types,
            is_open_ended,
            naming: Naming { reserved: &reserved, is_ascii_only: !encoding::database_is_utf8() },
            memory_limit: reader_memory(),
        };
        let table = inference::infer(&mut files, &request).map_err(|error| files.explain(path, error))?;
        let plan = Self { name, access_method: arguments.access_method, location, inputs: files.inputs, format, table };
        plan.summary().notice();
        Ok(plan)
    }

    fn definition(&self) -> String {
        let columns = self.table.columns.iter();
        let columns: Vec<_> =
            columns.map(|it| format!("    {} {}", spi::quote_identifier(&it.name), it.sql_type)).collect();
        let using = self.access_method.as_ref().map(|method| format!(" USING {method}")).unwrap_or_default();
        format!("CREATE TABLE {} (\n{}\n){using};", self.name, columns.join(",\n"))
    }

    /// States the sample, and the conventions by which the files are read.
    fn summary(&self) -> OrochiError {
        let Table { columns, options, sampled_files, sampled_rows, title_records } = &self.table;
        let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
        let sample = sampled_rows.map_or("the schema".into(), |rows| count(rows, "row"));
        let files = count(self.inputs.len(), &format!("{} file", errors::format_name(self.format)));
        let files = if *sampled_files < self.inputs.len() { format!("{sampled_files} of {files}") } else { files };
        let what = format!("inferred {} from {sample} in {files}", count(columns.len(), "column"));
        let conventions = CONVENTIONS.iter().filter_map(|name| Some(format!("{name} {}", options.get(*name)?)));
        let mut detail = match conventions.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => "fields match columns by name".into(),
            conventions => format!("the options are {conventions}"),
        };
        if *title_records > 0 {
            detail += &format!(". Skipped {} above the header", count(*title_records, "line"));
        }
        errors::new(ERRCODE_SUCCESSFUL_COMPLETION, what, detail, None)
    }

    /// The source and all options of a pipeline that reads the same files, and later ones.
    fn pipeline(&self) -> (SourceType, Map<String, Value>) {
        let mut options = self.table.options.clone();
        let Location::S3 { bucket, key } = &self.location else {
            options.insert("path".into(), self.location.name().into());
            return (SourceType::File, options);
        };
        let url = self.location.name();
        let directory = if key.is_empty() || key.ends_with('/') { key.clone() } else { format!("{key}/") };
        let is_directory = self.inputs.iter().all(|it| it.name.starts_with(&format!("s3://{bucket}/{directory}")));
        let (prefix, pattern) = match key.find(['*', '?', '[']) {
            _ if is_directory => (directory.as_str(), None),
            Some(wildcard) if self.inputs.iter().all(|input| input.name != url) => {
                (&key[..wildcard], Some(key[wildcard..].to_owned()))
            }
            // A prefix alone would also match longer keys.
            _ => {
                let (parent, name) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
                (parent, Some(name.replace('[', "[[]").replace('*', "[*]").replace('?', "[?]")))
            }
        };
        options.insert("bucket".into(), bucket.as_str().into());
        options.insert("prefix".into(), prefix.into());
        options.extend(pattern.map(|pattern| ("pattern".into(), pattern.into())));
        (SourceType::S3, options)
    }

    fn start_pipeline(&self, name: &str, table: Oid) -> Option<i64> {
        let (source, options) = self.pipeline();
        let arguments =
            [name.into(), source.name().into(), table.into(), self.format.name().into(), JsonB(options.into()).into()];
        let id = spi::execute_one("SELECT orochi.create_pipeline($1, $2, $3::pg_catalog.regclass, $4, $5)", &arguments);
        spi::run_with("SELECT orochi.start_pipeline($1)", &[id.into()]);
        id
    }
}

/// Keeps only one file open, since each S3 object has its own buffers.
struct Files {
    inputs: Vec<Input>,
    names: Vec<String>,
    current: Option<Input>,
}

impl Files {
    fn explain(&self, path: &str, error: inference::Error) -> OrochiError {
        let what = format!("could not infer a table from \"{path}\"");
        match (error, &self.current) {
            (inference::Error::Io(error), Some(input)) => input.explain(error),
            (error @ inference::Error::Ambiguous { hint, .. }, _) => {
                errors::new(ERRCODE_INDETERMINATE_DATATYPE, what, error, Some(hint))
            }
            (error @ inference::Error::TooManyFields, _) => errors::new(ERRCODE_TOO_MANY_COLUMNS, what, error, None),
            (error @ inference::Error::UnknownColumn { .. }, _) => {
                errors::new(ERRCODE_UNDEFINED_COLUMN, what, error, None)
            }
            (error, _) => errors::new(ERRCODE_BAD_COPY_FILE_FORMAT, what, error, None),
        }
    }
}

impl inference::Files for Files {
    fn names(&self) -> &[String] {
        &self.names
    }

    fn open(&mut self, index: usize, format: Option<Format>) -> io::Result<Content> {
        check_for_interrupts();
        Content::new(self.current.insert(self.inputs[index].with_format(format)).open(0).or_raise())
    }
}

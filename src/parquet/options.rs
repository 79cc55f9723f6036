//! The options of Parquet COPY. Where pg_parquet has an option, it has the same name here.

use super::errors;
use super::sys::shredder::{NumericAs, TypeOptions};
use crate::pg::copy::{Endpoint, Statement};
use crate::pg::error::OrochiError;
use orochi_formats::parquet_batches::Matching;
use orochi_formats::parquet_writer::{Codec, Settings};
use pgrx::PgSqlErrorCode::ERRCODE_SYNTAX_ERROR;
use std::ops::RangeInclusive;

/// PostgreSQL validates and implements these.
pub const NATIVE: [&str; 4] = ["freeze", "on_error", "reject_limit", "log_verbosity"];
const IMPORT: [&str; 4] = ["match_by", "extra_fields", "missing_fields", "ignore_table_log"];
const EXPORT: [&str; 7] = [
    "compression",
    "compression_level",
    "row_group_size",
    "row_group_size_bytes",
    "allow_infinity",
    "numeric_as",
    "numeric_scale",
];

/// Readers parallelize by row group, but each one adds to the footer.
const ROW_GROUP_ROWS: usize = 250_000;
const ROW_GROUP_BYTES: usize = 64 << 20;
const NUMERIC_SCALE: usize = 9;

/// The codec that a name such as `a.parquet.zst` implies. `None` unless it is the name of a Parquet file.
pub fn codec_in_name(statement: &Statement) -> Option<&'static str> {
    let Endpoint::File(name) = statement.endpoint() else { return None };
    Some(match name.to_string_lossy().to_lowercase().trim_end_matches('/').rsplit_once(".parquet")?.1 {
        "" | ".snappy" | ".sz" => "snappy",
        ".gz" | ".gzip" => "gzip",
        ".zst" | ".zstd" => "zstd",
        ".lz4" | ".lz4raw" | ".lz4_raw" => "lz4",
        ".br" | ".brotli" => "brotli",
        ".bz2" => "bzip2",
        ".lzo" => "lzo",
        ".xz" => "xz",
        _ => return None,
    })
}

#[derive(Clone, Copy)]
pub struct ImportOptions {
    pub matching: Matching,
    pub ignores_table_log: bool,
    pub has_native: bool,
}

impl ImportOptions {
    pub fn of(statement: &Statement) -> Result<Self, OrochiError> {
        let given = RawOptions::new(statement, "FROM", &[IMPORT, NATIVE].concat())?;
        let by_position = given.choice("match_by", &["name", "position"])? == Some("position");
        let extra = given.choice("extra_fields", &["error", "ignore"])?;
        let allows_extra = extra.map_or(statement.has_column_list() && !by_position, |choice| choice == "ignore");
        let allows_missing = given.choice("missing_fields", &["error", "null"])? == Some("null");
        Ok(Self {
            matching: Matching { by_position, allows_extra, allows_missing },
            ignores_table_log: given.flag("ignore_table_log")?,
            has_native: NATIVE.iter().any(|name| given.get(name).is_some()),
        })
    }
}

pub struct ExportOptions {
    pub settings: Settings,
    pub types: TypeOptions,
}

impl ExportOptions {
    pub fn of(statement: &Statement) -> Result<Self, OrochiError> {
        const SCALE: &str = "numeric_scale";
        const LEVEL: &str = "compression_level";
        let given = RawOptions::new(statement, "TO", &EXPORT)?;
        let chosen = given
            .choice("compression", &["snappy", "zstd", "gzip", "lz4", "lz4_raw", "lz4raw", "uncompressed", "none"])?;
        let codec = match chosen.or_else(|| codec_in_name(statement)) {
            Some("zstd") => Codec::Zstd { level: given.number(LEVEL, 1..=22, 1)? as i32 },
            Some("gzip") => Codec::Gzip { level: given.number(LEVEL, 0..=9, 6)? as u32 },
            _ if given.get(LEVEL).is_some() => return Err(invalid(LEVEL, "Only zstd and gzip have levels.".into())),
            Some("lz4" | "lz4_raw" | "lz4raw") => Codec::Lz4,
            Some("uncompressed" | "none") => Codec::Uncompressed,
            Some("snappy") | None => Codec::Snappy,
            Some(other) => {
                let what = format!("cannot write Parquet with {other} compression, which the file name implies");
                return Err(OrochiError::InvalidOption {
                    what,
                    hint: "Use a name that ends in .parquet or .parquet.zst.".into(),
                });
            }
        };
        let numeric_as = match (given.choice("numeric_as", &["string", "decimal", "double"])?, given.get(SCALE)) {
            (Some("decimal"), _) | (None, Some(_)) => {
                Some(NumericAs::Decimal { scale: given.number(SCALE, 0..=38, NUMERIC_SCALE)? as u8 })
            }
            (_, Some(_)) => return Err(invalid(SCALE, "Only numeric_as 'decimal' has a scale.".into())),
            (Some("double"), _) => Some(NumericAs::Double),
            (choice, _) => choice.map(|_| NumericAs::String),
        };
        let row_group_rows = given.number("row_group_size", 1..=100_000_000, ROW_GROUP_ROWS)?;
        let row_group_bytes = given.number("row_group_size_bytes", 1..=1 << 30, ROW_GROUP_BYTES)?;
        Ok(Self {
            settings: Settings { codec, row_group_rows, row_group_bytes },
            types: TypeOptions { allows_infinity: given.flag("allow_infinity")?, numeric_as },
        })
    }
}

struct RawOptions(Vec<(String, String)>);

impl RawOptions {
    fn new(statement: &Statement, direction: &str, known: &[&str]) -> Result<Self, OrochiError> {
        let options = statement.options();
        for (index, (name, _)) in options.iter().enumerate() {
            let (what, detail) = if options[..index].iter().any(|earlier| earlier.0 == *name) {
                ("conflicting or redundant options".into(), format!("Option \"{name}\" is specified more than once."))
            } else if name != "format" && !known.contains(&name.as_str()) {
                (
                    format!("option \"{name}\" not recognized"),
                    format!("COPY {direction} with format parquet accepts {}.", known.join(", ")),
                )
            } else {
                continue;
            };
            return Err(errors::new(ERRCODE_SYNTAX_ERROR, what, detail, None));
        }
        Ok(Self(options))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|option| option.0 == name).map(|option| option.1.as_str())
    }

    fn choice(&self, name: &str, words: &[&'static str]) -> Result<Option<&'static str>, OrochiError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let word = words.iter().copied().find(|word| word.eq_ignore_ascii_case(value));
        word.map(Some).ok_or_else(|| invalid(name, format!("Valid values are {}.", words.join(", "))))
    }

    fn flag(&self, name: &str) -> Result<bool, OrochiError> {
        Ok(matches!(self.choice(name, &["true", "false", "on", "off", "1", "0"])?, Some("true" | "on" | "1")))
    }

    fn number(&self, name: &str, range: RangeInclusive<usize>, default: usize) -> Result<usize, OrochiError> {
        let number =
            self.get(name).map_or(Some(default), |value| value.parse().ok()).filter(|number| range.contains(number));
        number.ok_or_else(|| {
            invalid(name, format!("The value must be an integer between {} and {}.", range.start(), range.end()))
        })
    }
}

fn invalid(name: &str, hint: String) -> OrochiError {
    OrochiError::InvalidOption { what: format!("invalid value for COPY option \"{name}\""), hint }
}

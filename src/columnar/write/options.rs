//! Table-level options for writing stripes.

use crate::columnar::settings;
use crate::pg::Rel;
use crate::pg::catalog::label;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use orochi_encoding::Compression;
use std::fmt;

/// Name of the label provider.
pub const PROVIDER: &std::ffi::CStr = c"orochi";

/// A table's options. Settings supply the defaults.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Options {
    compression: Option<Method>,
    compression_level: Option<i32>,
    stripe_row_limit: Option<i32>,
    recluster_stripes: Option<i32>,
    pub index_format: Option<IndexFormat>,
}

/// How a build stores the entries of a B-tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IndexFormat {
    Dense,
    Packed,
}

impl IndexFormat {
    fn name(self) -> &'static str {
        match self {
            Self::Dense => "dense",
            Self::Packed => "packed",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Method {
    None,
    Lz4,
    Zstd,
}

impl Method {
    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

fn invalid(what: String, hint: &str) -> OrochiError {
    OrochiError::InvalidOption { what, hint: hint.to_owned() }
}

fn number(name: &str, value: &str, from: i32, to: i32) -> Result<i32, OrochiError> {
    let parsed = value.parse().ok().filter(|n| (from..=to).contains(n));
    parsed.ok_or_else(|| {
        invalid(
            format!("invalid value for columnar option \"{name}\": \"{value}\""),
            &format!("Valid values are between {from} and {to}."),
        )
    })
}

impl Options {
    /// Reads `name=value` pairs separated by commas.
    pub fn parse(text: &str) -> Result<Self, OrochiError> {
        let mut options = Self::default();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(invalid(format!("invalid columnar option: \"{pair}\""), "Specify options as name=value."));
            };
            options.set(name.trim(), value.trim())?;
        }
        Ok(options)
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OrochiError> {
        match name {
            "compression" => {
                let method = [Method::None, Method::Lz4, Method::Zstd].into_iter().find(|m| m.name() == value);
                self.compression = Some(method.ok_or_else(|| {
                    invalid(
                        format!("invalid value for columnar option \"compression\": \"{value}\""),
                        "Valid values are none, lz4 and zstd.",
                    )
                })?);
            }
            "compression_level" => self.compression_level = Some(number(name, value, 1, 19)?),
            "stripe_row_limit" => self.stripe_row_limit = Some(number(name, value, 1000, 1_000_000)?),
            "recluster_stripes" => self.recluster_stripes = Some(number(name, value, 1, 64)?),
            "index_format" => {
                let format =
                    [IndexFormat::Dense, IndexFormat::Packed].into_iter().find(|format| format.name() == value);
                self.index_format = Some(format.ok_or_else(|| {
                    invalid(
                        format!("invalid value for columnar option \"index_format\": \"{value}\""),
                        "Valid values are dense and packed.",
                    )
                })?);
            }
            _ => {
                return Err(invalid(
                    format!("unrecognized columnar option \"{name}\""),
                    "Valid table options are compression, compression_level, stripe_row_limit, recluster_stripes and index_format. Valid column options are segment_by, order_by and bloom_filter.",
                ));
            }
        }
        Ok(())
    }

    /// Options of a table.
    pub fn of(table: Rel) -> Self {
        Self::of_oid(table.stable_oid())
    }

    /// The table need not be locked.
    pub fn of_oid(table: Oid) -> Self {
        label::get(table, 0, PROVIDER).map_or_else(Self::default, |text| Self::parse(&text).or_raise())
    }

    /// Compression of new stripes.
    pub fn compression(&self) -> Compression {
        let level = self.compression_level.unwrap_or_else(settings::compression_level);
        match self.compression {
            Some(Method::None) => Compression::None,
            Some(Method::Lz4) => Compression::Lz4,
            Some(Method::Zstd) => Compression::Zstd { level },
            None => match settings::compression() {
                settings::Compression::None => Compression::None,
                settings::Compression::Lz4 => Compression::Lz4,
                settings::Compression::Zstd => Compression::Zstd { level },
            },
        }
    }

    /// Rows of a full stripe.
    pub fn stripe_row_limit(&self) -> u32 {
        self.stripe_row_limit.map_or_else(|| settings::stripe_row_limit() as u32, |limit| limit as u32)
    }

    /// Neighbouring stripes that the mover sorts together.
    pub fn recluster_stripes(&self) -> usize {
        self.recluster_stripes.map_or(1, |count| count as usize)
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = [
            self.compression.map(|m| format!("compression={}", m.name())),
            self.compression_level.map(|n| format!("compression_level={n}")),
            self.stripe_row_limit.map(|n| format!("stripe_row_limit={n}")),
            self.recluster_stripes.map(|n| format!("recluster_stripes={n}")),
            self.index_format.map(|format| format!("index_format={}", format.name())),
        ];
        let pairs: Vec<String> = pairs.into_iter().flatten().collect();
        f.write_str(&pairs.join(", "))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn options_round_trip() {
        let text = "compression=zstd, compression_level=9, stripe_row_limit=5000, recluster_stripes=8";
        let options = Options::parse(text).expect("valid");
        assert_eq!(options.to_string(), text);
        assert_eq!(Options::parse("").expect("empty"), Options::default());
    }

    #[test]
    fn unknown_options_are_refused() {
        for text in [
            "colour=red",
            "compression=rar",
            "compression_level=20",
            "stripe_row_limit=x",
            "recluster_stripes=0",
            "compression",
            "order_by=1",
        ] {
            assert!(matches!(Options::parse(text), Err(OrochiError::InvalidOption { .. })), "{text}");
        }
    }
}

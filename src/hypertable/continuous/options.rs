//! The options of CREATE and ALTER MATERIALIZED VIEW.

use super::aggregate::Aggregate;
use super::{create, fetch, state};
use crate::hypertable::span::Span;
use crate::pg::error::OrochiError;
use crate::pg::node::Ref;
use crate::pg::node::parse_tree::string;
use crate::pg::pg_sys::{self, DefElem};
use crate::pg::spi;
use std::ffi::{CStr, c_char};

const PREFIXES: [&str; 3] = ["timescaledb", "tsdb", "orochi"];

#[derive(Default)]
pub struct Options {
    pub materialized_only: Option<bool>,
    pub create_group_indexes: Option<bool>,
    compress: Option<bool>,
    segment_by: Option<String>,
    order_by: Option<String>,
    chunk_interval: Option<String>,
    merge_interval: Option<String>,
}

/// A string of a parse tree; empty if it is missing.
///
/// # Safety
/// `string` must be null or terminated.
pub unsafe fn text(string: *const c_char) -> String {
    // SAFETY: not null, hence terminated.
    if string.is_null() { String::new() } else { unsafe { CStr::from_ptr(string) }.to_string_lossy().into_owned() }
}

/// An option's name, and whether it has one of our prefixes.
pub fn name(option: Ref<DefElem>) -> (String, bool) {
    (
        string!(option.defname).unwrap_or_default(),
        string!(option.defnamespace).is_some_and(|prefix| PREFIXES.contains(&prefix.as_str())),
    )
}

impl Options {
    pub fn parse(options: &[Ref<DefElem>], is_new: bool) -> Result<Self, OrochiError> {
        let mut parsed = Self::default();
        for option in options {
            // SAFETY: both read a well-formed option, and raise an error for a value of another type.
            let (flag, value) =
                unsafe { (|| pg_sys::defGetBoolean(option.raw()), || Some(text(pg_sys::defGetString(option.raw())))) };
            let (name, is_ours) = name(*option);
            match if is_ours { name.as_str() } else { "" } {
                "continuous" | "finalized" if flag() => {}
                "create_group_indexes" if is_new => parsed.create_group_indexes = Some(flag()),
                "materialized_only" => parsed.materialized_only = Some(flag()),
                "compress" | "columnstore" | "enable_columnstore" => parsed.compress = Some(flag()),
                "compress_segmentby" | "segmentby" | "segment_by" => parsed.segment_by = value(),
                "compress_orderby" | "orderby" | "order_by" => parsed.order_by = value(),
                "chunk_interval" | "chunk_time_interval" => parsed.chunk_interval = value(),
                "compress_chunk_interval" | "compress_chunk_time_interval" => parsed.merge_interval = value(),
                "invalidate_using" if is_new && value().as_deref() == Some("trigger") => {}
                _ => {
                    return Err(OrochiError::InvalidOption {
                        what: format!("cannot set option \"{name}\" of a continuous aggregate"),
                        hint: "Options have the prefix timescaledb, tsdb or orochi: materialized_only, chunk_interval, compress, compress_segmentby, compress_orderby and, at creation, create_group_indexes.".into(),
                    });
                }
            }
        }
        Ok(parsed)
    }

    pub fn apply(&self, aggregate: &Aggregate) {
        let storage = || aggregate.storage.into();
        if let Some(interval) = self.chunk_interval.as_deref() {
            spi::run_with("SELECT orochi.set_chunk_time_interval($1, $2)", &[storage(), interval.into()]);
        }
        if let Some(interval) = self.merge_interval.as_deref()
            && fetch("SELECT $1::interval > '0'", &[interval.into()]) == Some(true)
        {
            pgrx::notice!(
                "compression does not merge chunks of {}, skipping compress_chunk_interval",
                aggregate.name()
            );
        }
        if let Some(compress) = self.compress {
            spi::run_with(
                "SELECT orochi.set_chunk_access_method($1, $2)",
                &[storage(), if compress { "columnar" } else { "heap" }.into()],
            );
        }
        if self.segment_by.is_some() || self.order_by.is_some() {
            let arguments = [storage(), self.segment_by.as_deref().into(), self.order_by.as_deref().into()];
            spi::run_with("SELECT orochi.columnar_set_options($1, segment_by => $2, order_by => $3)", &arguments);
        }
        if let Some(only) = self.materialized_only.filter(|only| *only != aggregate.materialized_only) {
            create::replace_view(aggregate, only);
            state::invalidate_descendants(aggregate, Span::ALL);
        }
    }
}

//! Settings of pipelines, with the reasons for their defaults.

use crate::pg::server::guc::{int, mebibytes, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// Enough for 200 Parquet columns with full pages and dictionaries of the usual 1 MB, or four of DuckDB's largest pages.
static READER_MEMORY_MB: GucSetting<i32> = GucSetting::<i32>::new(512);

/// Defines the settings. Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.pipeline_reader_memory_mb",
            c"Maximum memory of a pipeline for the metadata, pages and blocks of a Parquet or Avro file.",
            c"A file that needs more is reported in the pipeline's status and retried.",
        ),
        &READER_MEMORY_MB,
        1..=1 << 20,
        GucContext::Suset,
        GucFlags::UNIT_MB,
    );
}

/// `orochi.pipeline_reader_memory_mb`, in bytes.
pub fn reader_memory() -> usize {
    mebibytes(&READER_MEMORY_MB)
}

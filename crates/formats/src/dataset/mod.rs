//! The conventions of datasets, which are the same in directories and in S3: data files, partitions and table formats.

mod partitions;
mod selection;
mod table_formats;

pub use partitions::partition_columns;
pub use selection::{Selection, Step, is_pattern};
pub use table_formats::{LOG_DIRECTORIES, ManagedTable};

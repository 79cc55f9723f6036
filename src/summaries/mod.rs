//! Time-series aggregates: `time_weight`, `counter_agg`, `stats_agg`, `candlestick_agg`, `timevector` and `lttb`.
//!
//! [`orochi_summaries`] has the arithmetic and the stored formats. All types share their I/O and aggregate support functions, and the
//! accessors are inlined SQL functions that pass their own name to one of three entry points.

mod accessors;
mod aggregates;
pub mod call;
mod errors;
mod io;

pgrx::extension_sql_file!("aggregates.sql", name = "summary_aggregates");
pgrx::extension_sql_file!("accessors.sql", name = "summary_accessors", requires = ["summary_aggregates"]);

//! Planner support: statistics for unanalyzed columnar tables, join cardinality estimates, subquery decorrelation, the choice
//! between PostgreSQL's plan and Orochi's, and costing of single-partition statements.

pub mod alternatives;
mod column_pruning;
mod cte_inlining;
pub mod cursor_needs;
pub mod decorrelation;
pub mod dependent_keys;
pub mod eager_aggregation;
pub mod early_stop;
pub mod join_search;
pub mod join_sizes;
mod lookups;
pub mod native_plan;
mod nesting;
pub mod one_partition;
pub mod row_order;
pub mod set_operations;
pub mod settings;
pub mod statistics;

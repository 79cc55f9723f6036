//! Planner support: statistics for unanalyzed columnar tables, join cardinality estimates, subquery decorrelation, and
//! costing of single-partition statements.

pub mod cte_inlining;
pub mod join_sizes;
pub mod joined_subqueries;
pub mod one_partition;
pub mod set_operations;
pub mod settings;
pub mod statistics;

//! The executor and SPI: slots, expressions and nested queries.

pub mod index_expressions;
pub mod inherited;
pub mod nested_query;
pub mod output_styles;
pub mod owned_values;
mod query;
pub mod row_feed;
pub mod row_queue;
pub mod select;
pub mod trigger_depth;
pub mod values;

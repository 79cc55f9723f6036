//! The parts of pipelines that work on PostgreSQL's structures: [`row_feed`] computes rows, and [`feed`] passes them to COPY.

pub mod feed;
pub mod row_feed;

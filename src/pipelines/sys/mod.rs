//! The parts of pipelines that work on PostgreSQL's structures: [`row_feed`] computes rows, and [`feed`] passes them to COPY.

pub(super) mod feed;
pub(super) mod row_feed;

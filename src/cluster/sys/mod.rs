//! The parts of the cluster that work on PostgreSQL's structures.
//!
//! - [`client`]: libpq connections, which mirrors use too.
//! - Statements that a coordinator has [`deparsed`]: their [`analysis`], [`privileges`] and [`rules`], and their [`prepared`] plans, which are
//!   [`hidden`] from users. [`text_query`] and [`nested_query`] execute them, in [`inherited`] state.
//! - [`listing`]: what `pg_publication_tables` shows. [`plan_map`]: what has been decoded from cached plans.

pub mod analysis;
pub mod client;
pub(super) mod deparsed;
pub(super) mod hidden;
pub mod inherited;
pub mod listing;
pub(super) mod nested_query;
pub(super) mod plan_map;
pub(super) mod prepared;
pub mod privileges;
pub mod rules;
pub(super) mod text_query;
pub(super) mod trigger_depth;

//! The parts of the cluster that work on PostgreSQL's structures.
//!
//! - [`client`]: libpq connections, which mirrors use too.
//! - Statements that a coordinator has [`deparsed`]: their [`analysis`], [`privileges`] and [`rules`], and their [`prepared`] plans, which are
//!   [`hidden`] from users. [`text_query`] and [`nested_query`] execute them, in [`inherited`] state.
//! - [`listing`]: what `pg_publication_tables` shows.

pub mod analysis;
pub mod client;
pub mod deparsed;
pub mod hidden;
pub mod inherited;
pub mod listing;
pub mod nested_query;
pub mod prepared;
pub mod privileges;
pub mod rules;
pub mod text_query;
pub mod trigger_depth;

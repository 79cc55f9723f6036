//! The read-only HTTP endpoint.
//!
//! The [`worker`] is connected to no database and runs no queries, so it answers load balancers promptly and never blocks DROP DATABASE.
//! Its second thread runs the [`listener`], [`access`] control and the [`routes`], and never calls PostgreSQL. For a scrape or a page, that
//! thread starts a [`collection`]: a short-lived [`collector`] process connects to the database and streams its results back.

mod access;
mod collection;
mod collector;
mod health;
mod listener;
mod routes;
pub(super) mod settings;
mod worker;

pub fn init() {
    settings::define();
    health::register();
    worker::register();
}

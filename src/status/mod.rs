//! The state of all subsystems, for operators: [`reports`] and [`load`] read it, [`gauges`] and the status [`page`] present it, and [`http`] serves both.

mod backups;
mod compression;
mod gauges;
mod http;
mod load;
mod page;
mod reports;
mod role;
mod storage;

/// Once, in `_PG_init`.
pub fn init() {
    crate::monitor::metrics::register(gauges::measure);
    crate::monitor::health::register(backups::check);
    http::init();
}

//! Tells the administrator that Orochi has raised `max_prepared_transactions`, which physical standbys must match.
//!
//! `cluster::membership::prepared_limit` decides on which servers it does.

use super::{HealthRow, Status};
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server::parameter::Parameter;
use crate::pg::server::replication;
use crate::pg::server::shmem::Area;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::sync::atomic::{AtomicU64, Ordering};

const CHECK: &str = "max_prepared_transactions";
const CONSEQUENCE: &str = "A physical standby with a lower value stops replaying WAL.";

/// The WAL position after the server's start, where a changed limit is logged.
pub static START: Area<AtomicU64> = Area::new(c"orochi start position");

/// The setting's value, unless the administrator has chosen it.
fn raised_default() -> Option<String> {
    Parameter::find(CHECK).filter(|parameter| parameter.has_dynamic_default()).map(Parameter::current)
}

/// Logs once per server start. Called by the launcher, because the logging collector misses the messages of `_PG_init`.
pub fn announce() {
    let (Some(value), Some(start)) = (raised_default(), START.get()) else { return };
    if start.compare_exchange(0, replication::position(), Ordering::Relaxed, Ordering::Relaxed).is_ok() {
        let message = format!("orochi has raised max_prepared_transactions from its default of 0 to {value}");
        ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, message, "orochi")
            .set_detail(CONSEQUENCE)
            .set_hint(remedy(&value) + " Orochi keeps a configured value; 0 is enough outside a cluster.")
            .report(PgLogLevel::LOG);
    }
}

fn remedy(value: &str) -> String {
    format!("Set max_prepared_transactions = {value} or preload orochi on each standby, and restart it.")
}

pub fn check(rows: &mut Vec<HealthRow>) {
    let (Some(value), Some(start)) = (raised_default(), START.get()) else { return };
    let start = start.load(Ordering::Relaxed);
    let detail = format!("Orochi has raised max_prepared_transactions from its default of 0 to {value}. {CONSEQUENCE}");
    // A client that does not replay, such as pg_receivewal, reports position 0.
    let is_stopped = |sender: &replication::WalSender| (1..start).contains(&sender.replayed) && sender.flushed >= start;
    rows.push(if replication::wal_senders().iter().any(is_stopped) {
        let detail = format!("A standby has replayed none of the WAL written since this server started. {detail}");
        HealthRow::new(CHECK, Status::Warn, detail).hint(remedy(&value))
    } else {
        HealthRow::new(CHECK, Status::Ok, detail)
    });
}

//! Reports continuous aggregates that cannot be read.
//!
//! The catalog shows missing privileges. Any other cause shows when a query fails to compute stale buckets. A background task then
//! repeats the computation as the owner until it succeeds, so the owner's code never runs in the session that calls `health()`.

use super::aggregate::{self, Aggregate};
use super::state;
use crate::cluster::metadata::map;
use crate::monitor::health::{self, HealthRow, Status, settings};
use crate::monitor::read_failures::ReadFailures;
use crate::pg::catalog::Catalog;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::capture;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server;
use crate::pg::server::background_task::{self, BackgroundTask};
use crate::pg::server::worker::{self};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, spi};
use pgrx::pg_guard;
use std::time::Duration;

const CHECK: &str = "continuous aggregate";
const PROBE: BackgroundTask =
    BackgroundTask { kind: c"orochi aggregate probe", function: c"orochi_probe_aggregates_main" };
/// For all aggregates together.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// SQLSTATE classes that describe the session or the moment: connections, transaction state, conflicts, resources, locks, cancellation.
const TRANSIENT_CLASSES: [&str; 6] = ["08", "25", "40", "53", "55", "57"];

static FAILURES: ReadFailures<()> = ReadFailures::new(c"orochi aggregate read failures");

/// Once, in `_PG_init`.
pub fn register() {
    FAILURES.register();
    health::register(check);
}

/// Records the outcome of `read`. Its success proves a repair only if it `is_complete`, that is, computes all stale buckets.
pub fn observe(aggregate: &Aggregate, is_complete: bool, read: impl FnOnce()) {
    let view = aggregate.view;
    capture::on_error(read, |caught| {
        let failure = caught.failure();
        if !TRANSIENT_CLASSES.contains(&&failure.code()[..2]) {
            FAILURES.record(view, (), &failure.message);
        }
    });
    if is_complete {
        FAILURES.clear(view);
    }
}

fn check(rows: &mut Vec<HealthRow>) {
    if Aggregate::all().is_empty() {
        return;
    }
    let obstacles = Vec::from_iter(health::report(CHECK, Status::Fail, include_str!("readability.sql")));
    // The probe of a distributed aggregate connects to other nodes.
    if !FAILURES.list().is_empty() && (settings::covers_cluster() || map::is_absent()) {
        // One probe at a time. If it does not finish, the recorded failures stand.
        let lock = Lock::object(Catalog::Function.oid(), aggregate::scan_function());
        drop(subtransaction::probe(|| {
            lock.try_acquire(LockMode::ShareUpdateExclusive).then(|| PROBE.offer_to(1, [0, 0]))
        }));
    }
    for failure in FAILURES.list() {
        let Some(aggregate) = computed(failure.relation) else { continue };
        let name = aggregate.name();
        if obstacles.iter().all(|row| row.object.as_ref() != Some(&name)) {
            let error = if server::has_privileges_of(aggregate.owner) {
                format!(" Error: {}", failure.message())
            } else {
                String::new()
            };
            let detail = format!("The aggregate cannot be read, because its query fails.{error}");
            let hint = format!(
                "Correct the rows, functions or privileges that cause the error, or call orochi.redefine_continuous_aggregate(). Then read the aggregate. Run: SELECT count(*) FROM {name};"
            );
            rows.push(HealthRow::new(CHECK, Status::Fail, detail).object(name).hint(hint));
        }
    }
    rows.extend(obstacles);
}

/// The aggregate, if queries still compute its stale buckets. Otherwise clears its failure.
fn computed(view: Oid) -> Option<std::rc::Rc<Aggregate>> {
    let aggregate = Aggregate::of_view(view).filter(|aggregate| !aggregate.materialized_only);
    if aggregate.is_none() {
        FAILURES.clear(view);
    }
    aggregate
}

/// Entry point of the probe.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_probe_aggregates_main(_argument: Datum) {
    background_task::serve(|_, _| {
        worker::terminate_after(PROBE_TIMEOUT);
        server::set_for_transaction(c"transaction_read_only", c"on");
        server::set_for_transaction(c"orochi.read_frozen", c"on");
        for failure in FAILURES.list() {
            // If this one takes all the time, the next probe begins with the others.
            FAILURES.record(failure.relation, (), &failure.message());
            if subtransaction::probe(|| computed(failure.relation).map(|aggregate| compute_stale(&aggregate))).is_ok() {
                FAILURES.clear(failure.relation);
            }
        }
        false
    });
}

/// Does what a query on the aggregate does, without reading the materialized rows.
fn compute_stale(aggregate: &Aggregate) {
    let (storage, stale) = (sql_name(aggregate.storage), state::stale_expression(aggregate.state, aggregate.log));
    let query =
        format!("SELECT count(*) FROM orochi_internal.continuous_rows(NULL::{storage}, $1, $2, $3, NULL, {stale})");
    let parts = [aggregate.definition, aggregate.state, aggregate.log].map(Into::into);
    server::with_snapshot(|| aggregate.as_owner(|| spi::one::<i64>(&query, &parts)));
}

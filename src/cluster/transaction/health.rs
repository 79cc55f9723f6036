//! What distributed transactions have to report to `orochi.health()`.

use crate::cluster::metadata::map;
use crate::monitor::health::{HealthRow, Status, findings, query};
use crate::pg::{server, spi};

/// Recovery takes a few seconds if the coordinator is reachable.
const STUCK: &str = "SELECT gid, format('The transaction has been in doubt for %s s, and holds its locks until its coordinator, node %s, reports the outcome.',
        extract(epoch FROM clock_timestamp() - prepared)::int, split_part(gid, '_', 2)),
        format('Start node %1$s, or restore the connection to it. If it is permanently lost, call orochi.settle_transactions(%1$s).', split_part(gid, '_', 2))
    FROM pg_prepared_xacts WHERE gid LIKE 'orochi\\_%' AND prepared < clock_timestamp() - interval '10 seconds' ORDER BY prepared LIMIT 100";

const EXHAUSTED: &str = "SELECT count(*)::int, 'All max_prepared_transactions slots are in use, so two-phase commits that involve the node fail.'
    FROM pg_prepared_xacts HAVING count(*) >= current_setting('max_prepared_transactions')::int";

const CHECK: &str = "distributed transactions";

/// Adds a row for each transaction that is not resolved. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    let Ok(Some(map)) = map::current() else { return };
    if spi::one("SELECT pg_catalog.current_setting('max_prepared_transactions') OPERATOR(pg_catalog.=) '0'", &[])
        == Some(true)
    {
        rows.push(if map.nodes.len() > 1 {
            let detail = "max_prepared_transactions is 0, so two-phase commits that involve the node fail.";
            HealthRow::new(CHECK, Status::Fail, detail).hint(raise_limit(server::max_connections()))
        } else {
            HealthRow::new(CHECK, Status::Ok, "A single node needs no two-phase commit.")
        });
        return;
    }
    for (limit, detail) in query::<i32>(EXHAUSTED) {
        rows.push(HealthRow::new(CHECK, Status::Fail, detail).hint(raise_limit(limit + server::max_connections())));
    }
    let stuck = findings(STUCK);
    if stuck.is_empty() {
        rows.push(HealthRow::new(CHECK, Status::Ok, "No transaction is in doubt."));
    }
    for [name, detail, hint] in stuck {
        rows.push(HealthRow::new(CHECK, Status::Warn, detail).object(name).hint(hint));
    }
}

fn raise_limit(value: i32) -> String {
    format!(
        "Raise the setting, then restart the server. Do so on its standbys first. Run: ALTER SYSTEM SET max_prepared_transactions = {value};"
    )
}

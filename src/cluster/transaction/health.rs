//! What distributed transactions have to report to `orochi.health()`.

use crate::cluster::map;
use crate::monitor::health::{HealthRow, Status, findings};
use crate::pg::executor::select;

/// Recovery takes some seconds where the node that has decided can be reached.
const STUCK: &str = "SELECT gid, format('This node has prepared it %s seconds ago, and has not learnt from node %s whether it was committed. Its locks are held.',
        extract(epoch FROM clock_timestamp() - prepared)::int, split_part(gid, '_', 2)),
        format('Bring back node %1$s. If it is lost for good, call orochi.settle_transactions(%1$s).', split_part(gid, '_', 2))
    FROM pg_prepared_xacts WHERE gid LIKE 'orochi\\_%' AND prepared < clock_timestamp() - interval '15 seconds' ORDER BY prepared LIMIT 100";

const CHECK: &str = "distributed transactions";

/// Adds a row for each transaction that is not resolved. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    if select::one("SELECT pg_catalog.current_setting('max_prepared_transactions') OPERATOR(pg_catalog.=) '0'", &[])
        == Ok(Some(true))
    {
        let detail = "max_prepared_transactions is 0: transactions that write on this node and on others fail.";
        rows.push(
            HealthRow::new(CHECK, Status::Fail, detail).hint("Remove the setting, or raise it to max_connections."),
        );
        return;
    }
    let stuck = findings(STUCK);
    if stuck.is_empty() {
        rows.push(HealthRow::new(CHECK, Status::Ok, "None waits for another node."));
    }
    for [name, detail, hint] in stuck {
        rows.push(HealthRow::new(CHECK, Status::Warn, detail).object(name).hint(hint));
    }
}

//! Health checks of this server's subscriptions and publications.

use crate::cluster::metadata::stream;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::catalog::relations::sql_name;
use crate::pg::logical::publication::Publication;
use crate::pg::logical::subscription;
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use pgrx::spi::quote_identifier;

pub fn check(rows: &mut Vec<HealthRow>) {
    if server::in_recovery() {
        return;
    }
    // The start time of a worker needs privileges.
    for (status, filter) in [(Status::Fail, "is_failure"), (Status::Warn, "NOT is_failure")] {
        let query = format!("SELECT * FROM ({}) s WHERE {filter}", include_str!("stalled.sql"));
        rows.extend(server::as_superuser(|| health::report("subscription", status, &query)));
    }
    for [subscription, table] in
        subscription::tables().into_iter().filter(|[_, table]| stream::spans_other_nodes(*table))
    {
        let detail = format!("The subscription cannot write table {}, which has rows on other nodes.", sql_name(table));
        let row = HealthRow::new("subscription", Status::Fail, detail).hint(stream::SUBSCRIPTION_HINT);
        rows.push(row.object(format!("subscription \"{}\"", subscription::name(subscription))));
    }
    let names = health::query::<Oid>("SELECT oid, pubname::text FROM pg_publication ORDER BY 2");
    names.iter().filter_map(|(_, name)| Publication::find(name)).for_each(|found| check_publication(&found, rows));
}

fn check_publication(publication: &Publication, rows: &mut Vec<HealthRow>) {
    let mut warn = |detail: String, change: &str| {
        let row =
            HealthRow::new("publication", Status::Warn, detail).object(format!("publication \"{}\"", publication.name));
        rows.push(row.hint(format!(
            "Change the publication. Run: ALTER PUBLICATION {} {change};",
            quote_identifier(&publication.name)
        )));
    };
    for table in super::internal_tables(publication).map(sql_name) {
        warn(
            format!("The publication lists internal table {table}, which is never published."),
            &format!("DROP TABLE {table}"),
        );
    }
    if let Some(table) = super::table_with_exposed_parts(publication) {
        let detail = format!(
            "Changes of table {} are published under the names of its chunks or shards, which subscribers may lack.",
            sql_name(table)
        );
        warn(detail, "SET (publish_via_partition_root)");
    }
}

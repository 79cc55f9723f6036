//! Finds subscriptions that have not been refreshed since a table was published. They silently skip its changes.
//!
//! A subscription lists the published tables when it is created or refreshed, under the `application_name` with which it also
//! streams. Each node records those lists. A consumer without one, such as Debezium, is assumed to take every table.

use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::{settings, stream};
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{database, durable, session_settings};
use pgrx::PgSqlErrorCode;
use pgrx::spi::quote_literal;
use std::collections::HashSet;
use std::fs;
use std::io::{Read, Write};

const DIRECTORY: &str = "orochi_subscribers";

/// Adds to the list of this connection's subscription. Renaming keeps a table's OID, and redistributing keeps its name.
pub(super) fn record(tables: &[Oid]) {
    let name = session_settings::get(c"application_name");
    if stream::cluster().is_none() || name.starts_with("pg_") && name.contains("_sync_") {
        return;
    }
    let encoded = String::from_iter(name.bytes().map(|byte| format!("{byte:02x}")));
    let path = format!("{DIRECTORY}/{}_{encoded}", database::current().to_u32());
    let append = || {
        fs::create_dir_all(DIRECTORY)?;
        let (mut file, mut old) =
            (fs::File::options().read(true).append(true).create(true).open(&path)?, String::new());
        file.read_to_string(&mut old)?;
        let old: HashSet<_> = old.lines().collect();
        let lines = tables.iter().flat_map(|table| [table.to_u32().to_string(), sql_name(*table)]);
        file.write_all(
            String::from_iter(lines.filter(|line| !old.contains(line.as_str())).map(|line| line + "\n")).as_bytes(),
        )?;
        file.sync_all()?;
        durable::sync_parent(&path)?;
        durable::sync_parent(DIRECTORY)
    };
    if let Err(error) = append() {
        pgrx::warning!("could not write file \"{path}\": {error}");
    }
}

/// A slot, and those of some tables that its subscription has listed; `None` if it has no list.
type Knowledge = (String, Option<Vec<String>>);

fn ask(map: &ClusterMap, node: NodeId, names: &[String]) -> Result<Vec<Knowledge>, OrochiError> {
    // A subscription that is not connected usually has the name of its slot.
    let query = format!(
        "SELECT json_build_array(slot_name, CASE WHEN lines IS NOT NULL THEN ARRAY(
            SELECT name FROM json_array_elements_text({}) name WHERE ARRAY[name, to_regclass(name)::oid::text] && lines) END)::text
        FROM pg_replication_slots LEFT JOIN pg_stat_activity ON pid = active_pid,
            format('{DIRECTORY}/%s_%s', datoid, encode(textsend(coalesce(application_name, slot_name::text)), 'hex')) path,
            string_to_array(pg_read_file(path, 0, coalesce((pg_stat_file(path, true)).size, 0), true), chr(10)) lines
        WHERE database = current_database()",
        quote_literal(serde_json::json!(names).to_string())
    );
    let mut slots: Vec<Knowledge> = super::ask(map, node, &query)?;
    slots.retain(|(slot, _)| !settings::is_ignored_slot(slot));
    Ok(slots)
}

/// Fails if more subscriptions take one of the tables from `source` than from `target`.
pub fn check(map: &ClusterMap, source: NodeId, target: NodeId, tables: &[Oid]) -> Result<(), OrochiError> {
    let names = Vec::from_iter(tables.iter().copied().map(sql_name));
    let (old, new) = (ask(map, source, &names)?, ask(map, target, &names)?);
    for name in &names {
        let needed = old.iter().filter(|(_, known)| known.as_ref().is_some_and(|known| known.contains(name))).count();
        let stale =
            Vec::from_iter(new.iter().filter(|(_, known)| known.as_ref().is_some_and(|known| !known.contains(name))));
        if let Some((slot, _)) = stale.first().filter(|_| new.len() - stale.len() < needed) {
            return Err(OrochiError::OperationFailed {
                what: format!("cannot move rows of published table {name} to another node"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail: format!(
                    "The subscription of slot \"{slot}\" on node {target} has not been refreshed since the table was published."
                ),
                hint: Some("Run ALTER SUBSCRIPTION ... REFRESH PUBLICATION on the subscriber."),
            });
        }
    }
    Ok(())
}

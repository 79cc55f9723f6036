//! Cold and frozen chunks. Their objects stay where they are, and the cutover makes the target responsible for deleting them.

use super::request::Request;
use super::{catalog, progress};
use crate::cluster::map::NodeId;
use crate::columnar::am;
use crate::columnar::mover::handover;
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, far};
use crate::objects::{ask::Objects, fault::Fault, fault::FaultExt, settings};
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::{ItemPointerData, Oid};
use crate::pg::transaction::snapshot::Snap;
use pgrx::Spi;

/// Stripes store values in binary by column number. This is NULL if a column's values are not in them, or may contain this server's OIDs.
const LAYOUT: &str = "SELECT CASE WHEN bool_and(coalesce(NOT a.atthasmissing AND t.typname !~ '^_?(reg|aclitem)' AND (t.oid < 16384 OR t.typtype = 'b' AND t.typelem = 0), false))
        THEN string_agg(format_type(t.oid, NULL), ',' ORDER BY a.attnum) END
    FROM pg_attribute a LEFT JOIN pg_type d ON d.oid = a.atttypid LEFT JOIN pg_type t ON t.oid = coalesce(nullif(d.typbasetype, 0), d.oid)
    WHERE a.attrelid = $1 AND a.attnum > 0";

fn layout(relation: Oid) -> Option<String> {
    catalog::query::<(Option<String>,)>(LAYOUT, &[relation.into()]).pop()?.0
}

/// Sends a relation to its copy on the target: cold stripes by reference, and the rest by `send_rows`, for which `None` means all rows.
/// Returns whether both now refer to the same objects.
pub fn send(
    table: Rel,
    snapshot: Snap,
    (target, relation): (NodeId, u32),
    send_rows: impl Fn(Option<&[ItemPointerData]>) -> Result<(), OrochiError>,
) -> Result<bool, OrochiError> {
    let store = am::is_columnar(table.raw()).then(|| Store::open(table)).flatten();
    let mut stripes = store.as_ref().map_or(Ok(Vec::new()), |store| stripe::list(store, snapshot))?;
    stripes.retain(|described| described.meta.far.is_some());
    let (Some(store), Some(first)) = (store, stripes.first().and_then(|first| first.meta.far)) else {
        return send_rows(None).map(|()| false);
    };
    let offer = Request::CanImport { relation, layout: layout(table.oid()), object: far::key(&first, 0) };
    if !offer.ask::<bool>(target)? {
        send_rows(None)?;
        return Request::Upload { relation, is_frozen: first.frozen }.run(target).map(|()| false);
    }
    for described in &stripes {
        let stripe = handover::export(&store, described, snapshot)?;
        progress::add_rows(stripe.live_rows.into());
        Request::Import { relation, stripe }.run(target)?;
    }
    handover::other_rows(&store, snapshot, |tids| send_rows(Some(tids))).map(|()| true)
}

/// Whether this node has the source's column layout and bucket.
pub fn can_import(relation: Oid, source_layout: Option<&str>, object: &str) -> Result<bool, OrochiError> {
    let found = if settings::are_complete() { Objects::default().list(object, None) } else { Err(Fault::NotSet) };
    let found = found.map_err(|fault| {
        fault.at(format!("could not import cold chunk {} on the target node", catalog::name(relation)))
    })?;
    Ok(!found.is_empty() && source_layout.is_some() && source_layout == layout(relation).as_deref())
}

pub fn upload(relation: Oid, is_frozen: bool) {
    let tier = if is_frozen { "frozen" } else { "cold" };
    done(Spi::run_with_args("SELECT orochi.move_chunk_to_tier($1::regclass, $2)", &[relation.into(), tier.into()]));
}

/// Gives up a relation's object groups, and returns each with whether this database owned it. As in a copy of a database, they stay on
/// the holder list for as long as this node's backups need them.
pub fn release(relation: Oid) -> Vec<(i64, bool)> {
    let sql = "SELECT group_id, database = (SELECT oid FROM pg_database WHERE datname = current_database()) FROM orochi_internal.object_group WHERE chunk = $1";
    let groups = catalog::query(sql, &[relation.into()]);
    done(Spi::run_with_args(
        "UPDATE orochi_internal.object_group SET database = 0 WHERE chunk = $1",
        &[relation.into()],
    ));
    groups
}

pub fn adopt(relation: Oid, groups: &[(i64, bool)]) {
    let sql = "INSERT INTO orochi_internal.object_group (group_id, database, chunk)
        SELECT $1, CASE WHEN $2 THEN oid ELSE 0 END, $3 FROM pg_database WHERE datname = current_database()
        ON CONFLICT (group_id) DO UPDATE SET database = excluded.database, chunk = excluded.chunk, live = NULL, unused_at = NULL";
    for (group, is_owned) in groups {
        done(Spi::run_with_args(sql, &[(*group).into(), (*is_owned).into(), relation.into()]));
    }
}

//! The relations that a cascading drop can reach, so that its checks do not have to cover every table.

use crate::cluster::ddl::schema_sync;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::node::{NodeRef, object_names};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server, spi};

/// Follows dependents, and the owners of internal objects. A relation is reached if it is among them, or if one of them belongs to it.
const REACHED: &str = "WITH RECURSIVE dropped (class, oid) AS (
        SELECT * FROM unnest($1, $2)
        UNION SELECT next.* FROM dropped o, LATERAL (
            SELECT classid, objid FROM pg_depend WHERE refclassid = o.class AND refobjid = o.oid
            UNION ALL SELECT refclassid, refobjid FROM pg_depend WHERE classid = o.class AND objid = o.oid AND deptype IN ('i', 'e') OFFSET 0) next)
    SELECT array_agg(DISTINCT r.oid) FROM dropped o, LATERAL (
        SELECT o.class, o.oid UNION ALL SELECT refclassid, refobjid FROM pg_depend WHERE classid = o.class AND objid = o.oid OFFSET 0) r (class, oid)
    WHERE r.class = 'pg_class'::regclass";

/// A superset of the relations that a statement drops or alters; `None` if it is no DROP, and may reach any.
pub fn reached(statement: NodeRef) -> Option<Vec<Oid>> {
    let (classes, oids): (Vec<Oid>, Vec<Oid>) = object_names::dropped(statement.cast()?).into_iter().unzip();
    // The recursion is estimated at far more rows than it has.
    let query = || server::with_setting(c"jit", Some(c"off"), || spi::one(REACHED, &[classes.into(), oids.into()]));
    Some(server::with_system_names(query).unwrap_or_default())
}

/// The distributed and reference tables among them, locked, and with their names.
pub fn reached_tables(statement: NodeRef) -> Vec<(Oid, String)> {
    let Some(relations) = reached(statement) else { return server::with_system_names(schema_sync::named_tables) };
    let tables = relations.into_iter().filter(|relation| Distribution::of(*relation).is_some());
    tables.map(|table| (table, OpenRel::table(table, LockMode::AccessShare).rel().sql_name())).collect()
}

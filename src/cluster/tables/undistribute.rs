//! Converts a distributed or reference table to a local table.

use super::convert;
use super::ddl_propagation::{AllNodes, here};
use super::sequences::{self, Sequence};
use super::unsharded;
use super::{attachments, dependents, key, obstacles, others, partitions, relocation, storage, table_ddl};
use crate::cluster::definition::{Distribution, PROVIDER};
use crate::partitioning::convert::{oids, one};
use crate::partitioning::obstacles::{Aim, Obstacle, check_all};
use crate::partitioning::parts::Conversion;
use crate::pg::catalog::label;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::owner_code;
use crate::pg::{OpenRel, partition, server};
use pgrx::{Spi, spi};

const AIM: Aim = Aim { table: "a local table", column: "the distribution column" };

/// What the table could not keep.
const OBSTACLES: [Obstacle; 6] = [
    Obstacle {
        query: "SELECT relname::text FROM pg_catalog.pg_class WHERE oid = $1 AND $2 >= 0 AND relispartition",
        problem: "is a partition",
        hint: "Detach it first, or name the partitioned table.",
    },
    Obstacle {
        query: "SELECT split_part(encode(tgargs, 'escape'), chr(92) || '000', 1) FROM pg_catalog.pg_trigger WHERE tgrelid = $1 AND $2 >= 0 AND starts_with(tgname::text, 'Orochi_pending_')",
        problem: "is a foreign key that links it with a local table",
        hint: "Drop the foreign key first.",
    },
    Obstacle {
        query: "SELECT a.attname::text FROM pg_catalog.pg_seclabel l JOIN pg_catalog.pg_attribute a ON a.attrelid = l.objoid AND a.attnum = l.objsubid
            WHERE l.objoid = $1 AND $2 >= 0 AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.provider = 'orochi_hypertable'",
        problem: "is the time column of a hypertable, whose chunks would be lost",
        hint: "Create a new hypertable, and copy the rows with INSERT ... SELECT.",
    },
    Obstacle {
        query: "SELECT k.conname::text FROM pg_catalog.pg_constraint k JOIN pg_catalog.pg_seclabel l ON l.objoid = k.confrelid AND l.classoid = 'pg_catalog.pg_class'::regclass
                AND l.objsubid = 0 AND l.provider = 'orochi_cluster' AND l.label <> 'reference'
            WHERE k.conrelid = $1 AND k.confrelid <> $1 AND k.contype = 'f' AND k.conparentid = 0 AND $2 > 0 ORDER BY 1",
        problem: "is a foreign key to rows that may be on other nodes",
        hint: "Drop the foreign key first.",
    },
    Obstacle {
        query: "SELECT r.rulename::text FROM pg_catalog.pg_rewrite r WHERE r.ev_class = $1 AND $2 >= 0 ORDER BY 1",
        problem: "is a rule, which would be lost",
        hint: "Drop it first, and create it again afterwards.",
    },
    Obstacle {
        query: "SELECT p.pubname::text FROM pg_catalog.pg_publication_rel r JOIN pg_catalog.pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = $1 AND $2 >= 0 ORDER BY 1",
        problem: "is a publication that the table would be removed from",
        hint: "Remove the table from the publication first.",
    },
];

/// Recreated privileges would have the owner as their grantor.
const OTHER_GRANTOR: Obstacle = Obstacle {
    query: "SELECT pg_catalog.pg_get_userbyid(e.grantor)::text FROM pg_catalog.pg_class c, LATERAL (SELECT c.relacl AS privileges UNION ALL
            SELECT a.attacl FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid) p, pg_catalog.aclexplode(p.privileges) e
        WHERE c.oid = $1 AND $2 >= 0 AND e.grantor <> c.relowner ORDER BY 1",
    problem: "has granted privileges on the table without owning it",
    hint: "Grant the privileges as the table owner instead.",
};

/// What would be lost when the table and its shards are dropped.
const NOT_RECREATED: [Obstacle; 3] = [
    OTHER_GRANTOR,
    Obstacle {
        query: obstacles::OBJECT_OF_PARTITION,
        problem: "is an index, constraint, trigger or trigger state of a single shard",
        hint: "Drop it, or apply it to the whole table.",
    },
    Obstacle {
        query: "SELECT s.subname::text FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid WHERE r.srrelid = $1 AND $2 >= 0",
        problem: "is a subscription that would stop replicating into the table",
        hint: "Drop the subscription first, or remove the table from it.",
    },
];

/// Makes a table of the cluster one of this node. The caller has checked permissions, and that it is one.
pub fn undistribute(table: Oid, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    convert::run_confined(Conversion::ToLocal, table, || make_local(table, nodes))
}

fn make_local(table: Oid, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    // SAFETY: a variable of this process.
    if unsafe { pg_sys::XactIsoLevel } >= pg_sys::XACT_REPEATABLE_READ as i32 {
        let what = "orochi.undistribute_table() is not supported at this isolation level".into();
        OrochiError::Unsupported { what, hint: Some("Call it at isolation level READ COMMITTED.") }.raise();
    }
    if unsharded::is(table) {
        return make_unsharded_local(table, nodes);
    }
    let name = OpenRel::table(table, pg_sys::AccessShareLock).rel().sql_name();
    // LOCK requires privileges that the owner may have revoked from itself.
    let lock = || Spi::run(&format!("LOCK TABLE {name} IN ACCESS EXCLUSIVE MODE"));
    if table_ddl::owner_lacks_privileges(table)? {
        server::as_superuser(lock)?
    } else {
        lock()?
    }
    check_all(&OBSTACLES, table, if nodes.is_some() { 1 } else { 0 }, &AIM)?;
    let numbers = unshared_sequences(table, nodes);
    let mut members = partition::family(table, pg_sys::NoLock);
    members.retain(|member| matches!(Distribution::of(*member), Some(Distribution::Hash { .. })));
    let attachments = attachments::statements(&members)?;
    dependents::withdraw(table)?;
    match Distribution::of(table) {
        Some(Distribution::Reference) => keep_local_copy(table, &name, nodes),
        _ if partitions::is_parent(table) => gather_partitions(table, &name, nodes)?,
        _ => relocation::with_exact_text(|| gather(table, &name))?,
    }
    here(|| server::with_portable_text(|| Spi::run(&(numbers + &attachments))))
}

/// The statements that make a table's sequences local.
fn unshared_sequences(table: Oid, nodes: Option<&AllNodes>) -> String {
    let read = if nodes.is_some() { Sequence::read_shared } else { Sequence::read };
    sequences::owned_by(table).into_iter().map(|sequence| read(sequence).unshared(nodes)).collect()
}

/// Such a table is not recreated, so it keeps everything that belongs to it.
fn make_unsharded_local(table: Oid, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    let [partition, pending_key, _, foreign_key, ..] = &OBSTACLES;
    check_all([partition], table, 0, &AIM)?;
    let tables = unsharded::hierarchy(table)?;
    unsharded::lock_everywhere(&tables, nodes);
    for table in &tables {
        check_all([pending_key, foreign_key], *table, nodes.is_some().into(), &AIM)?;
    }
    let numbers: String = tables.iter().map(|table| unshared_sequences(*table, nodes)).collect();
    dependents::Dependents::of(&tables)?.withdraw();
    unsharded::make_local(&tables, nodes).or_raise();
    here(|| server::with_portable_text(|| Spi::run(&numbers)))
}

/// For a table of which the other nodes have no rows of their own.
fn keep_local_copy(table: Oid, name: &str, nodes: Option<&AllNodes>) {
    nodes.map_or(Ok(()), |nodes| nodes.run(&format!("DROP TABLE {name}"), super::SYSTEM)).or_raise();
    if let column @ 1.. = key::number(table) {
        label::set(table, column.into(), PROVIDER, None);
    }
    label::set(table, 0, PROVIDER, None);
    // Cached plans write to all nodes.
    OpenRel::table(table, pg_sys::NoLock).rel().invalidate();
}

fn gather_partitions(table: Oid, name: &str, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    const BOUND: &str = "SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = $1";
    crate::pg::memory::stack::check_depth();
    let mut attach = Vec::new();
    let members = partition::own(OpenRel::table(table, pg_sys::NoLock).rel());
    for member in members {
        let own = OpenRel::owned(member, pg_sys::AccessExclusiveLock).rel().sql_name();
        let bound = server::with_portable_text(|| one(BOUND, &[member.into()]))?.unwrap_or_default();
        let owner = OpenRel::table(member, pg_sys::NoLock).rel().owner();
        attach.push((owner, format!("ALTER TABLE {name} ATTACH PARTITION {own} {bound}")));
        Spi::run(&format!("ALTER TABLE {name} DETACH PARTITION {own}"))?;
        undistribute(member, nodes)?;
    }
    keep_local_copy(table, name, nodes);
    let run = |(owner, statement): &(Oid, String)| owner_code::confine(*owner, || Spi::run(statement));
    server::with_portable_text(|| here(|| attach.iter().try_for_each(run)))
}

/// Puts the rows of all nodes into a new table with the same name, and drops the distributed one.
fn gather(table: Oid, name: &str) -> Result<(), spi::Error> {
    check_all(&NOT_RECREATED, table, 0, &AIM)?;
    let columns = relocation::column_list(OpenRel::table(table, pg_sys::NoLock).rel(), "");
    // Checks are added while the table is empty. Indexes, foreign keys and privileges follow the rows.
    let is_columnar = others::has_columnar_shards(table);
    let (made, later) = table_ddl::in_two_parts(table, if is_columnar { " USING columnar" } else { " USING heap" })?;
    let parameters =
        one(storage::PARAMETERS, &[name.into()])?.or_else(|| others::ask(table, storage::PARAMETERS, &[]).pop());
    // The new table gets its privileges and row security from `later`.
    if !server::is_superuser() {
        Spi::run(&format!("ALTER TABLE {name} NO FORCE ROW LEVEL SECURITY; GRANT SELECT ON {name} TO CURRENT_USER"))?;
    }
    // Policies must not hide rows: then it is an error.
    server::with_setting(c"row_security", Some(c"off"), || {
        Spi::run(&format!("CREATE TEMPORARY TABLE orochi_undistributed AS SELECT {columns} FROM {name}"))
    })?;
    let find =
        |name: &str| oids("SELECT $1::regclass::oid", &[name.into()]).map(|mut found| found.pop().unwrap_or_default());
    let rows = OpenRel::table(find("pg_temp.orochi_undistributed")?, pg_sys::AccessShareLock);
    Spi::run(&format!("DROP TABLE {name}"))?;
    here(|| {
        Spi::run(&made)?;
        parameters.iter().try_for_each(|parameters| Spi::run(&format!("ALTER TABLE {name} SET ({parameters})")))?;
        let new = OpenRel::owned(find(name)?, pg_sys::AccessExclusiveLock).rel().oid();
        relocation::copy_locally(rows.rel(), new).or_raise();
        drop(rows);
        Spi::run("DROP TABLE pg_temp.orochi_undistributed")?;
        Spi::run(&later)
    })
}

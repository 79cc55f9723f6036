//! Converts a distributed or reference table to a local table.

use super::convert;
use super::ddl_propagation::{AllNodes, here};
use super::sequences::{self, Sequence};
use super::unsharded;
use super::unsharded::reshape;
use super::waiting;
use super::{attachments, dependents, key, others, partitions, relocation, storage, table_ddl};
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
const OBSTACLES: [Obstacle; 4] = [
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
        _ => relocation::with_exact_text(|| gather(table, &name, nodes))?,
    }
    waiting::release_referencing(&[table])?;
    here(|| server::with_portable_text(|| Spi::run(&(numbers + &attachments))))
}

/// The statements that make a table's sequences local.
fn unshared_sequences(table: Oid, nodes: Option<&AllNodes>) -> String {
    let read = if nodes.is_some() { Sequence::read_shared } else { Sequence::read };
    sequences::owned_by(table).into_iter().map(|sequence| read(sequence).unshared(nodes)).collect()
}

fn make_unsharded_local(table: Oid, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    let [partition, pending_key, _, foreign_key] = &OBSTACLES;
    check_all([partition], table, 0, &AIM)?;
    let tables = unsharded::hierarchy(table)?;
    unsharded::lock_everywhere(&tables, nodes);
    for table in &tables {
        check_all([pending_key, foreign_key], *table, nodes.is_some().into(), &AIM)?;
    }
    let numbers: String = tables.iter().map(|table| unshared_sequences(*table, nodes)).collect();
    dependents::Dependents::of(&tables)?.withdraw();
    unsharded::make_local(&tables, nodes).or_raise();
    waiting::release_referencing(&tables)?;
    here(|| server::with_portable_text(|| Spi::run(&numbers)))
}

/// Drops the table on the other nodes, whose rows are no longer needed.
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

/// Replaces the shards of all nodes with storage of the table's own. It keeps its OID, and so everything that depends on it.
fn gather(table: Oid, name: &str, nodes: Option<&AllNodes>) -> Result<(), spi::Error> {
    check_all([&reshape::OBJECT_OF_SHARD], table, 0, &AIM)?;
    let columns = relocation::column_list(OpenRel::table(table, pg_sys::NoLock).rel(), "");
    let is_columnar = others::has_columnar_shards(table);
    let parameters =
        one(storage::PARAMETERS, &[name.into()])?.or_else(|| others::ask(table, storage::PARAMETERS, &[]).pop());
    let restore = allow_reading(table, name)?;
    // A policy that would still hide rows is an error.
    server::with_setting(c"row_security", Some(c"off"), || {
        Spi::run(&format!("CREATE TEMPORARY TABLE orochi_undistributed USING heap AS SELECT {columns} FROM {name}"))
    })?;
    keep_local_copy(table, name, nodes);
    here(|| {
        reshape::remove_shards(table, is_columnar, c"orochi.undistribute_table()")?;
        parameters.iter().try_for_each(|parameters| Spi::run(&format!("ALTER TABLE {name} SET ({parameters})")))?;
        for rows in oids("SELECT 'pg_temp.orochi_undistributed'::regclass::oid", &[])? {
            relocation::copy_locally(OpenRel::table(rows, pg_sys::AccessShareLock).rel(), table).or_raise();
        }
        Spi::run(&format!("DROP TABLE pg_temp.orochi_undistributed; {restore}"))
    })
}

/// Lifts the restrictions that an owner has put on itself, and returns the statements that restore them.
fn allow_reading(table: Oid, name: &str) -> Result<String, spi::Error> {
    let holds = |condition: &str| Spi::get_one_with_args::<bool>(&format!("SELECT {condition}"), &[table.into()]);
    let mut restore = String::new();
    if holds("row_security_active($1)")? == Some(true) {
        Spi::run(&format!("ALTER TABLE {name} NO FORCE ROW LEVEL SECURITY"))?;
        restore += &format!("ALTER TABLE {name} FORCE ROW LEVEL SECURITY;");
    }
    if holds("has_table_privilege($1, 'SELECT')")? == Some(false) {
        Spi::run(&format!("GRANT SELECT ON {name} TO CURRENT_USER"))?;
        restore += &format!("REVOKE SELECT ON {name} FROM CURRENT_USER;");
    }
    Ok(restore)
}

//! Converts a distributed or reference table to a local table.

use super::convert;
use super::ddl_propagation::{AllNodes, here};
use super::sequences::{self, Sequence};
use super::{dependents, key, others, partitions, storage, table_ddl};
use crate::cluster::definition::{Distribution, PROVIDER};
use crate::partitioning::convert::one;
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
    let name = OpenRel::table(table, pg_sys::AccessShareLock).rel().sql_name();
    // LOCK requires privileges that the owner may have revoked from itself.
    let lock = || Spi::run(&format!("LOCK TABLE {name} IN ACCESS EXCLUSIVE MODE"));
    if table_ddl::owner_lacks_privileges(table)? {
        server::as_superuser(lock)?
    } else {
        lock()?
    }
    check_all(&OBSTACLES, table, if nodes.is_some() { 1 } else { 0 }, &AIM)?;
    let read = if nodes.is_some() { Sequence::read_shared } else { Sequence::read };
    let numbers: String =
        sequences::owned_by(table).into_iter().map(|sequence| read(sequence).unshared(nodes)).collect();
    dependents::withdraw(table)?;
    match Distribution::of(table) {
        Some(Distribution::Reference) => keep_local_copy(table, &name, nodes),
        _ if partitions::is_parent(table) => gather_partitions(table, &name, nodes)?,
        _ => gather(table, &name)?,
    }
    here(|| Spi::run(&numbers))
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
    let columns = "SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_catalog.pg_attribute
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped AND attgenerated = ''";
    let columns = one(columns, &[table.into()])?.unwrap_or_default();
    // After the rows come constraints and indexes, and last who may see the rows.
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
    Spi::run(&format!("DROP TABLE {name}"))?;
    here(|| {
        Spi::run(&made)?;
        parameters.iter().try_for_each(|parameters| Spi::run(&format!("ALTER TABLE {name} SET ({parameters})")))?;
        let insert = format!(
            "INSERT INTO {name} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM pg_temp.orochi_undistributed"
        );
        owner_code::restricted_statement(|| Spi::run(&insert))?;
        Spi::run("DROP TABLE pg_temp.orochi_undistributed")?;
        Spi::run(&later)
    })
}

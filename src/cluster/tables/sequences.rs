//! Sequences of tables that are on all nodes: each node has its own, and gives numbers that no other gives.
//!
//! They count in steps, each node from another start: 1, 1025, 2049 on the first, 2, 1026, 2050 on the second.

use super::ddl_propagation::{AllNodes, here, run_on};
use crate::cluster::map::NodeId;
use crate::partitioning::convert::one;
use crate::partitioning::obstacles::{Aim, Obstacle, check_all};
use crate::pg::error::{OrRaise, OrochiError};
use pgrx::pg_sys::Oid;
use pgrx::{Spi, spi};

/// What PostgreSQL allows sequences of a table to be and what nodes could not share.
const BEFORE: Obstacle = Obstacle {
    query: "SELECT s.seqrelid::regclass::text FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_sequence s ON s.seqrelid = d.objid
        WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid = $1 AND d.deptype IN ('a', 'i')
            AND $2 >= 0 AND (s.seqcycle OR s.seqincrement <> 1) ORDER BY 1",
    problem: "is a sequence that cycles, or counts in steps of its own",
    hint: "ALTER SEQUENCE ... INCREMENT BY 1 NO CYCLE.",
};

/// A sequence that a statement has made on each node.
const AFTER: Obstacle = Obstacle {
    query: "SELECT s.seqrelid::regclass::text FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_sequence s ON s.seqrelid = d.objid
        WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid = $1 AND d.deptype IN ('a', 'i')
            AND $2 >= 0 AND s.seqincrement = 1 ORDER BY 1",
    problem: "is a new sequence, which would give the same numbers on all nodes",
    hint: "Have the sequence before the table is distributed, or use a UUID with gen_random_uuid().",
};

/// Refuses sequences that cannot be shared among nodes.
pub fn check_before(table: Oid, aim: &Aim) -> Result<(), spi::Error> {
    check_all(&[BEFORE], table, 0, aim)
}

/// Refuses sequences that a statement has added to a table of the cluster.
pub fn check_after(table: Oid, aim: &Aim) -> Result<(), spi::Error> {
    check_all(&[AFTER], table, 0, aim)
}

/// Finds the sequences of a table, each with its step and the first number that node `$2` may give: above all that were given here.
const SEQUENCES: &str = "WITH numbers AS (SELECT s.seqrelid::regclass AS name, m.step,
        ceil(coalesce(pg_sequence_last_value(s.seqrelid::regclass), s.seqstart - 1)::numeric / m.step) * m.step + $2 AS first
    FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_sequence s ON s.seqrelid = d.objid
    CROSS JOIN LATERAL (SELECT CASE s.seqtypid WHEN 'int8'::regtype THEN 1024 WHEN 'int4'::regtype THEN 64 ELSE 16 END) m(step)
    WHERE d.classid = 'pg_catalog.pg_class'::regclass AND d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid = $1 AND d.deptype IN ('a', 'i'))";

/// The statements by which a node's sequences of a table get numbers of their own.
pub fn numbers(table: Oid, node: NodeId) -> Result<String, spi::Error> {
    let arguments = [table.into(), i64::from(node).into()];
    if let Some(name) =
        one(&format!("{SEQUENCES} SELECT name::text FROM numbers WHERE $2 >= step ORDER BY 1"), &arguments)?
    {
        OrochiError::TooMuch { what: format!("sequence {name} has no numbers for node {node}: its type is too small") }
            .raise();
    }
    let statement = "SELECT string_agg(format('ALTER SEQUENCE %s INCREMENT BY %s START WITH %s RESTART WITH %3$s;', name, step, first), E'\\n') FROM numbers";
    Ok(one(&format!("{SEQUENCES} {statement}"), &arguments)?.unwrap_or_default())
}

/// Gives the sequences of a table numbers of their own on each node.
pub fn spread(nodes: &AllNodes, table: Oid) -> Result<(), spi::Error> {
    // From what this node has given until now, so before that changes.
    let own = numbers(table, nodes.map.me)?;
    if own.is_empty() {
        return Ok(());
    }
    for link in nodes.others() {
        run_on(link, &numbers(table, link.node().id)?, super::SYSTEM).or_raise();
    }
    here(|| Spi::run(&own))
}

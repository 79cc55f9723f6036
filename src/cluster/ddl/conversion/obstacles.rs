//! Table features that a cluster does not support. Each raises an error instead of being dropped silently.

use crate::cluster::ddl::unsharded;
use crate::cluster::metadata::map;
use crate::partitioning::obstacles::{ConversionTarget, KINDS, Obstacle, check_all};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{AttrNumber, Oid};
use const_format::formatcp;

/// As in `partitioning`; the column is that by which the table is distributed, or 0.
const OBSTACLES: [Obstacle; 3] = [
    Obstacle {
        query: "SELECT rulename::text FROM pg_catalog.pg_rewrite WHERE ev_class = $1 AND $2 >= 0 ORDER BY 1",
        problem: "is a rule, which nodes of version 0.3.0 do not support",
        hint: "Call orochi.finalize_upgrade() first.",
    },
    Obstacle {
        query: "SELECT s.spcname::text FROM pg_catalog.pg_tablespace s WHERE $2 >= 0 AND s.oid IN (SELECT reltablespace FROM pg_catalog.pg_class
            WHERE oid = $1 OR oid IN (SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid = $1))",
        problem: "is a tablespace of the table or one of its indexes, which nodes of version 0.3.0 do not support",
        hint: "Call orochi.finalize_upgrade() first.",
    },
    Obstacle {
        query: "SELECT p.pubname::text FROM pg_catalog.pg_publication_rel r JOIN pg_catalog.pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = $1 AND $2 >= 0 ORDER BY 1",
        problem: "is a publication of the table, which nodes of version 0.3.0 do not support",
        hint: "Call orochi.finalize_upgrade() first.",
    },
];

/// Each node runs the action for its own rows, and would apply the rule again.
pub(super) const RULE_IN_CASCADE: Obstacle = Obstacle {
    query: "SELECT rulename::text FROM pg_catalog.pg_rewrite JOIN pg_catalog.pg_constraint ON conrelid = ev_class AND contype = 'f' WHERE ev_class = $1 AND $2 >= 0
        AND CASE ev_type WHEN '4' THEN confdeltype = 'c' WHEN '2' THEN confdeltype IN ('n', 'd') OR confupdtype IN ('c', 'n', 'd') END ORDER BY 1",
    problem: "is a rule that a foreign key action would fire",
    hint: "Use a row trigger.",
};

const UNSHARDED: [Obstacle; 1] = [
    Obstacle {
        query: formatcp!("SELECT inhparent::regclass::text FROM pg_catalog.pg_inherits WHERE inhrelid = $1 AND $2 >= 0 AND NOT EXISTS (
            SELECT FROM {CLUSTER_TABLES} o JOIN {CLUSTER_TABLES} p USING (group_name) WHERE o.objoid = $1 AND p.objoid = inhparent)"),
        problem: "is a parent table that is not co-located with it",
        hint: "Make both single-shard tables of one co-location group.",
    },
];

/// Finds an index, constraint, trigger or trigger state that a partition does not inherit from its table.
pub const OBJECT_OF_PARTITION: &str = "SELECT name::text FROM pg_inherits i, LATERAL (
        SELECT c.relname FROM pg_index x JOIN pg_class c ON c.oid = x.indexrelid WHERE x.indrelid = i.inhrelid AND NOT c.relispartition
        UNION ALL SELECT conname FROM pg_constraint WHERE conrelid = i.inhrelid AND coninhcount = 0 AND conparentid = 0 AND contype IN ('c', 'f')
        UNION ALL SELECT tgname FROM pg_trigger g WHERE tgrelid = i.inhrelid AND NOT tgisinternal
            AND tgenabled IS DISTINCT FROM (SELECT tgenabled FROM pg_trigger WHERE oid = g.tgparentid)) own (name)
    WHERE i.inhparent = $1 AND $2 >= 0";

/// A row and the row that it references must be on the same node: in a reference table, or in a co-located table with an equal key.
const FOREIGN_KEYS: [Obstacle; 1] = [Obstacle {
    query: formatcp!("SELECT k.conname::text FROM pg_catalog.pg_constraint k WHERE k.conrelid = $1 AND k.contype = 'f' AND k.conparentid = 0
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger g WHERE g.tgrelid = k.confrelid AND starts_with(g.tgname::text, 'Orochi_pending_' || k.oid || '_') AND g.tgtype & 32 <> 0)
        AND NOT (k.confrelid = $1 AND ($2 = 0 OR EXISTS (SELECT FROM generate_subscripts(k.conkey, 1) i WHERE k.conkey[i] = $2 AND k.confkey[i] = $2)))
        AND NOT EXISTS (SELECT FROM {CLUSTER_TABLES} l WHERE l.objoid = k.confrelid AND (l.layout = 'reference' OR EXISTS (
                SELECT FROM {CLUSTER_TABLES} o LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = k.confrelid, generate_subscripts(k.conkey, 1) i
                WHERE o.objoid = $1 AND o.group_name = l.group_name
                    AND ($2 = 0 OR k.conkey[i] = $2 AND k.confkey[i] = CASE p.partstrat WHEN 'h' THEN p.partattrs[0] ELSE (SELECT max(c.objsubid)
                        FROM pg_catalog.pg_seclabel c WHERE c.objoid = l.objoid AND c.classoid = 'pg_catalog.pg_class'::regclass AND c.provider = 'orochi_cluster') END)))) ORDER BY 1"),
    problem: "is a foreign key to rows that may be on other nodes",
    hint: "Convert the referenced table to a reference table, or add the foreign key after distributing both tables by its columns.",
}];

/// Raises an error if a table has something that other nodes could not have.
pub fn check(table: Oid, column: AttrNumber, aim: &ConversionTarget) {
    super::column_types::check(table).or_raise();
    crate::cluster::ddl::replication::publications::check_table(table).or_raise();
    if unsharded::is(table) {
        check_all(&UNSHARDED, table, column, aim)
    } else if map::cluster_version() >= map::Version::V2 {
        check_all([&RULE_IN_CASCADE], table, column, aim)
    } else {
        check_all(&OBSTACLES, table, column, aim)
    }
}

/// Raises an error unless a table is ordinary, standalone and durable.
pub fn check_kind(table: Oid, aim: &ConversionTarget) {
    let [ordinary, _, method] = &KINDS;
    check_all([ordinary, &super::distribute::NOT_STANDALONE, method], table, 1, aim)
}

/// Raises an error if rows of a table may reference rows on other nodes. The table must already have its distribution label.
pub fn check_foreign_keys(table: Oid, column: AttrNumber, aim: &ConversionTarget) {
    check_all(&FOREIGN_KEYS, table, column, aim)
}

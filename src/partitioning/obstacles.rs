//! Rejects table features that PostgreSQL does not allow on partitioned tables. They would otherwise go unnoticed until
//! a dump is restored.

use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrochiError;
use crate::pg::logical::publication::{self, Publication};
use crate::pg::pg_sys::{AttrNumber, Oid};
use crate::pg::{LockMode, OpenRel, spi};

/// The result of a conversion and its key column, as error messages name them.
pub struct ConversionTarget {
    pub table: &'static str,
    pub column: &'static str,
}

/// A query that finds the offending object, given the table and the number of the key column; the problem, in which `COLUMN`
/// stands for that column; and a hint.
pub struct Obstacle {
    pub query: &'static str,
    pub problem: &'static str,
    pub hint: &'static str,
}

/// Obstacles to every conversion.
pub const KINDS: [Obstacle; 3] = [
    Obstacle {
        query: "SELECT relname::text FROM pg_catalog.pg_class WHERE oid = $1 AND $2 > 0 AND (relkind <> 'r' OR relpersistence <> 'p')",
        problem: "is not an ordinary logged table",
        hint: "Use an ordinary permanent table.",
    },
    Obstacle {
        query: "SELECT relname::text FROM pg_catalog.pg_class c WHERE oid = $1 AND $2 > 0 AND (relispartition OR reloftype <> 0
            OR EXISTS (SELECT FROM pg_catalog.pg_inherits WHERE c.oid IN (inhrelid, inhparent)))",
        problem: "is a partition, a typed table, or part of an inheritance hierarchy",
        hint: "Use a standalone table.",
    },
    Obstacle {
        query: "SELECT relname::text FROM pg_catalog.pg_class WHERE oid = $1 AND $2 > 0
            AND relam NOT IN (SELECT oid FROM pg_catalog.pg_am WHERE amname IN ('heap', 'columnar'))",
        problem: "uses an access method other than \"heap\" or \"columnar\"",
        hint: "Convert the table with ALTER TABLE ... SET ACCESS METHOD heap.",
    },
];

const OBSTACLES: [Obstacle; 9] = [
    Obstacle {
        query: "SELECT relname::text FROM pg_catalog.pg_class c WHERE oid = $1 AND $2 > 0 AND (reloptions IS NOT NULL
            OR EXISTS (SELECT FROM pg_catalog.pg_class t WHERE t.oid = c.reltoastrelid AND t.reloptions IS NOT NULL))",
        problem: "has storage parameters, which a partitioned table cannot have",
        hint: "Reset them with ALTER TABLE ... RESET, and set them on the partitions afterwards.",
    },
    Obstacle {
        query: "SELECT attname::text FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum = $2 AND attgenerated <> ''",
        problem: "is a generated column, which cannot be COLUMN",
        hint: "Choose another column.",
    },
    Obstacle {
        query: "SELECT c.relname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid
            WHERE i.indrelid = $1 AND $2 > 0 AND NOT i.indisvalid ORDER BY 1",
        problem: "is an invalid index",
        hint: "REINDEX or drop it first.",
    },
    Obstacle {
        query: "SELECT c.relname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid
            WHERE i.indrelid = $1 AND $2 > 0 AND i.indisexclusion ORDER BY 1",
        problem: "is an exclusion constraint or a WITHOUT OVERLAPS key, which a partitioned table cannot have",
        hint: "Drop the constraint first.",
    },
    Obstacle {
        query: "SELECT c.relname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid
            WHERE i.indrelid = $1 AND i.indisunique AND NOT EXISTS (SELECT FROM generate_series(0, i.indnkeyatts - 1) k
                JOIN pg_catalog.pg_opclass o ON o.oid = i.indclass[k] WHERE i.indkey[k] = $2 AND o.opcdefault) ORDER BY 1",
        problem: "is a unique index without COLUMN in its key",
        hint: "Add the column to the key with its default operator class. Uniqueness is enforced per partition.",
    },
    Obstacle {
        query: "SELECT conname::text FROM pg_catalog.pg_constraint WHERE conrelid = $1 AND $2 > 0 AND contype IN ('c', 'n') AND connoinherit ORDER BY 1",
        problem: "is a NO INHERIT constraint, which a partitioned table cannot have",
        hint: "Recreate the constraint without NO INHERIT.",
    },
    Obstacle {
        query: "SELECT conname::text FROM pg_catalog.pg_constraint k WHERE conrelid = $1 AND $2 > 0 AND contype IN ('c', 'n') AND NOT convalidated
            AND coalesce((to_jsonb(k) ->> 'conenforced')::bool, true) ORDER BY 1",
        problem: "is a NOT VALID constraint, which a partitioned table cannot have",
        hint: "Validate the constraint with ALTER TABLE ... VALIDATE CONSTRAINT, or drop it.",
    },
    Obstacle {
        query: "SELECT tgname::text FROM pg_catalog.pg_trigger WHERE tgrelid = $1 AND $2 > 0 AND NOT tgisinternal AND tgtype & 1 = 1
            AND (tgoldtable IS NOT NULL OR tgnewtable IS NOT NULL) ORDER BY 1",
        problem: "is a row trigger with transition tables, which a partitioned table cannot have",
        hint: "Use a statement trigger.",
    },
    Obstacle {
        query: "SELECT pubname::text FROM pg_catalog.pg_publication p JOIN pg_catalog.pg_publication_rel r ON r.prpubid = p.oid
            WHERE r.prrelid = $1 AND $2 > 0 AND NOT p.pubviaroot ORDER BY 1",
        problem: "is a publication that would publish changes under partition names unknown to subscribers",
        hint: publication::VIA_ROOT_HINT,
    },
];

/// A distributed table can have one.
const NOT_VALID_KEY: Obstacle = Obstacle {
    query: "SELECT conname::text FROM pg_catalog.pg_constraint k WHERE conrelid = $1 AND $2 > 0 AND contype = 'f' AND NOT convalidated
        AND coalesce((to_jsonb(k) ->> 'conenforced')::bool, true) ORDER BY 1",
    problem: "is a NOT VALID constraint, which a partitioned table cannot have",
    hint: "Validate the constraint with ALTER TABLE ... VALIDATE CONSTRAINT, or drop it.",
};

/// Under a publication of all tables or of a schema, the first change of a partition would stop a subscriber.
fn check_wide_publications(table: Oid, aim: &ConversionTarget) {
    const SLOT: &str = "SELECT slot_name::text FROM pg_catalog.pg_replication_slots WHERE plugin = 'pgoutput' AND database = current_database() ORDER BY 1";
    let Some(Publication { name, .. }) = publication::including(table).into_iter().find(|found| !found.is_via_root)
    else {
        return;
    };
    if let Some(slot) = spi::one::<String>(SLOT, &[]) {
        OrochiError::OperationFailed {
            what: format!("cannot make table {} {}", sql_name(table), aim.table),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: format!("Publication \"{name}\" would publish its changes under partition names, which the consumer of slot \"{slot}\" may not know."),
            hint: Some(publication::VIA_ROOT_HINT),
        }.raise();
    }
    pgrx::warning!(
        "publication \"{name}\" will publish the table's changes under partition names unless publish_via_partition_root is set"
    );
}

/// Raises an error if a table has one of the obstacles.
pub fn check_all<'a>(
    obstacles: impl IntoIterator<Item = &'a Obstacle>,
    table: Oid,
    column: AttrNumber,
    aim: &ConversionTarget,
) {
    check_relation(obstacles, table, table, column, aim)
}

/// Checks `relation`, which is `table` or one of its partitions. The error names `table`.
fn check_relation<'a>(
    obstacles: impl IntoIterator<Item = &'a Obstacle>,
    table: Oid,
    relation: Oid,
    column: AttrNumber,
    aim: &ConversionTarget,
) {
    for obstacle in obstacles {
        if let Some(name) = spi::one::<String>(obstacle.query, &[relation.into(), i32::from(column).into()]) {
            let problem = obstacle.problem.replace("COLUMN", aim.column);
            let what = format!("cannot make table {} {}: \"{name}\" {problem}", sql_name(table), aim.table);
            OrochiError::Unsupported { what, hint: Some(obstacle.hint) }.raise();
        }
    }
}

/// Raises an error if a table has a feature that prevents the conversion.
pub fn check(table: Oid, column: AttrNumber, aim: &ConversionTarget) {
    check_all(KINDS.iter().chain([&NOT_VALID_KEY]), table, column, aim);
    check_definition(table, column, aim)
}

/// The same for its columns, indexes, constraints and triggers. With column 0 all rows will be in one partition, so any key is possible.
pub fn check_definition(table: Oid, column: AttrNumber, aim: &ConversionTarget) {
    let applies = |obstacle: &&Obstacle| column != 0 || !obstacle.problem.contains("COLUMN");
    check_all(OBSTACLES.iter().filter(applies), table, column.max(1), aim);
    check_wide_publications(table, aim)
}

/// The same if the partitions are created from the table as it is, and so get its storage parameters and NOT VALID constraints.
pub fn check_template(table: Oid, column: AttrNumber, aim: &ConversionTarget) {
    let [_parameters, others @ .., _not_valid, triggers, publications] = &OBSTACLES;
    check_all(others.iter().chain([triggers, publications]), table, column, aim)
}

/// The same for a table that is partitioned already, and whose partitions here are to be partitioned by the column with this name.
pub fn check_below(table: Oid, partitions: &[Oid], column: &str, aim: &ConversionTarget) {
    let number = |table| OpenRel::table(table, LockMode::NoLock).rel().column_number(column);
    check_all(OBSTACLES.iter().chain([&NOT_VALID_KEY]), table, number(table), aim);
    let [ordinary, _, method] = &KINDS;
    partitions.iter().for_each(|part| {
        check_relation([ordinary, method].into_iter().chain(&OBSTACLES), table, *part, number(*part), aim)
    })
}

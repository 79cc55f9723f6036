//! Finds and checks the tables of a concurrent distribution.
//!
//! A foreign key between a distributed and a local table [refuses writes](super::pending_keys). So the tables that foreign keys link
//! by the distribution column are converted in one cutover, each with its partitions.

use super::distribute::{self, NOT_STANDALONE, PARTITIONED};
use super::obstacles::RULE_IN_CASCADE;
use super::{column_types, hypertable, pending_keys};
use crate::cluster::ddl::{TARGET, key, unsharded};
use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::obstacles::{self, KINDS};
use crate::pg::catalog::relations::sql_name;
use crate::pg::catalog::{constraints, label};
use crate::pg::commands::row_trigger;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::publication;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, partition, spi};
use pgrx::PgSqlErrorCode;

pub const BLOCKING_HINT: &str = "Use orochi.create_distributed_table(), which blocks reads and writes.";
const KEY_HINT: &str =
    "Make the referenced table a reference table first, or add the distribution column to the foreign key.";

const KEYS: &str =
    "SELECT oid FROM pg_constraint WHERE contype = 'f' AND $1 IN (conrelid, confrelid) AND conparentid = 0 ORDER BY 1";

/// The column that foreign key `$1` pairs with column `$3` of table `$2`.
const PAIRED_COLUMN: &str = "SELECT other.attname::text FROM pg_constraint k, unnest(conkey, confkey) pair (referencing, referenced), pg_attribute own, pg_attribute other
    WHERE k.oid = $1 AND own.attrelid = $2 AND own.attname = $3 AND (own.attrelid, own.attnum, other.attrelid, other.attnum)
        IN ((conrelid, referencing, confrelid, referenced), (confrelid, referenced, conrelid, referencing))";

/// A table with its distribution column.
pub struct Member {
    pub table: Oid,
    pub column: String,
}

pub fn refusal(table: Oid, detail: impl Into<String>, hint: &'static str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot distribute table {} concurrently", sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    }
}

/// Locks and returns them, parents before their partitions. Raises an error if one cannot be converted.
pub fn find(table: Oid, column: &str, lock: LockMode) -> Vec<Member> {
    let mut members = Vec::new();
    add(&mut members, table, column, lock);
    let (mut next, family) = (0, family_of(table, column));
    while let Some((own, column)) = members.get(next).map(|member| (member.table, member.column.clone())) {
        next += 1;
        for key in spi::column::<Oid>(KEYS, &[own.into()]) {
            let ends = [constraints::table(key), constraints::referenced_table(key)];
            let other = ends.into_iter().flatten().find(|end| *end != own).unwrap_or(own);
            if Distribution::of(other) == Some(Distribution::Reference) {
                continue;
            }
            let refuse = |problem: &str, hint| -> ! {
                let (key, own, other) = (constraints::name(key).unwrap_or_default(), sql_name(own), sql_name(other));
                refusal(table, format!("Foreign key \"{key}\" between {own} and {other} {problem}."), hint).raise()
            };
            if Distribution::of(other) != Distribution::of(table) {
                refuse("links a local and a distributed table", BLOCKING_HINT);
            }
            let paired = spi::one::<String>(PAIRED_COLUMN, &[key.into(), own.into(), column.as_str().into()]);
            match (paired, members.iter().find(|member| member.table == other)) {
                (Some(paired), Some(known)) if paired == known.column => {}
                (Some(paired), None) if family_of(other, &paired) == family => {
                    add(&mut members, partition::topmost(other).unwrap_or(other), &paired, lock);
                }
                _ => refuse("would reference rows on other nodes", KEY_HINT),
            }
        }
    }
    members
}

pub fn family_of(table: Oid, column: &str) -> Oid {
    key::family(OpenRel::table(table, LockMode::AccessShare).rel(), column)
}

fn add(members: &mut Vec<Member>, root: Oid, column: &str, lock: LockMode) {
    drop(OpenRel::table(root, lock));
    obstacles::check_all([&NOT_STANDALONE], root, 0, &TARGET);
    for table in partition::family(root, lock) {
        check(table, column);
        members.push(Member { table, column: column.into() });
    }
}

fn check(table: Oid, column: &str) {
    const TRIGGERS: &str = "SELECT oid FROM pg_trigger WHERE tgrelid = $1 AND starts_with(tgname::text, $2)";
    let problem = if Distribution::of(table).is_some() && !unsharded::is(table) {
        Some("It is a reference table, or has shards already.")
    } else if hypertable::is(table) {
        Some("It is a hypertable.")
    } else if pending_keys::exist(table) {
        Some("One of its foreign keys links a local and a distributed table.")
    } else if !spi::column::<Oid>(TRIGGERS, &[table.into(), row_trigger::INVALIDATION_PREFIX.into()]).is_empty() {
        Some("A continuous aggregate depends on it.")
    } else {
        label::get(table, 0, label::MIRROR).map(|_| "It is the target of a mirror.")
    };
    if let Some(problem) = problem {
        refusal(table, problem, BLOCKING_HINT).raise();
    }
    if let Some(found) = publication::including(table).iter().find(|found| !found.is_via_root) {
        let detail = format!("Publication \"{}\" would publish its changes under the names of shards.", found.name);
        refusal(table, detail, publication::VIA_ROOT_HINT).raise();
    }
    let [ordinary, _, method] = &KINDS;
    let kinds = if distribute::is_partitioned(table) { PARTITIONED.each_ref() } else { [ordinary, method] };
    obstacles::check_all(kinds.into_iter().chain([&RULE_IN_CASCADE]), table, 1, &TARGET);
    column_types::check(table).or_raise();
    obstacles::check_template(table, OpenRel::table(table, LockMode::NoLock).rel().column_number(column), &TARGET);
    // Its attachments can refuse.
    distribute::with_hook(table, || ())
}

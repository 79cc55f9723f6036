//! The triggers that tie tables to their aggregates. Row triggers do their work in WHEN, which is false, so no event is queued.

use super::aggregate::Aggregate;
use super::distribute;
use crate::cluster::ddl::here;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::catalog::{self, Catalog};
use crate::pg::commands::row_trigger::INVALIDATION_PREFIX;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::PgSqlErrorCode;
use pgrx::spi::{quote_identifier, quote_literal};
use std::rc::Rc;

const ROW_EVENTS: [(&str, &[&str]); 3] = [("insert", &["NEW"]), ("update", &["OLD", "NEW"]), ("delete", &["OLD"])];

pub struct Trigger {
    pub name: String,
    pub aggregate: Rc<Aggregate>,
    is_for_rows: bool,
    always_fires: bool,
}

/// The invalidation triggers of a table, which need not be locked.
pub fn of(table: Oid) -> Vec<Trigger> {
    let recognize = |trigger: relations::Trigger| {
        let used = catalog::dependencies(Catalog::Trigger.object(trigger.oid)).into_iter();
        let mut logs = used.filter(|(class, object)| Catalog::Relation.is(*class) && *object != table);
        let aggregate = logs.find_map(|(_, log)| Aggregate::of_part(log))?;
        Some(Trigger {
            name: trigger.name,
            aggregate,
            is_for_rows: trigger.is_for_rows,
            always_fires: trigger.always_fires,
        })
    };
    relations::triggers(table)
        .into_iter()
        .filter(|trigger| trigger.name.starts_with(INVALIDATION_PREFIX))
        .filter_map(recognize)
        .collect()
}

/// The aggregates that depend on a table at any depth, lower ones first.
pub fn aggregates_on(table: Oid) -> Vec<Rc<Aggregate>> {
    let mut found: Vec<_> = of(table).into_iter().map(|trigger| trigger.aggregate).collect();
    found.retain(|aggregate| aggregate.shape().tables().any(|read| read == table));
    found.sort_by_key(|aggregate| (aggregate.shape().depth(), aggregate.view.to_u32()));
    found.dedup_by_key(|aggregate| aggregate.view);
    found
}

pub fn children(parent: &Aggregate) -> Vec<Rc<Aggregate>> {
    aggregates_on(parent.shape().hypertable).into_iter().filter(|child| child.shape().source == parent.view).collect()
}

fn own(aggregate: &Aggregate, table: Oid) -> impl Iterator<Item = Trigger> {
    of(table).into_iter().filter(|trigger| trigger.aggregate.view == aggregate.view)
}

pub fn are_installed(aggregate: &Aggregate) -> bool {
    let is_complete = |table| {
        own(aggregate, table).filter(|trigger| trigger.is_for_rows && trigger.always_fires).count() >= ROW_EVENTS.len()
    };
    aggregate.shape().tables().all(is_complete)
}

pub fn require(aggregate: &Aggregate) -> Result<(), OrochiError> {
    are_installed(aggregate).ok_or_else(|| OrochiError::OperationFailed {
        what: format!("could not refresh continuous aggregate {}", aggregate.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Its invalidation triggers were dropped, or are not restored yet.".into(),
        hint: Some("Call refresh_continuous_aggregate() with force => true to recreate the triggers."),
    })
}

/// Waits for the tables' writers, and blocks new ones until the transaction ends.
pub fn install(aggregate: &Aggregate) {
    let (shape, log) = (aggregate.shape(), quote_literal(sql_name(aggregate.log)));
    for table in shape.tables() {
        let (name, taken) = (sql_name(table), relations::triggers(table));
        let mut stems = (1..=taken.len() + 1).map(|number| format!("{INVALIDATION_PREFIX}{number}_"));
        let stem = stems.find(|stem| !taken.iter().any(|trigger| trigger.name.starts_with(stem))).unwrap_or_default();
        let create = |event: &str, level: &str, condition: &str| {
            let function = "orochi_internal.invalidate_aggregates()";
            spi::run(&format!(
                "CREATE TRIGGER {stem}{event} AFTER {event} ON {name} FOR EACH {level} WHEN ({condition}) EXECUTE FUNCTION {function}"
            ));
            spi::run(&format!("ALTER TABLE {name} ENABLE ALWAYS TRIGGER {stem}{event}"));
        };
        let numbers =
            [shape.hypertable_time].into_iter().chain(distribute::key(table)).filter(|_| table == shape.hypertable);
        let quoted = numbers.map(|number| OpenRel::table(table, LockMode::AccessShare).rel().sql_column(number));
        let columns: Vec<_> = std::iter::once("tableoid".into()).chain(quoted).collect();
        for (event, rows) in ROW_EVENTS {
            let call = |row| format!("orochi_internal.log_change({log}, {row}.{})", columns.join(&format!(", {row}.")));
            create(event, "ROW", &rows.iter().map(call).collect::<Vec<_>>().join(" OR "));
        }
        // Logical replication truncates without a statement. The condition only records the dependency.
        if Distribution::of(table).is_none() {
            create("truncate", "STATEMENT", &format!("{log}::regclass IS NOT NULL"));
        }
    }
}

pub fn remove(aggregate: &Aggregate) {
    for table in aggregate.shape().tables() {
        own(aggregate, table).for_each(|trigger| {
            spi::run(&format!("DROP TRIGGER {} ON {}", quote_identifier(trigger.name), sql_name(table)))
        });
    }
}

/// Undoes the effect of DISABLE TRIGGER and ENABLE TRIGGER on this node's invalidation triggers.
pub fn enable(table: Oid) {
    for member in std::iter::once(table).chain(partition::below(table)) {
        // `of` does not recognize a chunk's copies, which record no dependency on the log.
        let is_disabled =
            |trigger: &relations::Trigger| trigger.name.starts_with(INVALIDATION_PREFIX) && !trigger.always_fires;
        for trigger in relations::triggers(member).into_iter().filter(is_disabled) {
            let statement =
                format!("ALTER TABLE {} ENABLE ALWAYS TRIGGER {}", sql_name(member), quote_identifier(trigger.name));
            server::with_system_names(|| here(|| crate::pg::partition::ddl::execute(&statement)));
        }
    }
}

//! UPDATE of the distribution column: rows are deleted, and inserted into their new shards at the end of the statement,
//! or at once if a VOLATILE function could miss them.
//!
//! It is refused where that would differ from an update.

use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::executor::write::execute::insert::Inserter;
use crate::cluster::executor::write::participant::moved_rows;
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{fragment, tree};
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Nil, NodeRef, Ref, View, child, children, construct, dml, set};
use crate::pg::pg_sys::{self, Query};
use crate::pg::statement::triggers::{Trigger, has_transition_tables};
use crate::pg::{Rel, compat};

pub struct RowMover<'a> {
    /// The fragment that would update the rows in place.
    update: Ref<Query>,
    dispatcher: Dispatcher<'a>,
    /// The new versions of the deleted rows.
    rows: RowStore,
}

impl<'a> RowMover<'a> {
    pub fn new(update: Ref<Query>, dispatcher: Dispatcher<'a>) -> Self {
        Self { update, dispatcher, rows: RowStore::new(new_row(update, dispatcher.target.table)) }
    }

    /// Deletes the rows that these fragments would update.
    pub fn delete(&self, updates: Vec<(NodeId, Ref<Query>)>) -> Result<(), OrochiError> {
        let target = self.dispatcher.target;
        if updates.is_empty() {
            return Ok(());
        }
        if let Some(detail) = obstacle(self.update, target.table) {
            return Err(unsupported(
                "change the distribution column of",
                target.table.oid(),
                detail,
                "Delete the rows and insert them again.",
            ));
        }
        self.dispatcher.scope.open();
        let delete = |(node, query): (NodeId, Ref<Query>)| {
            set!(
                query,
                returningList = tree::target_list(new_row(query, target.table)),
                commandType = Command::Delete,
                targetList = Nil
            );
            (node, fragment::sql(query, self.dispatcher.aliases()) + moved_rows::COMMENT)
        };
        self.dispatcher.write_each(&Vec::from_iter(updates.into_iter().map(delete)), Some(&self.rows)).map(drop)
    }

    /// Inserts the new versions, and returns their number.
    pub fn insert(self, returned: Option<&RowStore>) -> Result<u64, OrochiError> {
        if self.rows.len() == 0 {
            return Ok(0);
        }
        let (update, target) = (self.update, self.dispatcher.target);
        let insert = tree::insert_into(target.table);
        set!(insert, returningList = children!(update.returningList));
        let sql =
            fragment::insert_sql(target.table, insert, &fragment::supplied(update), &[], self.dispatcher.aliases())?;
        let mut inserter = Inserter::new(sql, self.dispatcher, returned);
        // SAFETY: `new_row` has a value for each column of the table.
        self.rows.rows().try_for_each(|row| unsafe { inserter.push(row) })?;
        inserter.finish()
    }
}

fn new_row(update: Ref<Query>, table: Rel) -> Vec<NodeRef> {
    let value =
        |column: &pg_sys::FormData_pg_attribute| match update.outputs().find(|entry| entry.resno == column.attnum) {
            _ if column.attisdropped || column.attgenerated != 0 => tree::unused(),
            Some(entry) => entry.value(),
            None => construct::column(1, column).node(),
        };
    tree::table_columns(table).iter().map(value).collect()
}

fn obstacle(update: Ref<Query>, table: Rel) -> Option<&'static str> {
    let mut triggers = Trigger::all_of(table);
    triggers.retain(|trigger| !crate::pg::commands::row_trigger::is_invalidation(trigger));
    let is_row_trigger = |trigger: &Trigger| !trigger.tgisinternal && trigger.is_per_row();
    // SAFETY: reads a field of a handle's node.
    let is_lost = |column: Ref<pg_sys::Var>| column.varno != 1 || unsafe { compat::is_old_value(column.raw()) };
    let obstacles = [
        (update.command() == Command::Merge, "MERGE cannot move rows between shards."),
        (
            !tree::target(update).securityQuals.is_null() || dml::has_row_security(table.oid()),
            "Row security policies apply to the table.",
        ),
        (has_transition_tables(table), "The table has triggers with transition tables."),
        (triggers.iter().any(is_row_trigger), "The table has row triggers."),
        (triggers.iter().any(Trigger::is_referenced_side), "Foreign keys refer to the table."),
        (
            new_row(update, table).iter().any(|value| matches!(value.view(), View::SetToDefault(_))),
            "The statement also resets an identity column.",
        ),
        (
            child!(update.returningList).into_iter().flat_map(tree::columns).any(is_lost),
            "RETURNING uses old values or other tables.",
        ),
    ];
    obstacles.into_iter().find_map(|(applies, detail)| applies.then_some(detail))
}

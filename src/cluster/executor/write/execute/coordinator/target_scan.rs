//! Fetches the target's rows with their locations, as a relation that stands for the table in a query.

use super::row_locks::RowLocations;
use crate::cluster::executor::write::dispatch::{Dispatcher, Task};
use crate::cluster::executor::write::execute::subquery::store_entry;
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{distribution_key, fragment, pushdown, tree};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::planner::shippable::Shippability;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{Command, NodeList, NodeRef, Ref, children, construct, make, set};
use crate::pg::pg_sys::{self, FormData_pg_attribute, Oid, Query, Var};

pub const NAME: &str = "orochi_target";

/// Shard, TID and node. `cmin` stands for the node, since user statements cannot have it.
const LOCATION: [SystemColumn; 3] = [SystemColumn::TableOid, SystemColumn::Ctid, SystemColumn::Cmin];

pub fn location(index: i32) -> [NodeRef; 3] {
    let [shard, tid, node] = LOCATION;
    [
        shard.var(index),
        tid.var(index),
        construct::var(index, node.number(), BuiltinType::Int4.oid(), -1, Oid::INVALID).node(),
    ]
}

/// Returns the rows that `selection` may need, and a copy of it that reads them as [`NAME`]. With `outdated`, these are only the latest
/// versions of those locked rows.
pub fn fetch(
    statement: Ref<Query>,
    selection: Ref<Query>,
    dispatcher: Dispatcher,
    outdated: Option<&RowLocations>,
) -> Result<(RowStore, Ref<Query>), OrochiError> {
    let (index, entry, target) = (statement.resultRelation, tree::target(statement), dispatcher.target);
    let (used, columns) = (tree::used_columns(selection, index), tree::table_columns(target.table));
    let outputs = |node: u32| {
        let is_used = |column: &FormData_pg_attribute| {
            !column.attisdropped && (used.contains_key(&column.attnum) || used.contains_key(&0))
        };
        let own = columns
            .iter()
            .map(|column| if is_used(column) { construct::column(1, column).node() } else { tree::unused() });
        Vec::from_iter(own.chain(location(1).into_iter().take(2)).chain([construct::integer(node.cast_signed())]))
    };
    // The security barriers of a MERGE are applied on the coordinator, and have to come first.
    let is_filtered = statement.command() != Command::Merge || entry.securityQuals.is_null();
    let mut conditions = tree::restrictions(statement, index);
    conditions.retain(|condition| is_filtered && pushdown::obstacle(*condition, Shippability::Formatting).is_none());
    let rows = RowStore::new(outputs(0));
    let read = |dispatcher: Dispatcher, nodes: &[NodeId], wanted: &[NodeRef]| {
        let query = |node| tree::select_from(statement, entry, outputs(node), [&conditions, wanted].concat());
        let fragments =
            Vec::from_iter(nodes.iter().map(|node| (*node, fragment::sql(query(*node), dispatcher.aliases()))));
        dispatcher.read(&Vec::from_iter(fragments.iter().map(|(node, sql)| Task::new(*node, sql, Some(&rows)))))
    };
    if let Some(outdated) = outdated {
        let [shard, tid, _] = location(1);
        for (node, versions) in outdated.latest_versions(dispatcher)? {
            let each = Vec::from_iter(versions.iter().map(|[_, latest]| tree::equality(tid, *latest)));
            let any = if let [only] = each[..] { only } else { construct::or(each) };
            read(dispatcher.latest(), &[node], &[tree::equality(shard, versions[0][0]), any])?;
        }
    } else {
        read(dispatcher, &distribution_key::nodes(statement, target), &[])?;
    }

    let (query, fetched) = (selection.shallow_copy(), store_entry(NAME, &rows));
    set!(fetched, securityQuals = children!(entry.securityQuals));
    tree::replace_entry(query, index, fetched);
    let query = tree::map_columns(query.node(), &mut |column| {
        if column.varno == index { fetched_column(column, &columns) } else { column.node() }
    });
    Ok((rows, tree::as_query(query)))
}

/// The fetched rows, with the latest version in the place of each outdated one.
pub fn refresh(
    rows: &RowStore,
    statement: Ref<Query>,
    selection: Ref<Query>,
    dispatcher: Dispatcher,
    outdated: &RowLocations,
) -> Result<RowStore, OrochiError> {
    let (refreshed, _) = fetch(statement, selection, dispatcher, Some(outdated))?;
    let first = rows.columns().len() - LOCATION.len();
    rows.store().rewind();
    rows.rows().filter(|row| !outdated.contains_at(*row, first)).for_each(|row| refreshed.push(row));
    Ok(refreshed)
}

fn fetched_column(column: Ref<Var>, columns: &[FormData_pg_attribute]) -> NodeRef {
    if let Some(position) = LOCATION.iter().position(|system| system.number() == column.varattno) {
        return tree::renumbered(column, column.varno, (columns.len() + position + 1) as i16).node();
    }
    if column.varattno != 0 {
        return column.node();
    }
    let fields = columns.iter().map(|field| {
        if field.attisdropped {
            return tree::unused();
        }
        let copy = column.shallow_copy();
        set!(
            copy,
            varattno = field.attnum,
            vartype = field.atttypid,
            vartypmod = field.atttypmod,
            varcollid = field.attcollation
        );
        copy.node()
    });
    let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
    make!(RowExpr, args = NodeList::of(fields), row_typeid = column.vartype, row_format = form).node()
}

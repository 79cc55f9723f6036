//! RETURNING lists that other nodes cannot evaluate. The nodes return the columns, and the coordinator computes the list from them.

use super::subquery::{Subqueries, store_entry};
use crate::cluster::shippable::Shippability;
use crate::cluster::write::row_store::RowStore;
use crate::cluster::write::tree::{self, set};
use crate::cluster::write::{locality, pushdown};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, child, items};
use pgrx::pg_sys::{NodeTag, Query};

const NAME: &str = "orochi_returned";

/// Calls `write` with the store for the statement's RETURNING list, which may have been replaced.
pub fn with_projection(
    statement: Ref<Query>,
    subqueries: &Subqueries,
    returned: Option<&RowStore>,
    write: impl FnOnce(Option<&RowStore>) -> Result<u64, OrochiError>,
) -> Result<u64, OrochiError> {
    let Some(result) = returned.filter(|_| needs_coordinator(statement)) else { return write(returned) };
    // RETURNING needs at least one column.
    let mut inputs = vec![tree::boolean(true)];
    let outputs = tree::target_list(
        items!(statement.returningList, TargetEntry).map(|entry| tree::over_inputs(entry.value(), &mut inputs)),
    );
    set!(statement, returningList = tree::target_list(inputs.clone()));
    let rows = RowStore::new(inputs);
    let count = write(Some(&rows))?;
    subqueries.with(NAME, &rows).run_into(tree::select(outputs, Some(store_entry(NAME, &rows)), Vec::new()), result)?;
    Ok(count)
}

fn needs_coordinator(statement: Ref<Query>) -> bool {
    let Some(list) = child!(statement.returningList) else { return false };
    let is_in_list = |query| list.contains(&mut |node| node.cast() == Some(query));
    pushdown::returns_pseudo_type(statement)
        || pushdown::obstacle(list, Shippability::NodeDependent).is_some()
        || tree::has(list, NodeTag::T_SubLink)
            && locality::non_local(statement).iter().any(|relation| is_in_list(relation.query))
}

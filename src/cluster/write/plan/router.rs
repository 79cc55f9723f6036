//! UPDATE and DELETE for one value of the distribution column.
//!
//! The fragment is deparsed at plan time, with parameters for everything that depends on the session, and each node prepares it once.

use crate::cluster::shard_pruning::{DistributionKey, KeyFilter};
use crate::cluster::shippable::Shippability;
use crate::cluster::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::write::{distribution_key, fragment, pushdown, tree, volatile};
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, NodeRef, Ref, items};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::Query;

/// The template and its expressions, if the statement qualifies.
pub fn plan(statement: Ref<Query>, table: Rel) -> Result<Option<(String, Vec<NodeRef>)>, OrochiError> {
    let is_simple = statement.command() != Command::Merge && items!(statement.rtable, RangeTblEntry).count() == 1;
    if !is_simple || !HashKey::of(table).is_some_and(|key| distribution_key::is_unchanged(statement, &key)) {
        return Ok(None);
    }
    let hoisting = Hoisting(&in_whole_query);
    let filter = |key: DistributionKey| match key.constant_value() {
        Some(value) => Some(KeyFilter { value, is_array: false }),
        None => key.filter(1, &tree::quals(statement), |value| hoisting.is_invariant(value)),
    };
    let Some(KeyFilter { value, is_array: false }) = DistributionKey::of(table.oid()).and_then(filter) else {
        return Ok(None);
    };
    let shipped = pushdown::shipped_part(statement, &[]).node();
    if hoisting.classify(shipped, &|node| node.as_sublink().is_none()) != Shippability::Portable
        || volatile::observes_changes(shipped)
        || pushdown::returns_pseudo_type(statement)
    {
        return Ok(None);
    }
    let mut parameters = Vec::new();
    let shipped = tree::as_query(hoisting.replace(shipped, &mut parameters));
    let template = fragment::template(|aliases| Ok(fragment::sql(shipped, aliases)))?;
    Ok(Some((template, executable(value, parameters))))
}

/// The expressions of a router plan.
pub fn executable(key: NodeRef, parameters: Vec<NodeRef>) -> Vec<NodeRef> {
    let plan = |value: NodeRef| value.copy().planned();
    std::iter::once(key).chain(parameters).map(plan).collect()
}

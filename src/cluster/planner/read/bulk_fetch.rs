//! The alternative that a scan switches to when it is repeated for many more outer rows than estimated.

use super::estimate;
use crate::cluster::executor::read::lookup_cache::ROW_OVERHEAD;
use crate::cluster::executor::remote_query::{BulkFetch, LookupKey};
use crate::pg::node::{NodeRef, PlannerRel, field};
use crate::pg::{catalog, memory};

/// The hashable equalities between a column and a parameter, among the conditions that depend on the outer row.
pub fn keys(rel: PlannerRel, conditions: &[NodeRef], parameters: &[NodeRef]) -> Vec<LookupKey> {
    let key = |condition: &NodeRef| {
        let call = condition.as_op()?;
        let (sides, (left, right)) = (call.operands()?, call.hash_functions()?);
        if !condition.functions().into_iter().all(catalog::is_strict) {
            return None;
        }
        [(0, left, right), (1, right, left)].into_iter().find_map(|(side, column_hash, parameter_hash)| {
            let column = sides[side]
                .without_relabeling()
                .as_var()
                .filter(|column| column.varno == rel.index() && column.varattno > 0)?;
            let parameter = parameters.iter().position(|value| value.equals(sides[1 - side]))?;
            Some(LookupKey {
                column: column.varattno,
                column_hash,
                parameter,
                parameter_hash,
                collation: call.inputcollid,
            })
        })
    };
    conditions.iter().filter_map(key).collect()
}

/// `select` lacks the conditions that depend on the outer row, and uses the first `parameters`. It returns about `rows` rows.
pub fn plan(rel: PlannerRel, select: String, parameters: usize, keys: Vec<LookupKey>, rows: f64) -> Option<BulkFetch> {
    let max_rows = memory::hash_mem_bytes() / (rel.target().width as usize + ROW_OVERHEAD);
    let cost =
        field!(rel.cheapest_total_path)?.total_cost.max(estimate::fan_out_cost() + estimate::transfer_cost(rows));
    // Settings may make round trips free.
    let after_lookups = if estimate::lookup_cost() > 0.0 { (cost / estimate::lookup_cost()) as u64 } else { 10 };
    let template = format!("{select} LIMIT {max_rows}");
    (rows < max_rows as f64).then_some(BulkFetch { template, parameters, keys, max_rows, after_lookups })
}

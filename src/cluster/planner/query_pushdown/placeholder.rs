//! The subquery that stands for a pushed down query while the rest is planned: `SELECT NULL, ... OFFSET 0`.
//!
//! Its range table has one entry that FROM does not use, with the original query. PostgreSQL does not plan that, but adds its tables and
//! views to the plan, so they are locked and their privileges checked as usual.

use super::split::Parts;
use crate::cluster::executor::remote_query::{ColumnFormat, RemoteQuery};
use crate::cluster::planner::deparse::expression::column_name;
use crate::cluster::planner::read::path::{Chosen, Scan, ScanPath};
use crate::cluster::planner::read::predicate_pushdown::Deparser;
use crate::cluster::planner::read::{estimate, select, table_scan};
use crate::pg::node::{
    Nil, NodeList, NodeRef, Planner, PlannerRel, Ref, bigint, c_string, children, construct, field, relids, set,
};
use crate::pg::pg_sys::{self, Query, RangeTblEntry};

fn subquery_entry(query: Ref<Query>) -> Ref<RangeTblEntry> {
    let names = query.outputs().map(|output| construct::string(c_string!(output.resname).unwrap_or(c"sort_key")));
    construct::subquery_entry(query, construct::alias(c"remote", names))
}

// PRIVATE: [planner] Carries a remote query in the `values_lists` of a subquery's range table entry.
// Check: `copyObject` copies the field, and `range_table_entry_walker` skips it.
/// Overwrites a query with its local part, which reads a placeholder for the remote one.
pub(super) fn install(query: Ref<Query>, Parts { remote, local }: Parts, remote_query: &RemoteQuery) {
    let (carrier, entry) = (subquery_entry(remote), subquery_entry(remote));
    // A subquery entry does not use `values_lists`: it is copied with the tree, and walkers skip it.
    set!(carrier, inFromCl = false, values_lists = remote_query.pack());
    let nulls = remote.outputs().map(|output| output.value().as_null().as_target(output.resno, "column"));
    let placeholder = construct::select(construct::from([], []));
    set!(placeholder, rtable = [carrier], targetList = NodeList::of(nulls), limitOffset = bigint(0));
    set!(entry, subquery = placeholder);
    let index = local.add_entry(entry);
    set!(
        local,
        jointree = construct::from([construct::table_ref(index)], []),
        queryId = query.queryId,
        querySource = query.querySource,
        canSetTag = query.canSetTag,
        stmt_location = query.stmt_location,
        stmt_len = query.stmt_len
    );
    query.assign(local);
}

/// Replaces the paths of a subquery if it is a placeholder.
pub fn set_paths(root: Planner, rel: PlannerRel) {
    let entry = root.entry(rel);
    let Some(carrier) = field!(entry.subquery).and_then(|placeholder| placeholder.entry(1)) else { return };
    let (Some(original), Some(packed), Some(global)) =
        (field!(carrier.subquery), field!(carrier.values_lists), field!(root.glob))
    else {
        return;
    };
    let mut query = RemoteQuery::unpack(Some(packed));
    let key = query.key_filter.as_mut().map(|filter| &mut filter.value);
    query.parameters.iter_mut().chain(key).for_each(|value| *value = root.fold(*value));
    // Without a subroot, `set_plan_references` takes the subquery's tables from its parse tree.
    // PRIVATE: [planner] Clears a subquery's `subroot`, so that its tables are taken from its parse tree.
    // Check: `add_rtes_to_flat_rtable`.
    set!(rel, subroot = Nil);
    // The reader depends on the role.
    set!(global, dependsOnRole = true);
    if rel.is_dummy() {
        return;
    }
    let mut cost = estimate::lookup_cost();
    // Nothing depends on the size of a router query's result unless it is joined.
    let needs_estimate = !query.is_router || root.query_level > 1 || !root.is_covered_by(rel);
    if let Some(rows) = query.newest.as_ref().map(|newest| newest.rows as f64) {
        set!(rel, tuples = rows);
        rel.set_rows(rows);
        cost = estimate::fan_out_cost() + estimate::transfer_cost(rows);
    } else if needs_estimate {
        // SAFETY: plans a copy of an uncorrelated query with the statement's parameters.
        let plan = unsafe {
            Ref::of((*pg_sys::standard_planner(original.copy().raw(), c"".as_ptr(), 0, global.boundParams)).planTree)
        };
        set!(rel, tuples = plan.plan_rows);
        rel.set_rows(plan.plan_rows * root.selectivity(children!(rel.baserestrictinfo)));
        cost = if query.is_router { cost } else { estimate::fan_out_cost() } + estimate::transfer_cost(plan.plan_rows);
    }
    let columns: Vec<_> =
        original.outputs().map(|output| output.value().as_column(rel.index(), output.resno)).collect();
    let mut path = ScanPath::new(rel, None).with_blocking_cost(cost);
    path.parameterization = root.parameterization(rel, relids!(rel.lateral_relids));
    rel.set_paths([path.build(move |chosen| plan(chosen, query.clone(), &columns))], []);
    rel.forbid_parallelism();
}

/// Adds the outer query's conditions to the SQL, and leaves out columns that it does not use.
fn plan(Chosen { root, rel, outputs, conditions, .. }: Chosen, mut query: RemoteQuery, all: &[NodeRef]) -> Scan {
    let (mut columns, mut filter) = (all.to_vec(), conditions);
    // The other forms of a query return the original rows and columns.
    if query.fallback.is_none() && query.newest.is_none() {
        let mut deparser = Deparser::new(root, relids!(rel.relids)).with_parameters(query.parameters);
        // Values of outer rows would run the whole query again for each of them.
        let (fixed, correlated): (Vec<_>, Vec<_>) =
            filter.into_iter().partition(|condition| !deparser.varies_per_outer_row(*condition));
        let (shipped, unshipped) = deparser.split(&fixed);
        (filter, query.parameters) = ([unshipped, correlated].concat(), deparser.parameters);
        let used: Vec<_> = table_scan::used_columns(rel, outputs.iter().chain(&filter))
            .into_iter()
            .map(|number| number as usize)
            .collect();
        if !shipped.is_empty() || used.len() < all.len() {
            let [selected, declared] = [used.clone(), (1..=all.len()).collect()]
                .map(|numbers| numbers.into_iter().map(column_name).collect::<Vec<_>>().join(", "));
            query.template = format!(
                "SELECT {selected} FROM ({}) AS remote ({declared}){}",
                query.template,
                select::conjunction("WHERE", &shipped)
            );
            columns = used.iter().map(|number| all[number - 1]).collect();
        }
    }
    query.columns = (1..=columns.len() as i16).map(|number| (number, ColumnFormat::Value)).collect();
    Scan { query, columns: Some(columns), filter }
}

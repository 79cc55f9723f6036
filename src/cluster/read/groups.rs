//! Groups that every node makes of its own rows, and that are put together here.
//!
//! The path is PostgreSQL's own of a parallel query, with nodes in the place of workers: they give states of aggregates, and the final aggregation is above.

use super::request::{self, Request};
use super::spread::{self, Spread};
use super::statement::Subject;
use super::{node, planning, states, whole_groups};
use crate::execution::batch_path::batch_cost;
use crate::execution::custom_node::Methods;
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::ffi::c_void;
use std::ptr::null_mut;

static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});

/// Below this cost it takes nodes longer to plan a statement than to execute it.
const SMALL_COST: Cost = 1000.0;

/// The rows that a query aggregates, of which each node has its own.
pub struct Input {
    pub root: *mut PlannerInfo,
    pub rel: *mut RelOptInfo,
    /// What they are grouped by.
    pub clauses: *mut List,
    /// What it takes a node to aggregate its rows.
    pub cost: Cost,
    /// The part of them that is here.
    share: f64,
}

/// What expressions over groups are made of.
#[derive(Default)]
pub struct Parts {
    /// All that is grouped by, in its order.
    pub keys: Vec<*mut Node>,
    /// Columns outside of keys and aggregates.
    pub columns: Vec<*mut Node>,
    pub calls: Vec<*mut Node>,
}

impl Input {
    /// How many groups so many rows have.
    ///
    /// # Safety
    /// The query must still be planned, here and below.
    pub unsafe fn groups(&self, rows: f64) -> f64 {
        // SAFETY: the caller's promise.
        unsafe { estimate_num_groups(self.root, self.keys(), rows.max(1.0), null_mut(), null_mut()) }
    }

    /// # Safety
    /// As above.
    unsafe fn keys(&self) -> *mut List {
        // SAFETY: the caller's promise.
        unsafe { get_sortgrouplist_exprs(self.clauses, (*self.root).processed_tlist) }
    }

    /// What nodes have to give for these expressions; none if they cannot group by it.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn parts(&self, expressions: *mut List) -> Option<Parts> {
        // SAFETY: the caller's promise.
        unsafe {
            let mut parts = Parts { keys: pointers(self.keys()), ..Parts::default() };
            let is_unknown = take_apart(expressions.cast(), (&raw mut parts).cast());
            let hashes = |column: &*mut Node| {
                (*lookup_type_cache(exprType(*column), TYPECACHE_HASH_PROC as i32)).hash_proc != InvalidOid
            };
            (!is_unknown && parts.columns.iter().all(hashes)).then_some(parts)
        }
    }
}

/// Adds to [`Parts`]; true if there is something that nodes cannot give.
#[pg_guard]
unsafe extern "C-unwind" fn take_apart(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with parts of an expression, and with what was found so far.
    unsafe {
        let parts = &mut *context.cast::<Parts>();
        if node.is_null() || parts.keys.iter().any(|key| equal(key.cast(), node.cast())) {
            return false;
        }
        match (*node).type_ {
            NodeTag::T_Var => place_of(node, &mut parts.columns),
            NodeTag::T_Aggref => place_of(node, &mut parts.calls),
            NodeTag::T_GroupingFunc | NodeTag::T_PlaceHolderVar => return true,
            _ => return expression_tree_walker(node, Some(take_apart), context),
        };
        false
    }
}

/// Where an expression is among others, to which it is added if need be.
///
/// # Safety
/// All must be valid.
pub unsafe fn place_of(expression: *mut Node, among: &mut Vec<*mut Node>) -> usize {
    // SAFETY: the caller's promise.
    let known = among.iter().position(|other| unsafe { equal(other.cast(), expression.cast()) });
    known.unwrap_or_else(|| {
        among.push(expression);
        among.len() - 1
    })
}

/// Whether nodes may be able to aggregate the rows of a relation. Raises nothing.
///
/// # Safety
/// `rel` must be a relation whose paths are there.
pub unsafe fn may_concern(rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe { Spread::known(rel).is_some_and(|known| !known.local.is_null() && !known.is_whole()) }
}

/// Adds a path on which nodes aggregate their own rows, if all that the query asks for can be had so.
///
/// # Safety
/// Arguments as core passes them to `create_upper_paths_hook` for `UPPERREL_GROUP_AGG`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_group_path(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut GroupPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let query = &*(*root).parse;
        let clauses = compat::group_clauses(root);
        let Some(spread) = Spread::known(rel) else { return };
        if !query.groupingSets.is_null()
            || query.hasTargetSRFs
            || query.groupClause.is_null() != clauses.is_null()
            || is_dummy_rel(rel)
        {
            return;
        }
        let paths = [(*spread.local).pathlist, (*spread.local).partial_pathlist].map(|paths| pointers::<Path>(paths));
        let reading = paths.into_iter().flatten().map(|path| batch_cost(path)).min_by(f64::total_cmp).unwrap_or(0.0);
        let share = if spread.is_empty_here() { 1.0 } else { spread.share() };
        let cost = reading + (*rel).rows * share * cpu_operator_cost;
        let input = Input { root, rel, clauses, cost, share };
        let having = (*extra).havingQual.cast();
        let splits = !(*root).hasNonPartialAggs && !(*root).hasNonSerialAggs;
        let hashes = clauses.is_null() || (*extra).flags as u32 & GROUPING_CAN_USE_HASH != 0;
        if !whole_groups::add_path_of(&input, output, having) && splits && hashes {
            add_partial_groups(&input, output, having);
        }
    }
}

/// # Safety
/// As for [`add_group_path`].
unsafe fn add_partial_groups(input: &Input, output: *mut RelOptInfo, having: *mut List) {
    // SAFETY: the caller's promise; the target has the keys first, in the order of their clauses.
    unsafe {
        let Input { root, rel, clauses, share, .. } = *input;
        let Some(parts) = input.parts(list_concat_copy((*(*output).reltarget).exprs, having)) else { return };
        let Some(asked) = asked(input, &parts) else { return };
        let target = create_empty_pathtarget();
        for (key, clause) in parts.keys.iter().zip(pointers::<SortGroupClause>(clauses)) {
            add_column_to_pathtarget(target, key.cast(), (*clause).tleSortGroupRef);
        }
        let states = parts.calls.iter().map(|call| {
            let partial = copyObjectImpl(call.cast()).cast::<Aggref>();
            mark_partial_aggref(partial, AggSplit::AGGSPLIT_INITIAL_SERIAL);
            partial.cast::<Node>()
        });
        parts
            .columns
            .iter()
            .copied()
            .chain(states)
            .for_each(|column| add_column_to_pathtarget(target, column.cast(), 0));
        let rows = clamp_row_est(input.groups((*rel).rows * share) / share.max(1e-3)).min((*rel).rows);
        let states = path(input, output, set_pathtarget_cost_width(root, target), rows, asked);
        let strategy = if clauses.is_null() { AggStrategy::AGG_PLAIN } else { AggStrategy::AGG_HASHED };
        let (split, costs, total) =
            (AggSplit::AGGSPLIT_FINAL_DESERIAL, AggClauseCosts::default(), input.groups((*rel).rows));
        let whole =
            create_agg_path(root, output, states, (*output).reltarget, strategy, split, clauses, having, &costs, total);
        add_path(output, whole.cast());
    }
}

/// The statement for nodes, and its parameters; none if they cannot compute all of it.
///
/// # Safety
/// As for [`add_group_path`].
unsafe fn asked(input: &Input, parts: &Parts) -> Option<(Request, Vec<*mut Node>)> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut subject = Subject::new(input.root, input.rel)?;
        let mut items = subject.writer.write_all(&[&parts.keys[..], &parts.columns].concat())?;
        let grouping = request::grouping(1..=items.len());
        let mut forms = vec![states::Form::Value; items.len()];
        for call in &parts.calls {
            let (text, form) = states::asked(call.cast(), &mut subject.writer)?;
            items.push(text);
            forms.push(form);
        }
        subject.request(&items, forms, &grouping)
    }
}

/// The path of groups that all nodes make by a request.
///
/// # Safety
/// As for [`add_group_path`]; `target` must be what the request gives.
pub unsafe fn path(
    input: &Input,
    output: *mut RelOptInfo,
    target: *mut PathTarget,
    rows: f64,
    (mut request, parameters): (Request, Vec<*mut Node>),
) -> *mut Path {
    request.is_for_all = true;
    request.is_small |= input.cost < SMALL_COST;
    // SAFETY: the caller's promise.
    unsafe {
        let path = planning::custom_path(output, target, None, rows, &raw const PATH_METHODS.0);
        let asking = if request.by_key { planning::KEY_COST } else { planning::ASKING_COST } * seq_page_cost;
        // Groups take no longer to come than the rows that they are made of.
        let of_rows = (*(*input.rel).cheapest_total_path).total_cost;
        let cost = input.cost + asking + rows * (1.0 - input.share).max(0.5) * planning::ROW_COST * cpu_tuple_cost;
        let is_padded = Spread::known(input.rel).is_some_and(|known| known.is_padded);
        let cost = if planning::scan(input.rel).is_some() || is_padded && rows * 2.0 < (*input.rel).rows {
            cost.min(of_rows * 0.95)
        } else {
            cost
        };
        ((*path).path.startup_cost, (*path).path.total_cost) = (cost, cost);
        (*path).custom_private = list([request.encode(), list(parameters), input.rel.cast()]);
        path.cast()
    }
}

/// A target of these expressions.
///
/// # Safety
/// They must belong to the query that `root` is planning.
pub unsafe fn target(root: *mut PlannerInfo, expressions: &[*mut Node]) -> *mut PathTarget {
    // SAFETY: the caller's promise.
    unsafe {
        let target = create_empty_pathtarget();
        (*target).exprs = list(expressions.iter().copied());
        set_pathtarget_cost_width(root, target)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut PlannerInfo,
    _rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments.
    unsafe {
        let &[request, parameters, input] = pointers::<List>((*path).custom_private).as_slice() else {
            OrochiError::Internal("a path lacks its request".into()).raise();
        };
        spread::keep_tables_of_subqueries(root, input.cast());
        scan(path, targets, plans, request, parameters).cast()
    }
}

/// The node of a path whose rows are not those of a table, but have what the path's target says.
///
/// # Safety
/// All must belong to a plan that is being made.
pub unsafe fn scan(
    path: *mut CustomPath,
    targets: *mut List,
    plans: *mut List,
    request: *mut List,
    parameters: *mut List,
) -> *mut CustomScan {
    // SAFETY: the caller's promise; entries are new.
    unsafe {
        let entries = pointers::<Node>((*(*path).path.pathtarget).exprs).into_iter().enumerate();
        let entries = entries.map(|(place, expression)| {
            let copy = copyObjectImpl(expression.cast()).cast::<Expr>();
            makeTargetEntry(copy, place as AttrNumber + 1, std::ptr::null_mut(), false)
        });
        let scan = planning::custom_scan(targets, plans, request, parameters);
        (*scan).custom_scan_tlist = list(entries);
        scan
    }
}

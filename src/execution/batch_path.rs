//! Planner paths that can produce batches for a vectorized parent.

use super::batch_node;
use super::expression::kind_of;
use super::subquery_scan;
use crate::pg::OidExt;
use crate::pg::compat::pointers;
use crate::pg::memory::stack;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::*;
use pgrx::pg_guard;

/// Core's part, whose costs are those of the rows one by one, then ours.
#[repr(C)]
pub struct BatchPath {
    pub base: CustomPath,
    /// Total cost if the rows are asked for in batches.
    pub batch_cost: Cost,
    /// The node's conditions can be evaluated for batches.
    pub batches: bool,
    /// What the path puts out to begin with, if that can be evaluated for batches.
    pub target: *mut PathTarget,
}

/// Our path below projections that it does itself, if it is one; owns nothing and raises nothing.
///
/// # Safety
/// `path` must be a path.
unsafe fn batch_path(path: *mut Path) -> Option<*mut BatchPath> {
    // SAFETY: the caller's promise; each path has the type that its tag says.
    unsafe {
        let below = match (*path).type_ {
            NodeTag::T_ProjectionPath => (*path.cast::<ProjectionPath>()).subpath,
            _ => path,
        };
        if (*below).type_ != NodeTag::T_CustomPath {
            return None;
        }
        batch_node::is_path((*below.cast::<CustomPath>()).methods).then_some(below.cast())
    }
}

/// The inputs whose batches an Append, a SubqueryScan or a Result passes on; nothing for other paths.
///
/// # Safety
/// `path` must be a path.
unsafe fn appended(path: *mut Path) -> Vec<*mut Path> {
    // SAFETY: the caller's promise; each path has the type that its tag says. A sorted Append is taken for its order.
    unsafe {
        match (*path).type_ {
            NodeTag::T_AppendPath if (*path).pathkeys.is_null() => pointers((*path.cast::<AppendPath>()).subpaths),
            _ => subquery_scan::subpath(path).map(|(input, _)| input).into_iter().collect(),
        }
    }
}

/// The cheapest path among those of a relation that give batches.
///
/// # Safety
/// `paths` must be a list of paths.
pub unsafe fn batch_source(paths: *mut List) -> Option<*mut Path> {
    // SAFETY: the caller's promise.
    unsafe {
        let found =
            pointers::<Path>(paths).into_iter().filter(|path| (**path).param_info.is_null() && gives_batches(*path));
        found.min_by(|a, b| batch_cost(*a).total_cmp(&batch_cost(*b)))
    }
}

/// Decoding a string and applying a function to it, in units of `cpu_operator_cost`.
const STRING_COST: f64 = 3.0;

/// Putting a value of a row into a batch, in units of `cpu_operator_cost`.
const COLLECTING_COST: f64 = 0.1;

/// The path among those of a relation whose rows cost least in batches, where rows that come one by one are collected, and that cost.
///
/// # Safety
/// `paths` must be a list of paths.
pub unsafe fn any_source(paths: *mut List) -> Option<(*mut Path, Cost)> {
    // SAFETY: the caller's promise.
    unsafe {
        let usable = pointers::<Path>(paths).into_iter().filter(|path| (**path).param_info.is_null());
        let costs = usable.filter_map(|path| {
            if gives_batches(path) {
                return Some((path, batch_cost(path)));
            }
            let columns = (*(*path).pathtarget).exprs;
            let collecting = (*path).rows * f64::from(list_length(columns)) * COLLECTING_COST * cpu_operator_cost;
            have_kinds(columns).then_some((path, (*path).total_cost + collecting))
        });
        costs.min_by(|a, b| a.1.total_cmp(&b.1))
    }
}

/// Whether the rows of a path can be asked for in batches.
///
/// # Safety
/// `path` must be a path.
pub unsafe fn gives_batches(path: *mut Path) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        let target = (*path).pathtarget;
        let Some(found) = batch_path(path) else {
            let parts = appended(path);
            // All of them have to be able to give what they are asked for, and one at least to give batches.
            return parts.iter().any(|part| gives_batches(*part))
                && parts.iter().all(|part| gives_batches(*part) || batch_path(*part).is_none())
                && have_kinds((*target).exprs);
        };
        (*found).batches && ((*found).target == target || can_project((*target).exprs))
    }
}

/// What a path costs if its rows are asked for in batches where that is possible.
///
/// # Safety
/// `path` must be a path.
pub unsafe fn batch_cost(path: *mut Path) -> Cost {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        match batch_path(path) {
            Some(found) if gives_batches(path) => (*found).batch_cost,
            None if gives_batches(path) => match subquery_scan::subpath(path) {
                Some((input, own)) => batch_cost(input) + own,
                None => append_cost(path),
            },
            _ => (*path).total_cost,
        }
    }
}

/// A Parallel Append runs each of its non-partial inputs in one process.
///
/// # Safety
/// `path` must be an AppendPath.
unsafe fn append_cost(path: *mut Path) -> Cost {
    // SAFETY: the inputs of a path are paths.
    let (append, costs) = unsafe {
        (&*path.cast::<AppendPath>(), appended(path).into_iter().map(|part| batch_cost(part)).collect::<Vec<_>>())
    };
    let (whole, partial) =
        costs.split_at(if append.path.parallel_aware { append.first_partial_path as usize } else { 0 });
    let even = whole.iter().sum::<Cost>() / f64::from(append.path.parallel_workers + 1);
    whole.iter().copied().fold(even, f64::max) + partial.iter().sum::<Cost>()
}

/// A relation's own target, if it can be evaluated for batches.
///
/// # Safety
/// `rel` must be a relation of the planner's.
pub unsafe fn fitting_target(rel: *mut RelOptInfo) -> *mut PathTarget {
    // SAFETY: the caller's promise.
    unsafe {
        let target = (*rel).reltarget;
        if can_project((*target).exprs) { target } else { std::ptr::null_mut() }
    }
}

/// Whether expressions can be evaluated for batches.
///
/// # Safety
/// `expressions` must be a list of expressions.
pub unsafe fn can_project(expressions: *mut List) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let flags = (PVC_RECURSE_AGGREGATES | PVC_RECURSE_PLACEHOLDERS | PVC_RECURSE_WINDOWFUNCS) as i32;
        !contain_volatile_functions(expressions.cast())
            && !depends_on_subplans(expressions.cast(), std::ptr::null_mut())
            && !expression_returns_set(expressions.cast())
            && pointers::<Var>(pull_var_clause(expressions.cast(), flags)).iter().all(|var| (**var).varattno > 0)
            && have_kinds(expressions)
    }
}

/// Whether an expression has subqueries that are more than a look at a table which is made once.
#[pg_guard]
unsafe extern "C-unwind" fn depends_on_subplans(node: *mut Node, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: called with the nodes of an expression, each of which has the type that its tag says.
    unsafe {
        if node.is_null() {
            return false;
        }
        match (*node).type_ {
            NodeTag::T_SubPlan => {
                let plan = &*node.cast::<SubPlan>();
                !plan.useHashTable || !plan.parParam.is_null() || depends_on_subplans(plan.testexpr, context)
            }
            NodeTag::T_AlternativeSubPlan | NodeTag::T_SubLink => true,
            _ => expression_tree_walker(node, Some(depends_on_subplans), context),
        }
    }
}

/// Whether columns can hold the values of expressions.
///
/// A column of anonymous rows cannot be one: whoever prints the name of a field of it follows the column down to the
/// expression that makes the rows, and only through nodes of PostgreSQL's own.
///
/// # Safety
/// As for [`can_project`].
pub unsafe fn have_kinds(expressions: *mut List) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        pointers::<Node>(expressions).into_iter().all(|expression| {
            let of = exprType(expression);
            kind_of(of).is_some() && !(of == RECORDOID && (*expression).type_ == NodeTag::T_Var)
        })
    }
}

/// The cost per row of the string functions, patterns and hashed subplans in a list of expressions. Arithmetic and comparisons are negligible beside them.
///
/// # Safety
/// `expressions` must be null or a list of expressions.
pub unsafe fn string_cost(expressions: *mut List) -> Cost {
    let mut operators = 0.0;
    // SAFETY: a list is a node, and the setting is only read.
    let (expressions, unit) = unsafe { (NodeRef::new(expressions), cpu_operator_cost) };
    expressions.into_iter().for_each(|all| {
        all.walk(|node| {
            if let Some(call) = node.cast::<OpExpr>().filter(|call| call.inputcollid.is_valid()) {
                let is_equality = matches!(call.opfuncid.to_u32(), F_TEXTEQ | F_TEXTNE | F_BPCHAREQ | F_BPCHARNE);
                operators += if is_equality { 0.0 } else { STRING_COST };
            } else if node.cast::<FuncExpr>().is_some_and(|call| call.inputcollid.is_valid())
                || node.tag() == NodeTag::T_SubPlan
            {
                operators += STRING_COST;
            }
        })
    });
    operators * unit
}

//! Joins that every node executes for its own rows: of distributed tables whose keys are compared, and of those with reference tables.
//!
//! The path is that of a scan. Nodes get the join as a statement. For the rows that are here PostgreSQL makes a path of the ways to them, which says what the join costs,
//! and is used where those rows may be all that is wanted.

use super::colocation::lie_together;
use super::spread::{self, Filter, Source, Spread};
use super::statement::Subject;
use super::states::Form;
use super::{duplicates, first_rows, groups, lookups, node, padded, planning};
use crate::execution::custom_node::Methods;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::ptr::null_mut;

static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});

/// Whether a join may be one that nodes execute. Raises nothing.
pub fn may_concern() -> bool {
    spread::is_any()
}

/// By what the paths of such joins are known.
pub fn methods() -> *const CustomPathMethods {
    &raw const PATH_METHODS.0
}

/// Adds the path of a join that nodes can execute.
///
/// # Safety
/// Arguments as core passes them to `set_join_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_paths(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let is_ours = Spread::known(output).is_some_and(|known| known.local.is_null());
        let is_plain = (*output).reloptkind == RelOptKind::RELOPT_JOINREL
            && (*output).fdwroutine.is_null()
            && (*output).lateral_relids.is_null()
            && !(*root).hasPseudoConstantQuals;
        if is_ours || !is_plain {
            return;
        }
        note_pair(root, output, [outer, inner], kind, extra);
        let Some(known) = Spread::known(output).filter(|known| !known.is_whole() && !known.is_padded) else { return };
        let here = known.local;
        let local = (!(*here).pathlist.is_null()).then_some((*here).cheapest_total_path);
        let path = planning::custom_path(output, (*output).reltarget, local, (*output).rows, methods());
        if !known.demanded.is_null() {
            (*path).path.total_cost -= (planning::ASKING_COST - planning::KEY_COST / 2.0) * seq_page_cost;
        }
        if is_for_all(root, output) {
            ((*path).custom_paths, (*path).path.startup_cost) = (null_mut(), (*path).path.total_cost);
        }
        // A message for each row saves little if there are as few as expected, and takes minutes if not.
        (*output).pathlist =
            list(pointers::<Path>((*output).pathlist).into_iter().filter(|path| !lookups::is_loop(*path)));
        add_path(output, path.cast());
    }
}

/// Notes with a join that nodes can execute it, if these two sides show that, and how this node gets its rows.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn note_pair(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    [outer, inner]: [*mut RelOptInfo; 2],
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let (Some(first), Some(second)) = (Spread::of(root, outer), Spread::of(root, inner)) else { return };
        let clauses = pointers::<RestrictInfo>((*extra).restrictlist);
        let found = match kind {
            JoinType::JOIN_RIGHT => join(root, output, second, first, JoinType::JOIN_LEFT, &clauses),
            _ => join(root, output, first, second, kind, &clauses),
        };
        let Some(found) = found else { return };
        if found.is_whole() {
            // PostgreSQL's own paths are all that there is to know.
            if Spread::known(output).is_none() {
                (*output).fdw_private = spread::keep(Spread { local: output, rel: output, ..found }).cast();
            }
            return;
        }
        if Spread::known(output).is_none() {
            let local = spread::copy(output);
            ((*local).pathlist, (*local).partial_pathlist) = (null_mut(), null_mut());
            (*output).fdw_private = spread::keep(Spread { local, rel: output, ..found }).cast();
        }
        let Some(known) = Spread::known(output) else { return };
        join_here(root, known.local, output, [first, second], kind, extra);
    }
}

/// Whether this node executes the join's statement as the others do.
///
/// # Safety
/// `rel` must be a join that `root` is planning.
unsafe fn is_for_all(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let by_key = Spread::known(rel).is_some_and(|known| !known.demanded.is_null());
        !(by_key || first_rows::may_stop_early(root)) || !spread::subqueries(root, rel).is_empty()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    _clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments.
    unsafe {
        let asked = Subject::new(root, rel).and_then(|mut subject| {
            let columns = pointers::<Node>((*(*path).path.pathtarget).exprs);
            let items = subject.writer.write_all(&columns)?;
            let end = first_rows::clause(root, rel, None, &mut subject.writer).map(|end| end.text);
            let end = end.or_else(|| duplicates::clause(root, rel, &columns)).unwrap_or_default();
            let forms = vec![Form::Value; items.len()];
            subject.request(&items, forms, &end)
        });
        let Some((mut request, parameters)) = asked else {
            OrochiError::Internal("a join that nodes execute cannot be written".into()).raise();
        };
        request.is_for_all = is_for_all(root, rel);
        spread::keep_tables_of_subqueries(root, rel);
        groups::scan(path, targets, plans, request.encode(), list(parameters)).cast()
    }
}

/// What the join of two relations is, if nodes can execute it for their own rows.
///
/// # Safety
/// As for [`add_paths`].
unsafe fn join(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    first: &Spread,
    second: &Spread,
    kind: JoinType::Type,
    clauses: &[*mut RestrictInfo],
) -> Option<Spread> {
    use JoinType::{JOIN_ANTI, JOIN_INNER, JOIN_LEFT, JOIN_SEMI};
    // SAFETY: the caller's promise.
    unsafe {
        if ![JOIN_INNER, JOIN_LEFT, JOIN_SEMI, JOIN_ANTI].contains(&kind) || first.reader != second.reader {
            return None;
        }
        let pushed = |clause: &*mut RestrictInfo| {
            (**clause).is_pushed_down || !bms_is_subset((**clause).required_relids, (*output).relids)
        };
        let (above, on): (Vec<_>, Vec<_>) =
            clauses.iter().copied().partition(|clause| matches!(kind, JOIN_LEFT | JOIN_ANTI) && pushed(clause));
        // Rows that each node has would come from each.
        let is_padded = kind != JOIN_INNER && first.is_whole() && !second.is_whole();
        if is_padded && !(kind == JOIN_LEFT && above.is_empty() && padded::add_nothing(root, output, second.tables)) {
            return None;
        }
        if !first.is_whole() && !second.is_whole() && !lie_together(root, first, second, &on, kind == JOIN_INNER) {
            return None;
        }
        let both = Spread {
            security: first.security.min(second.security),
            visible: bms_union(first.visible, second.visible),
            tables: bms_union(first.tables, second.tables),
            ..*first
        };
        if !clauses.iter().all(|clause| both.allows(root, *clause)) || (kind == JOIN_ANTI && !above.is_empty()) {
            return None;
        }
        let filters = |clauses: &[*mut RestrictInfo]| {
            list(clauses.iter().map(|clause| spread::keep(Filter::Clause((**clause).clause.cast()))))
        };
        let joined = |on, is_outer| Source::Join { left: first, right: second, on, is_outer };
        let found = match kind {
            JOIN_INNER => {
                let distributed = if first.is_whole() { second } else { first };
                let demanding = if distributed.demanded.is_null() && !second.is_whole() { second } else { distributed };
                Spread {
                    group: distributed.group,
                    keys: list_concat_copy(first.keys, second.keys),
                    demanded: demanding.demanded,
                    table: demanding.table,
                    source: joined(filters(&on), false),
                    filters: list_concat_copy(first.filters, second.filters),
                    ..both
                }
            }
            JOIN_LEFT => Spread {
                is_padded,
                group: if is_padded { second.group } else { first.group },
                table: if is_padded { second.table } else { first.table },
                source: joined(list_concat_copy(filters(&on), second.filters), true),
                filters: list_concat_copy(first.filters, filters(&above)),
                ..both
            },
            _ => {
                let exists = Filter::Exists { rows: second, on: filters(&on), negated: kind == JOIN_ANTI };
                let filters = list_concat_copy(first.filters, list([spread::keep(exists)]));
                Spread { visible: first.visible, filters, ..both }
            }
        };
        let is_column = |expression: *mut Node| {
            let column = expression.cast::<Var>();
            (*expression).type_ == NodeTag::T_Var
                && (*column).varattno > 0
                && bms_is_member((*column).varno, found.visible)
        };
        pointers::<Node>((*(*output).reltarget).exprs).into_iter().all(is_column).then_some(found)
    }
}

/// Finds ways to the rows of a join that are on this node, and adds the best one to `here`.
///
/// # Safety
/// As for [`add_paths`]; `sides` are what is joined.
unsafe fn join_here(
    root: *mut PlannerInfo,
    here: *mut RelOptInfo,
    output: *mut RelOptInfo,
    sides: [&Spread; 2],
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let [outer, inner] = sides;
        let needed = match kind {
            JoinType::JOIN_LEFT | JoinType::JOIN_ANTI => &[outer][..],
            JoinType::JOIN_RIGHT => &[inner],
            _ => &[outer, inner],
        };
        if needed.iter().any(|side| side.is_empty_here()) {
            return;
        }
        // The other side of an outer join may have no rows here, and then no path yet.
        for side in sides.iter().filter(|side| (*side.local).pathlist.is_null()) {
            mark_dummy_rel(side.local);
        }
        // PostgreSQL frees paths that are worse than others of the same relation, and those of `here` are in use.
        let pair = spread::copy(output);
        let [first, second] = [outer.local, inner.local];
        ((*pair).pathlist, (*pair).partial_pathlist, (*pair).ppilist) = (null_mut(), null_mut(), null_mut());
        let share = sides.iter().filter(|side| !side.is_whole()).map(|side| side.share());
        (*pair).rows = clamp_row_est((*output).rows * share.fold(1.0, f64::min));
        (*pair).consider_parallel = (*first).consider_parallel
            && (*second).consider_parallel
            && is_parallel_safe(root, (*extra).restrictlist.cast())
            && is_parallel_safe(root, (*(*output).reltarget).exprs.cast());
        add_paths_to_joinrel(root, pair, first, second, kind, (*extra).sjinfo, (*extra).restrictlist);
        if !(*pair).partial_pathlist.is_null() {
            generate_gather_paths(root, pair, false);
        }
        if (*pair).pathlist.is_null() {
            return;
        }
        set_cheapest(pair);
        let best = (*pair).cheapest_total_path;
        let is_better = (*here).pathlist.is_null() || (*best).total_cost < (*(*here).cheapest_total_path).total_cost;
        if (*best).param_info.is_null() && is_better {
            (*here).rows = (*pair).rows;
            (*here).consider_parallel = (*pair).consider_parallel;
            (*here).pathlist = list([best]);
            (*here).partial_pathlist = list(pointers::<Path>((*pair).partial_pathlist).into_iter().take(1));
            spread::adopt_paths(here);
            set_cheapest(here);
        }
    }
}

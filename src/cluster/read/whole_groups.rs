//! Groups by the distribution column: each lies on one node, which computes any aggregate, checks HAVING and sends no more than the first ones. As a subquery
//! they can be joined where they are.

use super::conditions::Writer;
use super::groups::{self, Input};
use super::request::{self, Request};
use super::spread::{self, Spread};
use super::statement::Subject;
use super::states::Form;
use super::{first_rows, functions};
use crate::cluster::write::colocated::is_key;
use crate::execution::vector_aggregate::all_depend;
use crate::pg::compat::{list, pointers};
use crate::pg::stack;
use pgrx::pg_sys::*;
use std::ptr::null_mut;
use std::string::String;

/// The aggregation of a query whose groups are whole on the nodes. Lives as long as its relation, whose `fdw_private` it is.
#[derive(Clone, Copy)]
pub struct WholeGroups {
    pub root: *mut PlannerInfo,
    pub input: *mut RelOptInfo,
    /// What is grouped by, and the columns that depend on that.
    keys: *mut List,
    having: *mut List,
    /// The one of them by which rows are spread.
    pub spread_by: *mut Var,
    /// What it takes a node to make its groups.
    pub cost: Cost,
}

/// Adds the path, and says whether there is one.
///
/// # Safety
/// `output` must be the groups of the query that `input` belongs to, and `having` its conditions.
pub unsafe fn add_path_of(input: &Input, output: *mut RelOptInfo, having: *mut List) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let root = input.root;
        let Some(spread_by) = spread_by(input) else { return false };
        let Some(all) = input.parts(list_concat_copy((*(*output).reltarget).exprs, having)) else { return false };
        let Some(given) = input.parts((*(*output).reltarget).exprs) else { return false };
        let is_read_back = |call: &*mut Node| functions::has_same_text(exprType(*call));
        if !all_depend(root, &all.columns) || !given.calls.iter().all(is_read_back) {
            return false;
        }
        let keys = list(all.keys.iter().chain(&all.columns).copied());
        let found = WholeGroups { root, input: input.rel, keys, having, spread_by, cost: input.cost };
        let columns = [pointers(keys), given.calls].concat();
        let Some((request, parameters)) = found.request(&columns, Vec::new()) else { return false };
        let left = clauselist_selectivity(root, having, 0, JoinType::JOIN_INNER, null_mut());
        let rows = clamp_row_est(input.groups((*input.rel).rows) * left);
        let path = groups::path(input, output, groups::target(root, &columns), rows, (request, parameters));
        add_path(output, create_projection_path(root, output, path, (*output).reltarget).cast());
        (*output).fdw_private = spread::keep(found).cast();
        true
    }
}

/// The distribution column among those that are grouped by.
///
/// # Safety
/// As for [`add_path_of`].
unsafe fn spread_by(input: &Input) -> Option<*mut Var> {
    // SAFETY: the caller's promise; keys are columns of the query's tables.
    unsafe {
        let spread = Spread::known(input.rel).filter(|known| !known.local.is_null())?;
        pointers::<SortGroupClause>(input.clauses).into_iter().find_map(|clause| {
            let column = get_sortgroupclause_expr(clause, (*input.root).processed_tlist).cast::<Var>();
            let is_it = |key: &*mut Var| ((**key).varno, (**key).varattno) == ((*column).varno, (*column).varattno);
            if (*column).xpr.type_ != NodeTag::T_Var || !pointers::<Var>(spread.keys).iter().any(is_it) {
                return None;
            }
            let (table, number) = stored_as(input.root, column);
            is_key(table, number, (*clause).eqop, &spread.group()).then_some(column)
        })
    }
}

/// The table and its column that a key of a [`Spread`] comes from.
///
/// # Safety
/// `key` must be such a key in the query that `root` is planning.
pub unsafe fn stored_as(root: *mut PlannerInfo, key: *mut Var) -> (Oid, AttrNumber) {
    stack::check_depth();
    // SAFETY: the caller's promise; a subquery has no other key than that of its groups.
    unsafe {
        match WholeGroups::of_subquery(find_base_rel(root, (*key).varno)) {
            Some(groups) => stored_as(groups.root, groups.spread_by),
            None => ((**(*root).simple_rte_array.add((*key).varno as usize)).relid, (*key).varattno),
        }
    }
}

impl WholeGroups {
    /// Those that a subquery consists of, if it does nothing else.
    ///
    /// # Safety
    /// `rel` must be a relation that has its paths.
    pub unsafe fn of_subquery<'a>(rel: *mut RelOptInfo) -> Option<&'a Self> {
        // SAFETY: the caller's promise; only foreign tables have others keep something with their groups.
        unsafe {
            let root = (*rel).subroot.as_mut()?;
            let query = &*root.parse;
            let has_more = query.hasWindowFuncs
                || [query.limitCount, query.limitOffset].iter().any(|part| !part.is_null())
                || [query.distinctClause, root.init_plans, (*rel).subplan_params].iter().any(|part| !part.is_null());
            let stage = root.upper_rels[UpperRelationKind::UPPERREL_GROUP_AGG as usize];
            let &[groups] = pointers::<RelOptInfo>(stage).as_slice() else { return None };
            (*groups).fdw_private.cast::<Self>().as_ref().filter(|_| !has_more && (*groups).fdwroutine.is_null())
        }
    }

    /// What the query gives.
    ///
    /// # Safety
    /// It must still be planned, here and below.
    pub unsafe fn outputs(&self) -> Vec<*mut Node> {
        // SAFETY: the caller's promise.
        unsafe { pointers(get_tlist_exprs((*self.root).processed_tlist, false)) }
    }

    /// The request for these columns of the groups, after which come the keys that they lack; and its parameters, which begin with those that are given.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn request(
        &self,
        columns: &[*mut Node],
        parameters: Vec<*mut Node>,
    ) -> Option<(Request, Vec<*mut Node>)> {
        stack::check_depth();
        // SAFETY: the caller's promise.
        unsafe {
            let mut subject = Subject::new(self.root, self.input)?;
            subject.writer.parameters = parameters;
            let mut columns = columns.to_vec();
            let places = pointers::<Node>(self.keys).into_iter().map(|key| groups::place_of(key, &mut columns) + 1);
            let mut end = request::grouping(places);
            let writer: &mut Writer = &mut subject.writer;
            let items = (1..)
                .zip(writer.write_all(&columns)?)
                .map(|(number, item)| format!("{item} AS {}", column_name(number)));
            let items: Vec<_> = items.collect();
            let having = writer.write_all(&pointers(self.having))?;
            if !having.is_empty() {
                end += &format!(" HAVING {}", having.join(" AND "));
            }
            end += &first_rows::of_groups(self.root, writer).unwrap_or_default();
            subject.request(&items, vec![Form::Value; items.len()], &end)
        }
    }
}

/// What a column of the groups is called, from 1: ORDER BY must not take it for one of a table.
pub fn column_name(number: usize) -> String {
    format!("orochi_column_{number}")
}

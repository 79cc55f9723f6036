//! Splits a statement into a selection of rows, a projection that computes their new values, and a fragment that stores these.

use super::target_scan;
use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::executor::write::target::Target;
use crate::cluster::executor::write::{pushdown, tree, views};
use crate::pg::compat::{self, MergeMatch};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, JoinKind, Nil, NodeRef, Ref, View, bigint, case_when, child, construct, items, set};
use crate::pg::pg_sys::{self, Query, TargetEntry};

// The first columns of both the selection and the projection. The location is null for a row that MERGE inserts.
pub const SHARD: usize = 0;
pub const TID: usize = 1;
pub const NODE: usize = 2;
/// The position of the MERGE action, or 0. Null if nothing is to be done.
pub const ACTION: usize = 3;
pub const OLD_KEY: usize = 4;

/// The index of the projection's rows in a fragment. The target is the first entry.
const ROWS: i32 = 2;

pub struct Decomposed {
    /// Has the statement's range table and conditions.
    pub selection: Ref<Query>,
    /// A target list over the selection's rows.
    pub projection: Vec<Ref<TargetEntry>>,
    /// A null constant for each output of the projection.
    pub columns: Vec<NodeRef>,
    /// For each action, the output that it assigns to the distribution column.
    pub new_keys: Vec<Option<usize>>,
    /// Without rows.
    pub fragment: Ref<Query>,
}

#[derive(Default)]
struct Builder {
    key: i16,
    /// The outputs of the selection, and those of the projection.
    inputs: Vec<NodeRef>,
    values: Vec<NodeRef>,
    /// The subqueries of multiple-column assignments.
    junk: Vec<NodeRef>,
    new_keys: Vec<Option<usize>>,
}

impl Builder {
    /// An output of the projection, as a column in the fragment.
    fn column(&self, position: usize) -> NodeRef {
        tree::base_null(self.values[position]).as_column(ROWS, position as i16 + 1)
    }

    /// Has the projection compute an expression, if `condition` holds.
    fn compute(&mut self, value: NodeRef, condition: Option<NodeRef>) -> NodeRef {
        let value = tree::over_inputs(value, &mut self.inputs);
        self.values.push(condition.map_or(value, |condition| views::only_if(condition, value)));
        self.column(self.values.len() - 1)
    }

    fn assignments(
        &mut self,
        entries: impl Iterator<Item = Ref<TargetEntry>>,
        condition: Option<NodeRef>,
    ) -> Vec<Ref<TargetEntry>> {
        let (mut assignments, mut new_key) = (Vec::new(), None);
        let earlier = self.junk.len() as i32;
        for entry in entries {
            renumber_subqueries(entry.value(), earlier);
            if entry.resjunk {
                let subquery = tree::over_inputs(entry.value(), &mut self.inputs);
                condition.into_iter().for_each(|condition| run_only_if(subquery, condition));
                self.junk.push(subquery);
            } else if matches!(entry.value().view(), View::SetToDefault(_)) {
                assignments.push(entry);
            } else {
                new_key = new_key.or((entry.resno == self.key).then_some(self.values.len()));
                assignments.push(tree::with_value(entry, self.compute(entry.value(), condition)));
            }
        }
        self.new_keys.push(new_key);
        assignments
    }

    fn merge_actions(&mut self, fragment: Ref<Query>) {
        for (action, number) in items!(fragment.mergeActionList, MergeAction).zip(0..) {
            let is_chosen = |column| Some(tree::equality(column, construct::integer(number)));
            let assignments = self.assignments(items!(action.targetList, TargetEntry), is_chosen(self.values[ACTION]));
            if action.command() == Command::Insert && !assignments.is_empty() {
                set!(action, override_ = pg_sys::OverridingKind::OVERRIDING_SYSTEM_VALUE);
            }
            set!(action, targetList = assignments, qual = is_chosen(self.column(ACTION)));
            compat::match_by_source(action);
        }
    }

    /// For a clause that the node evaluates: columns of other relations come from the projection.
    fn redirect(&mut self, clause: Option<NodeRef>, target: i32) -> Vec<NodeRef> {
        let mut change = |column: Ref<pg_sys::Var>| match column.varno == target {
            true => tree::renumbered(column, 1, column.varattno).node(),
            false => self.compute(pushdown::in_transit(column.node()), None),
        };
        clause.map_or_else(Vec::new, |clause| tree::map_columns(clause, &mut change).list_members())
    }

    fn fragment(&mut self, statement: Ref<Query>) -> Ref<Query> {
        let (fragment, index) = (statement.copy(), statement.resultRelation);
        let location = target_scan::location(1);
        let join = [SHARD, TID].map(|position| tree::equality(location[position], self.column(position))).to_vec();
        set!(fragment, rtable = vec![tree::target(fragment), tree::blank_entry()], resultRelation = 1, rowMarks = Nil);
        set!(fragment, returningList = self.redirect(child!(fragment.returningList), index));
        set!(fragment, withCheckOptions = self.redirect(child!(fragment.withCheckOptions), index));
        if statement.command() == Command::Merge {
            self.merge_actions(fragment);
            set!(fragment, jointree = tree::from([ROWS], join), targetList = Nil);
            compat::move_quals_to_merge_join(fragment);
        } else {
            set!(
                fragment,
                jointree = tree::from([1, ROWS], join),
                targetList = self.assignments(items!(fragment.targetList, TargetEntry), None)
            );
        }
        fragment
    }
}

impl Decomposed {
    pub fn new(statement: Ref<Query>, target: &Target) -> Result<Self, OrochiError> {
        let (selection, index) = (statement.copy(), statement.resultRelation);
        let is_merge = statement.command() == Command::Merge;
        let key = target.key.as_ref().map_or(1, |key| key.column());
        let mut builder = Builder { key, inputs: target_scan::location(index).to_vec(), ..Builder::default() };
        builder.inputs.push(if is_merge { join_and_choose_action(selection) } else { construct::integer(0) });
        builder.inputs.push(match key {
            0 => tree::unused(),
            _ => construct::column(index, &tree::table_columns(target.table)[key as usize - 1]).node(),
        });
        builder.values = builder.inputs.iter().zip(1..).map(|(input, number)| input.as_column(1, number)).collect();
        let fragment = builder.fragment(statement);
        let Builder { inputs, values, junk, new_keys, .. } = builder;
        if values.iter().copied().any(pushdown::is_pseudo_type) {
            let detail = "RETURNING uses a column of a pseudo-type from a joined relation.";
            return Err(unsupported(
                "modify distributed",
                target.table.oid(),
                detail,
                "Cast it to text in that relation.",
            ));
        }
        let outputs = inputs.into_iter().map(|input| if is_merge { above_merge_join(input, selection) } else { input });
        set!(selection, targetList = tree::target_list(outputs), returningList = Nil, withCheckOptions = Nil);
        set!(selection, commandType = Command::Select, resultRelation = 0, canSetTag = true);
        compat::forget_merge(selection);
        let projection = tree::target_list(values.iter().copied().chain(junk));
        projection[values.len()..].iter().for_each(|entry| set!(*entry, resjunk = true));
        Ok(Self {
            selection,
            projection,
            columns: values.into_iter().map(tree::base_null).collect(),
            new_keys,
            fragment,
        })
    }

    pub fn fragment_for(&self, rows: Vec<Vec<NodeRef>>) -> Ref<Query> {
        let fragment = self.fragment.shallow_copy();
        tree::replace_entry(fragment, ROWS, tree::values_entry("orochi_rows", &self.columns, rows));
        fragment
    }
}

/// Joins the target and source of a MERGE, and returns the expression for [`ACTION`].
fn join_and_choose_action(merge: Ref<Query>) -> NodeRef {
    // SAFETY: a copy of a rewritten MERGE, as the planner would pass it.
    unsafe { compat::transform_MERGE_to_join(merge.raw()) };
    let has_target = construct::is_not_null(target_scan::location(merge.resultRelation)[TID]);
    let is_true = |condition| case_when(condition, Some(construct::boolean(true)), construct::boolean(false));
    let has_source = compat::merge_join_condition(merge).map_or_else(|| construct::boolean(true), is_true);

    let actions: Vec<_> = items!(merge.mergeActionList, MergeAction).zip(0..).collect();
    actions.into_iter().rev().fold(tree::unused(), |otherwise, (action, number)| {
        let applies = match compat::merge_match(action) {
            MergeMatch::Matched => views::only_if(has_target, has_source),
            MergeMatch::NotMatchedBySource => views::only_if(has_target, construct::not(has_source)),
            MergeMatch::NotMatchedByTarget => construct::not(has_target),
        };
        let applies = child!(action.qual).map_or(applies, |condition| views::only_if(applies, condition));
        case_when(applies, (action.command() != Command::Nothing).then(|| construct::integer(number)), otherwise)
    })
}

/// Marks the columns that the outer join of a MERGE can set to null.
fn above_merge_join(value: NodeRef, merge: Ref<Query>) -> NodeRef {
    let Some((index, join)) = tree::entries(merge).last() else { return value };
    let value = value.copy();
    for column in tree::columns(value) {
        let nulling = if column.varno == merge.resultRelation { JoinKind::Right } else { JoinKind::Left };
        if [nulling, JoinKind::Full].contains(&join.join_kind()) {
            // SAFETY: the column belongs to the copy, and the last entry is the join.
            unsafe { compat::add_nulling_join(column.raw(), index) };
        }
    }
    value
}

/// Each action of a MERGE numbers its multiple-column assignments from 1, but all are part of one projection.
fn renumber_subqueries(value: NodeRef, earlier: i32) {
    value.walk(|node| {
        if let Some(link) = node.as_sublink().filter(|link| link.subLinkId != 0) {
            set!(link, subLinkId = link.subLinkId + earlier);
        } else if let Some(output) = node.as_param().filter(|it| it.is_multi_assignment()) {
            set!(output, paramid = output.paramid + (earlier << 16));
        }
    });
}

/// A projection runs the correlated subquery of such an assignment for every row. LIMIT 0 keeps it from evaluating anything.
fn run_only_if(subquery: NodeRef, condition: NodeRef) {
    let query = subquery.as_sublink().and_then(|link| child!(link.subselect)).map(tree::as_query);
    let Some(query) = query.filter(|query| query.is_correlated()) else { return };
    let condition = condition.copy();
    tree::columns(condition).into_iter().for_each(|column| set!(column, varlevelsup = 1));
    if query.limitCount.is_null() {
        set!(query, limitOption = pg_sys::LimitOption::LIMIT_OPTION_COUNT);
    }
    set!(query, limitCount = Some(case_when(condition, child!(query.limitCount), bigint(0))));
}

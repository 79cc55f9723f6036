//! Finds the key values that a statement is confined to.
//!
//! The proof assumes that each value which filters or fills a distribution column is local, and records it. The statement can run on any
//! node, or shard, that has all recorded values.

use super::{Analysis, Column, Facts, Locality, Outputs};
use crate::cluster::metadata::shard_pruning::KeyFilter;
use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::{Command, EntryKind, NodeRef, Ref, SubLinkKind, child, children, field, items, nodes};
use crate::pg::pg_sys::{self, ArrayExpr, Query, ScalarArrayOpExpr};

/// A statement with more different values is unlikely to be for one node.
const MAX_VALUES: usize = 64;
const HOISTING: Hoisting = Hoisting(&in_whole_query);

impl Analysis {
    /// The values are expressions without columns. Tables in policies and check options are not covered.
    pub fn key_values(&self, statement: Ref<Query>) -> Option<Vec<KeyFilter>> {
        self.assumed.replace(Some(Vec::new()));
        let top = Facts { levels: vec![statement], ..Facts::default() };
        // They run even if nothing reads them.
        let mut ctes = items!(statement.cteList, CommonTableExpr).filter_map(|cte| child!(cte.ctequery)?.as_query());
        let is_proven = ctes.all(|cte| cte.is_select() || self.write(cte, &top).is_some())
            && self.subquery(statement, &Facts::default(), &[], false).is_some();
        self.assumed.take().filter(|values| is_proven && (1..=MAX_VALUES).contains(&values.len()))
    }

    pub(super) fn is_routing(&self) -> bool {
        self.assumed.borrow().is_some()
    }

    fn assume(&self, filter: KeyFilter) {
        if let Some(values) = self.assumed.borrow_mut().as_mut()
            && values.len() <= MAX_VALUES
            && !values.iter().any(|other| other.is_array == filter.is_array && other.value.equals(filter.value))
        {
            values.push(filter);
        }
    }

    /// Makes the distribution columns local that these conditions restrict, with as few values as possible.
    pub(super) fn assume_filters(&self, conditions: &[NodeRef], equalities: &[[NodeRef; 2]], facts: &mut Facts) {
        let is_key = |value: NodeRef| facts.column(value).is_some_and(|column| self.is_key(column, facts));
        let leads_to_key = |column: NodeRef| {
            let joins = |[one, other]: [NodeRef; 2]| other.without_relabeling().equals(column) && is_key(one);
            is_key(column) || equalities.iter().any(|&[left, right]| joins([left, right]) || joins([right, left]))
        };
        let mut filters = Vec::from_iter(conditions.iter().filter_map(|it| self.restriction(*it, &leads_to_key)));
        filters.sort_by_key(|(_, values)| (values.iter().any(|value| value.is_array), values.len()));
        for (column, values) in filters {
            if facts.restrict(column) {
                values.into_iter().for_each(|value| self.assume(value));
                self.propagate(equalities, facts);
            }
        }
        for condition in conditions {
            if self.semijoined_key(*condition, facts).is_some_and(|column| facts.restrict(column)) {
                self.propagate(equalities, facts);
            }
        }
    }

    /// A wanted column, and the values of which it must have one to meet the condition.
    fn restriction(
        &self,
        condition: NodeRef,
        is_wanted: &dyn Fn(NodeRef) -> bool,
    ) -> Option<(NodeRef, Vec<KeyFilter>)> {
        stack::check_depth();
        let column =
            |side: NodeRef| Some(side.without_relabeling()).filter(|it| it.as_var().is_some() && is_wanted(*it));
        if let Some(any) = condition.as_bool_expr().filter(|any| any.is_or()) {
            let (mut common, mut all) = (None::<NodeRef>, Vec::new());
            for arm in nodes!(any.args).iter() {
                let is_same = |found: NodeRef| common.map_or_else(|| is_wanted(found), |common| common.equals(found));
                let (found, values) = arm.conjuncts().into_iter().find_map(|part| self.restriction(part, &is_same))?;
                common = Some(found);
                all.extend(values);
            }
            return common.filter(|_| !all.iter().any(|it| HOISTING.may_fail(it.value))).zip(Some(all));
        }
        if let Some(any) = condition.cast::<ScalarArrayOpExpr>() {
            let [left, list] = nodes!(any.args).pair()?;
            let left = column(left).filter(|_| any.useOr && self.key.is_equality(any.opno, any.inputcollid))?;
            return Some(left).zip(match list.cast::<ArrayExpr>().filter(|list| !list.multidims) {
                Some(list) => nodes!(list.elements).iter().map(key_value).collect(),
                None => key_value(list).map(|filter| vec![KeyFilter { is_array: true, ..filter }]),
            });
        }
        let [left, right] = condition.as_op()?.operands()?;
        let found =
            [(left, right), (right, left)].into_iter().find_map(|(a, b)| Some((column(a)?, vec![key_value(b)?])));
        found.filter(|_| self.key.equated(condition).is_some())
    }

    /// The column in `(key, ...) IN (SELECT local, ...)`, or in the same comparison with `=`.
    fn semijoined_key(&self, condition: NodeRef, facts: &Facts) -> Option<NodeRef> {
        let link = condition.as_sublink().filter(|link| link.kind() != SubLinkKind::All)?;
        let mut pairs = child!(link.testexpr)?.conjuncts().into_iter().filter_map(|test| self.key.equated(test));
        let is_open =
            |value| facts.locality(value).is_none() && facts.column(value).is_some_and(|it| self.is_key(it, facts));
        let [value, output] = pairs.find(|[value, _]| is_open(*value))?;
        let output = output.without_relabeling().as_param().filter(|output| output.is_sublink_output())?;
        self.subquery(link.query()?, facts, &[], false)?.contains_key(&(output.paramid as i16)).then_some(value)
    }

    /// Whether a column has its values from a distribution column. This only selects assumptions, so it need not be exact.
    fn is_key(&self, (level, index, number): Column, facts: &Facts) -> bool {
        stack::check_depth();
        let Some(entry) = facts.levels[level].entry(index) else { return false };
        let source = || match entry.kind() {
            EntryKind::Subquery => Some((level, field!(entry.subquery)?)),
            EntryKind::Cte if !entry.self_reference => {
                let owner = level.checked_sub(entry.ctelevelsup as usize)?;
                let definition = facts.levels[owner].cte_for(entry)?;
                Some((owner, child!(definition.ctequery)?.as_query().filter(|query| query.is_select())?))
            }
            _ => None,
        };
        let Some((parent, query)) = source() else {
            return entry.is_relation() && self.keys.get(&entry.relid).is_some_and(|key| key.column == number);
        };
        let inner = Facts { levels: [&facts.levels[..=parent], &[query]].concat(), ..Facts::default() };
        output(query, number).and_then(|value| inner.column(value)).is_some_and(|column| self.is_key(column, &inner))
    }

    /// For INSERT, UPDATE and DELETE, whose outputs are those of RETURNING. No trigger may change the distribution column.
    pub(super) fn write(&self, query: Ref<Query>, outer: &Facts) -> Option<Outputs> {
        let target = query.entry(query.resultRelation).filter(|_| query.command() != Command::Merge)?;
        let mut facts = outer.clone();
        facts.levels.push(query);
        let mut facts = self.inner_joins(child!(query.jointree)?, facts, false)?;
        let (level, index) = (facts.level(), query.resultRelation);
        // WHERE says nothing about the new values that RETURNING sees.
        facts.columns.retain(|column, _| (column.0, column.1) != (level, index));
        if let Some(key) = self.keys.get(&target.relid) {
            facts.columns.insert((level, index, key.column), Locality::Local);
            match output(query, key.column) {
                None if query.command() == Command::Insert => return None,
                Some(value) if query.command() == Command::Insert => self.inserted_key(value, query, &facts)?,
                // Errors in SET are raised only if a row matches.
                Some(value) if facts.column(value) != Some((level, index, key.column)) => {
                    self.assume(key_value(value).filter(|new| !HOISTING.may_fail(new.value))?);
                }
                _ => {}
            }
        }
        let returned = items!(query.returningList, TargetEntry);
        let outputs = returned.filter_map(|entry| {
            let may_be_null = entry.value().without_relabeling().as_var().is_some_and(compat::is_old_or_new);
            Some((entry.resno, facts.locality(entry.value()).filter(|_| !may_be_null)?))
        });
        self.has_complete_clauses(query, &facts).then(|| outputs.collect())
    }

    /// `value` is what an INSERT assigns to the distribution column. A null would belong to the first shard.
    fn inserted_key(&self, value: NodeRef, insert: Ref<Query>, facts: &Facts) -> Option<()> {
        let from = field!(insert.jointree)?;
        let [item] = children!(from.fromlist)[..] else {
            return key_value(value)
                .filter(|_| from.fromlist.is_null() && from.quals.is_null())
                .map(|it| self.assume(it));
        };
        let source = insert.entry(item.as_table_ref()?.rtindex).filter(|_| !value.has_sublinks())?;
        if source.kind() == EntryKind::Values {
            return nodes!(source.values_lists).lists().try_for_each(|row| {
                key_value(substitute(value, &|number| row.get(usize::try_from(number - 1).ok()?)))
                    .map(|it| self.assume(it))
            });
        }
        let select =
            field!(source.subquery).filter(|select| select.setOperations.is_null() && select.groupingSets.is_null())?;
        let selected = substitute(value, &|number| output(select, number));
        if let Some(constant) = key_value(selected) {
            return (!HOISTING.may_fail(constant.value)).then(|| self.assume(constant));
        }
        (self.rows(select, facts, &[], false)?.locality(without_integer_casts(selected)) == Some(Locality::Local))
            .then_some(())
    }
}

/// All integer types have the same hashes, and a cast between them keeps the value or fails.
fn without_integer_casts(mut value: NodeRef) -> NodeRef {
    use pg_sys::{F_INT2_INT4, F_INT2_INT8, F_INT4_INT2, F_INT4_INT8, F_INT8_INT2, F_INT8_INT4};
    let casts = [F_INT2_INT4, F_INT2_INT8, F_INT4_INT2, F_INT4_INT8, F_INT8_INT2, F_INT8_INT4];
    while let Some((function, arguments)) = value.called_function()
        && let Some(input) = arguments.only().filter(|_| casts.contains(&function.to_u32()))
    {
        value = input;
    }
    value
}

fn output(query: Ref<Query>, number: i16) -> Option<NodeRef> {
    query.outputs().find(|output| output.resno == number).map(Ref::value)
}

/// Replaces the columns in an expression without subqueries.
fn substitute(node: NodeRef, source: &dyn Fn(i16) -> Option<NodeRef>) -> NodeRef {
    match node.as_var() {
        Some(column) => source(column.varattno).unwrap_or(node),
        None => node.map_children(&mut |child| substitute(child, source)),
    }
}

/// An expression as a value that is the same for all rows.
fn key_value(value: NodeRef) -> Option<KeyFilter> {
    let value = if value.has_sublinks() { without_trivial_subqueries(value) } else { value };
    HOISTING.is_invariant(value).then_some(KeyFilter { value, is_array: false })
}

/// Policies use `(SELECT expression)` to evaluate it only once.
fn without_trivial_subqueries(node: NodeRef) -> NodeRef {
    let Some(link) = node.as_sublink() else { return node.map_children(&mut without_trivial_subqueries) };
    let is_trivial = |query: &Ref<Query>| {
        link.kind() == SubLinkKind::Scalar
            && query.rtable.is_null()
            && query.where_clause().is_none()
            && !(query.is_grouped() || query.has_limit() || query.hasTargetSRFs)
    };
    link.query().filter(is_trivial).and_then(|query| output(query, 1)).unwrap_or(node)
}

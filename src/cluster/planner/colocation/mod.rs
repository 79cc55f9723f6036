//! Proves that a node has every row that a query needs.
//!
//! A column is *local* if, in every row that can affect the result, its value hashes to a shard of the executing node. The proof starts from
//! values in the statement ([`routing`]) or from the distribution column of one *driving* table, whose rows each node has its share of. Equalities
//! make further columns local. Every other distributed table must then be filtered by a local distribution column.
//!
//! The driving table of a write is its target.

mod routing;

use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter};
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::{Command, EntryKind, JoinKind, NodeRef, Ref, SubLinkKind, child, children, field, items};
use crate::pg::pg_sys::{self, FromExpr, JoinExpr, Oid, Query, RangeTblEntry, SetOperationStmt};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};

/// The search backtracks. It gives up after visiting this many items of FROM.
const MAX_STEPS: u32 = 5_000;

/// Query level from the top, range table index and attribute number.
type Column = (usize, i32, i16);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Locality {
    /// An outer join may have made it null. That is enough to compare with, but every node would have a group of nulls.
    LocalOrNull,
    Local,
}

/// The local output columns of a query.
type Outputs = BTreeMap<i16, Locality>;

#[derive(Clone, Default)]
struct Facts {
    /// The current query and those around it, outermost first.
    levels: Vec<Ref<Query>>,
    columns: BTreeMap<Column, Locality>,
}

impl Facts {
    fn level(&self) -> usize {
        self.levels.len() - 1
    }

    fn column(&self, mut value: NodeRef) -> Option<Column> {
        let mut level = self.level();
        loop {
            let column = value.without_relabeling().as_var()?;
            level = level.checked_sub(column.varlevelsup as usize)?;
            match self.levels[level].entry(column.varno)?.aliased_expression(column.varattno) {
                Some(aliased) => value = aliased,
                None => return Some((level, column.varno, column.varattno)),
            }
        }
    }

    fn locality(&self, value: NodeRef) -> Option<Locality> {
        self.columns.get(&self.column(value)?).copied()
    }

    /// Records that only local values of a column of this level matter. Returns whether that is new.
    fn restrict(&mut self, value: NodeRef) -> bool {
        let column = self.column(value).filter(|(level, ..)| *level == self.level());
        column.is_some_and(|column| self.columns.insert(column, Locality::Local) != Some(Locality::Local))
    }
}

/// How much of a query every node can compute for its share of the rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// FROM and WHERE.
    Joins,
    /// All but ORDER BY and LIMIT.
    BelowSort,
}

pub struct Analysis {
    /// Any of `keys`, for its operator family.
    key: DistributionKey,
    keys: HashMap<Oid, DistributionKey>,
    /// Entries whose rows the coordinator supplies, so that nothing has to be proven for them.
    supplied: RefCell<Vec<Ref<RangeTblEntry>>>,
    /// While [`routing`]: the values that are assumed to be local.
    assumed: RefCell<Option<Vec<KeyFilter>>>,
    /// The recursive CTEs being visited, each with what is assumed of its own rows.
    recursion: RefCell<Vec<(Ref<Query>, Outputs)>>,
    steps: Cell<u32>,
}

impl Analysis {
    pub fn new(key: DistributionKey, keys: HashMap<Oid, DistributionKey>) -> Self {
        Self {
            key,
            keys,
            supplied: RefCell::default(),
            assumed: RefCell::default(),
            recursion: RefCell::default(),
            steps: Cell::new(0),
        }
    }

    /// `None` unless the rows of FROM are partitioned among the nodes.
    pub fn partitioned_scope(&self, query: Ref<Query>) -> Option<Scope> {
        self.steps.set(0);
        let facts = self.rows(query, &Facts::default(), &[], true)?;
        Some(if self.keeps_partitioning(query, &facts) { Scope::BelowSort } else { Scope::Joins })
    }

    /// Whether each node has all rows that a write needs for its share of the target, apart from those of the `supplied` entries.
    pub fn is_complete_write(&self, statement: Ref<Query>, supplied: Vec<Ref<RangeTblEntry>>) -> bool {
        self.steps.set(0);
        self.supplied.replace(supplied);
        let target = (0, statement.resultRelation, self.key.column);
        let mut facts = Facts { levels: vec![statement], columns: [(target, Locality::Local)].into() };
        let on = compat::merge_join_condition(statement).map_or_else(Vec::new, NodeRef::conjuncts);
        self.propagate(&Vec::from_iter(on.into_iter().filter_map(|condition| self.key.equated(condition))), &mut facts);
        let Some(mut facts) = child!(statement.jointree).and_then(|from| self.inner_joins(from, facts, false)) else {
            return false;
        };
        if statement.command() == Command::Merge {
            // ON does not hold for unmatched rows, of which only the place of storage is known.
            facts.columns.retain(|(_, index, number), _| {
                let stored = statement.entry(*index).filter(|entry| !self.is_supplied(*entry));
                stored.and_then(|entry| self.keys.get(&entry.relid)).is_some_and(|key| key.column == *number)
            });
        }
        let mut after = facts.clone();
        // WHERE says nothing about the new values that RETURNING sees.
        if statement.command() == Command::Update {
            after.columns.retain(|column, _| column.1 != statement.resultRelation || *column == target);
        }
        self.has_complete_clauses(statement, &facts)
            && child!(statement.returningList).is_none_or(|returned| self.has_complete_subqueries(returned, &after))
    }

    fn is_supplied(&self, entry: Ref<RangeTblEntry>) -> bool {
        self.supplied.borrow().contains(&entry)
    }

    /// `filtered` are the outputs of which the parent uses local values only.
    fn subquery(&self, query: Ref<Query>, outer: &Facts, filtered: &[i16], drives: bool) -> Option<Outputs> {
        if !query.is_select() {
            return self.is_routing().then(|| self.write(query, outer))?;
        }
        let filtered = if query.has_limit() { &[] } else { filtered };
        let facts = self.rows(query, outer, filtered, drives)?;
        // Nodes might choose different rows among ties, unless only one of them uses each choice.
        let chooses_rows = query.has_limit() || query.hasWindowFuncs || query.hasDistinctOn;
        let is_partitioned = !query.has_limit() && self.keeps_partitioning(query, &facts);
        if !is_partitioned && (drives || chooses_rows && !self.is_routing() && !query.is_correlated()) {
            return None;
        }
        if let Some(operation) = child!(query.setOperations) {
            return self.set_operation(operation, &facts, filtered);
        }
        let strength = |found| if drives { found } else { Locality::LocalOrNull };
        Some(
            query
                .outputs()
                .filter_map(|output| Some((output.resno, strength(facts.locality(output.value())?))))
                .collect(),
        )
    }

    /// The facts about the rows of FROM and WHERE, if these and all subqueries in expressions are complete.
    fn rows(&self, query: Ref<Query>, outer: &Facts, filtered: &[i16], drives: bool) -> Option<Facts> {
        let mut facts = outer.clone();
        facts.levels.push(query);
        for output in query.outputs().filter(|output| filtered.contains(&output.resno) && query.setOperations.is_null())
        {
            let column = facts.column(output.value());
            if self.is_partitioned_by(query, |key| facts.column(key) == column) {
                facts.restrict(output.value());
            }
        }
        let facts = self.inner_joins(child!(query.jointree)?, facts, drives)?;
        self.has_complete_clauses(query, &facts).then_some(facts)
    }

    /// For the subqueries in expressions outside FROM and WHERE.
    fn has_complete_clauses(&self, query: Ref<Query>, facts: &Facts) -> bool {
        // Nodes evaluate policies on whole tables.
        let mut skipped: Vec<_> = items!(query.rtable, RangeTblEntry)
            .flat_map(|entry| [entry.securityQuals.cast(), entry.subquery.cast()])
            .collect();
        skipped.extend([query.jointree.cast::<()>(), query.cteList.cast()]);
        skipped.extend(self.is_routing().then_some(query.withCheckOptions.cast()));
        !query
            .node()
            .any_child(&mut |clause| !skipped.contains(&clause.raw()) && !self.has_complete_subqueries(clause, facts))
    }

    fn keeps_partitioning(&self, query: Ref<Query>, facts: &Facts) -> bool {
        self.is_partitioned_by(query, |key| facts.locality(key) == Some(Locality::Local))
    }

    /// Whether GROUP BY, DISTINCT and every window have such a key.
    fn is_partitioned_by(&self, query: Ref<Query>, is_key: impl Fn(NodeRef) -> bool) -> bool {
        let has_key = |clauses: Vec<NodeRef>| {
            clauses.into_iter().filter_map(NodeRef::cast::<pg_sys::SortGroupClause>).any(|clause| {
                query
                    .target_of(clause)
                    .map(Ref::value)
                    .is_some_and(|key| is_key(key) && self.key.is_equality(clause.eqop, key.collation()))
            })
        };
        (!query.is_grouped() || query.groupingSets.is_null() && has_key(children!(query.groupClause)))
            && (query.distinctClause.is_null() || has_key(children!(query.distinctClause)))
            && items!(query.windowClause, WindowClause).all(|window| has_key(children!(window.partitionClause)))
    }

    fn set_operation(&self, node: NodeRef, facts: &Facts, filtered: &[i16]) -> Option<Outputs> {
        stack::check_depth();
        let parent = *facts.levels.last()?;
        if let Some(operation) = node.cast::<SetOperationStmt>() {
            let mut left = self.set_operation(child!(operation.larg)?, facts, filtered)?;
            let right = self.set_operation(child!(operation.rarg)?, facts, filtered)?;
            left.retain(|number, _| right.contains_key(number));
            return Some(left);
        }
        let entry = parent.entry(node.as_table_ref()?.rtindex)?;
        let branch = field!(entry.subquery)?;
        let is_same = |one: NodeRef, other: NodeRef| {
            (one.result_type(), one.collation()) == (other.result_type(), other.collation())
        };
        let pairs = branch.outputs().zip(parent.outputs());
        let uncast: Vec<_> =
            pairs.filter(|(own, common)| is_same(own.value(), common.value())).map(|(own, _)| own.resno).collect();
        let filtered: Vec<_> = filtered.iter().copied().filter(|number| uncast.contains(number)).collect();
        let mut outputs = self.subquery(branch, facts, &filtered, false)?;
        outputs.retain(|number, _| uncast.contains(number));
        Some(outputs)
    }

    /// Visits the items of nested inner joins in any order that proves them all.
    fn inner_joins(&self, tree: NodeRef, mut facts: Facts, drives: bool) -> Option<Facts> {
        let (mut items, mut conditions) = (Vec::new(), Vec::new());
        flatten(tree, &mut items, &mut conditions);
        let query = *facts.levels.last()?;
        let entries = items.iter().filter_map(|item| query.entry(item.as_table_ref()?.rtindex));
        let policies = entries.filter_map(|entry| child!(entry.securityQuals)).flat_map(NodeRef::conjuncts);
        let equalities = self.apply(&Vec::from_iter(conditions.iter().copied().chain(policies)), &mut facts);
        let prove = |mut pending: Vec<NodeRef>, mut facts: Facts| loop {
            self.propagate(&equalities, &mut facts);
            if pending.is_empty() {
                return conditions
                    .iter()
                    .all(|condition| self.is_complete_condition(*condition, &facts))
                    .then_some(facts);
            }
            let (index, more) =
                pending.iter().enumerate().find_map(|(index, item)| Some((index, self.item(*item, &facts, false)?)))?;
            pending.remove(index);
            facts = more;
        };
        if !drives {
            return prove(items, facts);
        }
        (0..items.len()).find_map(|index| {
            let mut others = items.clone();
            let facts = self.item(others.remove(index), &facts, true)?;
            prove(others, facts)
        })
    }

    /// Adds what follows from conditions that all hold, and returns their equalities.
    fn apply(&self, conditions: &[NodeRef], facts: &mut Facts) -> Vec<[NodeRef; 2]> {
        let equalities = Vec::from_iter(conditions.iter().filter_map(|condition| self.key.equated(*condition)));
        self.propagate(&equalities, facts);
        if self.is_routing() {
            self.assume_filters(conditions, &equalities, facts);
        }
        equalities
    }

    fn propagate(&self, equalities: &[[NodeRef; 2]], facts: &mut Facts) {
        let mut apply = |sides: &[NodeRef; 2]| {
            sides.iter().any(|side| facts.locality(*side).is_some()) && sides.iter().any(|side| facts.restrict(*side))
        };
        while equalities.iter().any(&mut apply) {}
    }

    /// A range table entry or an outer join.
    fn item(&self, item: NodeRef, facts: &Facts, drives: bool) -> Option<Facts> {
        stack::check_depth();
        if self.steps.replace(self.steps.get().saturating_add(1)) > MAX_STEPS {
            return None;
        }
        if let Some(join) = item.cast() {
            return self.outer_join(join, facts, drives);
        }
        let (level, index) = (facts.level(), item.as_table_ref()?.rtindex);
        let entry = facts.levels[level].entry(index)?;
        let filtered: Vec<_> = facts
            .columns
            .range((level, index, 1)..=(level, index, i16::MAX))
            .map(|((.., number), _)| *number)
            .collect();
        let outputs = match (entry.kind(), self.keys.get(&entry.relid)) {
            _ if self.is_supplied(entry) => Outputs::new(),
            (EntryKind::Relation, Some(key)) => {
                let is_proven = key.family == self.key.family && (drives || filtered.contains(&key.column));
                is_proven.then(|| [(key.column, Locality::Local)].into())?
            }
            (EntryKind::Subquery, _) if drives && entry.lateral => return None,
            (EntryKind::Subquery, _) => self.subquery(field!(entry.subquery)?, facts, &filtered, drives)?,
            (EntryKind::Cte, _) => self.common_table(entry, facts, &filtered, drives)?,
            // The same on every node.
            _ => (!drives).then(Outputs::new)?,
        };
        let mut facts = facts.clone();
        outputs
            .into_iter()
            .for_each(|(number, locality)| _ = facts.columns.entry((level, index, number)).or_insert(locality));
        Some(facts)
    }

    /// Strict conditions above the join filter both sides. ON filters only the nullable side of a left or right join.
    fn outer_join(&self, join: Ref<JoinExpr>, facts: &Facts, drives: bool) -> Option<Facts> {
        let mut sides = [child!(join.larg)?, child!(join.rarg)?];
        let conditions = child!(join.quals).map_or_else(Vec::new, NodeRef::conjuncts);
        let are_complete =
            |facts: &Facts| conditions.iter().all(|condition| self.is_complete_condition(*condition, facts));
        if join.kind() == JoinKind::Full {
            let is_proven = !drives
                && sides.iter().all(|side| self.inner_joins(*side, facts.clone(), false).is_some())
                && are_complete(facts);
            return is_proven.then(|| facts.clone());
        }
        if join.kind() == JoinKind::Right {
            sides.reverse();
        }
        let [preserved, nullable] = sides;
        let mut result = self.inner_joins(preserved, facts.clone(), drives)?;
        let mut matched = result.clone();
        self.apply(&conditions, &mut matched);
        let matched = self.inner_joins(nullable, matched, false).filter(are_complete)?;
        for column in matched.columns.into_keys().filter(|(_, index, _)| includes(nullable, *index)) {
            result.columns.entry(column).or_insert(Locality::LocalOrNull);
        }
        Some(result)
    }

    fn common_table(
        &self,
        entry: Ref<RangeTblEntry>,
        facts: &Facts,
        filtered: &[i16],
        drives: bool,
    ) -> Option<Outputs> {
        let level = facts.level().checked_sub(entry.ctelevelsup as usize)?;
        let owner = facts.levels[level];
        let definition = owner.cte_for(entry)?;
        let query = child!(definition.ctequery)?.as_query()?;
        let mut outer = facts.clone();
        outer.levels.truncate(level + 1);
        outer.columns.retain(|column, _| column.0 < level);
        if !definition.cterecursive {
            return self.subquery(query, &outer, filtered, drives);
        }
        if drives || entry.self_reference {
            return self
                .recursion
                .borrow()
                .iter()
                .rfind(|(other, _)| !drives && *other == query)
                .map(|(_, assumed)| assumed.clone());
        }
        // By induction: assume that all outputs are local, and drop those that the query does not keep so.
        let mut assumed: Outputs = query.outputs().map(|output| (output.resno, Locality::LocalOrNull)).collect();
        loop {
            self.recursion.borrow_mut().push((query, assumed.clone()));
            let found = self.subquery(query, &outer, &[], false);
            self.recursion.borrow_mut().pop();
            if found.as_ref() == Some(&assumed) {
                return found;
            }
            assumed = found?;
        }
    }

    /// For a conjunct of WHERE or ON. There null counts as false, so `local IN (SELECT ...)` needs only the subquery's local values.
    fn is_complete_condition(&self, condition: NodeRef, facts: &Facts) -> bool {
        let semijoin = || {
            let link = condition.as_sublink().filter(|link| link.kind() == SubLinkKind::Any)?;
            let test = child!(link.testexpr).filter(|test| self.has_complete_subqueries(*test, facts))?;
            let filtered = test.conjuncts().into_iter().filter_map(|comparison| {
                let [value, output] = self.key.equated(comparison)?;
                facts.locality(value).and(output.without_relabeling().as_param()).map(|output| output.paramid as i16)
            });
            Some(self.subquery(child!(link.subselect)?.cast()?, facts, &filtered.collect::<Vec<_>>(), false).is_some())
        };
        semijoin().unwrap_or_else(|| self.has_complete_subqueries(condition, facts))
    }

    fn has_complete_subqueries(&self, node: NodeRef, facts: &Facts) -> bool {
        match node.cast() {
            Some(query) => self.subquery(query, facts, &[], false).is_some(),
            None => !node.any_child(&mut |child| !self.has_complete_subqueries(child, facts)),
        }
    }
}

/// Collects the items and the conditions of nested inner joins.
fn flatten(tree: NodeRef, items: &mut Vec<NodeRef>, conditions: &mut Vec<NodeRef>) {
    stack::check_depth();
    let (members, condition) = match (tree.cast::<FromExpr>(), tree.as_join()) {
        (Some(from), _) => (children!(from.fromlist), child!(from.quals)),
        (_, Some(join)) if join.kind() == JoinKind::Inner => {
            (child!(join.larg).into_iter().chain(child!(join.rarg)).collect(), child!(join.quals))
        }
        _ => return items.push(tree),
    };
    conditions.extend(condition.into_iter().flat_map(NodeRef::conjuncts));
    members.into_iter().for_each(|member| flatten(member, items, conditions));
}

/// Whether a side of a join has a range table entry.
fn includes(tree: NodeRef, index: i32) -> bool {
    stack::check_depth();
    match tree.as_join() {
        Some(join) => child!(join.larg).into_iter().chain(child!(join.rarg)).any(|side| includes(side, index)),
        None => tree.as_table_ref().is_some_and(|reference| reference.rtindex == index),
    }
}

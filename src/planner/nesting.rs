//! Resolves references between the query levels of a statement.

use crate::pg::node::{NodeRef, Ref, children, field};
use crate::pg::pg_sys::{CommonTableExpr, Query, RangeTblEntry};
use std::collections::BTreeMap;

pub type Cte = Ref<CommonTableExpr>;

/// The query around each subquery.
#[derive(Default)]
pub struct Nesting(BTreeMap<*mut Query, Ref<Query>>);

pub fn body(cte: Cte) -> Option<Ref<Query>> {
    field!(cte.ctequery)?.node().cast()
}

/// Whether FROM or a subquery expression can become a join.
pub fn has_joins(query: Ref<Query>) -> bool {
    let from = field!(query.jointree).map_or_else(Vec::new, |tree| children!(tree.fromlist));
    query.hasSubLinks || from.len() > 1 || from.iter().any(|item| item.as_table_ref().is_none())
}

impl Nesting {
    pub fn of(statement: Ref<Query>) -> Self {
        let mut nesting = Self::default();
        nesting.refresh(statement);
        nesting
    }

    /// Records the queries within one that is known.
    pub fn refresh(&mut self, query: Ref<Query>) {
        query.node().for_each_child(|child| self.add(child, query));
    }

    /// Records the queries in a node that belongs to `owner`.
    pub fn add(&mut self, node: NodeRef, owner: Ref<Query>) {
        match node.as_query() {
            Some(query) => {
                self.0.insert(query.raw(), owner);
                self.refresh(query);
            }
            None => node.for_each_child(|child| self.add(child, owner)),
        }
    }

    pub fn ancestor(&self, query: Ref<Query>, levels_up: u32) -> Option<Ref<Query>> {
        (0..levels_up).try_fold(query, |query, _| self.0.get(&query.raw()).copied())
    }

    /// The CTE that an entry of a query reads.
    pub fn cte(&self, query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<Cte> {
        let owner = self.ancestor(query, entry.ctelevelsup).filter(|_| entry.is_cte())?;
        owner.cte_for(entry)
    }

    /// The subquery or CTE body behind an entry of a query.
    pub fn source(&self, query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<Ref<Query>> {
        field!(entry.subquery).or_else(|| body(self.cte(query, entry)?))
    }

    /// A query, its subqueries, and transitively those of the CTEs that `follows` accepts.
    pub fn closure(&self, query: Ref<Query>, follows: impl Fn(Cte) -> bool) -> Vec<Ref<Query>> {
        let (mut found, mut visited) = (query.levels(), 0);
        while let Some(&level) = found.get(visited) {
            visited += 1;
            for source in level.entries().filter_map(|entry| body(self.cte(level, entry).filter(|cte| follows(*cte))?))
            {
                if !found.contains(&source) {
                    found.extend(source.levels());
                }
            }
        }
        found
    }
}

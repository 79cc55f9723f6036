//! Planner state of a shippable relation, which every node can compute from its own shards.

use super::two_stage::TwoStages;
use crate::cluster::executor::remote_query::ExchangeInput;
use crate::cluster::metadata::map;
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards};
use crate::execution::batch_path::batch_cost;
use crate::pg::memory::{Context, ContextOwned, stack};
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, Relids, relids};
use crate::pg::pg_sys::{Cost, Oid, Path};
use crate::pg::{LockMode, OpenRel};
use std::rc::Rc;

/// A table or join whose conditions are all shippable.
#[derive(Clone)]
pub struct ShippedRel {
    pub rel: PlannerRel,
    /// A relation with the paths for the rows on the coordinator.
    pub local: PlannerRel,
    /// `None` if every node has all rows.
    pub sharding: Option<Sharding>,
    /// The owner of the view through which the tables are read; invalid for the current user.
    pub reader: Oid,
    pub has_policies: bool,
    pub tables: Relids,
    /// The tables that are not inside an EXISTS.
    pub visible: Relids,
    pub source: Source,
    pub filters: Vec<Filter>,
    /// A LEFT JOIN of reference tables with distributed ones: each node null-extends the rows for which it has no match, although another
    /// node may have one. Only an aggregation that ignores such rows can use it.
    pub has_spurious_nulls: bool,
    /// The relations in it that are broadcast or repartitioned.
    pub inputs: Vec<Rc<Input>>,
}

/// A relation that the coordinator's plan computes, and sends to the nodes.
pub struct Input {
    /// The tables whose place it takes; none if a subquery reads it.
    pub tables: Relids,
    /// The range table index that stands for all of them in SQL.
    pub index: i32,
    pub path: Ref<Path>,
    /// The outputs of the path.
    pub columns: Vec<NodeRef>,
    /// Set if its rows are partial aggregates.
    pub stages: Option<TwoStages>,
    /// The position of the column by which it is repartitioned; `None` if it is broadcast.
    pub key: Option<usize>,
    /// Of computing and delivering the rows.
    pub cost: Cost,
}

impl Input {
    /// The reference to the column that has an expression's value.
    pub fn column_for(&self, value: NodeRef) -> Option<NodeRef> {
        let is_same = |column: &NodeRef| match column.as_var().zip(value.as_var()) {
            Some((one, other)) => (one.varno, one.varattno) == (other.varno, other.varattno),
            None => column.equals(value),
        };
        self.columns.iter().position(is_same).map(|position| value.as_column(self.index, position as i16 + 1))
    }

    pub fn description(&self) -> ExchangeInput {
        ExchangeInput { name: self.index, key: self.key }
    }
}

#[derive(Clone)]
pub struct Sharding {
    /// The co-location group, and one of its tables.
    pub group: String,
    pub table: Oid,
    /// The columns whose values determine a row's shard.
    pub keys: Vec<KeyColumn>,
    pub key_filter: Option<KeyFilter>,
}

#[derive(Clone, Copy)]
pub struct KeyColumn {
    pub relation: i32,
    pub column: i16,
    pub key: DistributionKey,
}

impl KeyColumn {
    pub fn is(&self, expression: NodeRef) -> bool {
        let column = expression.without_relabeling().as_var();
        column.is_some_and(|column| (column.varno, column.varattno) == (self.relation, self.column))
    }
}

/// An item of FROM.
#[derive(Clone)]
pub enum Source {
    Table,
    Subquery(Rc<KeyGrouping>),
    UnionAll(Vec<Branch>),
    Exchange(Rc<Input>),
    Join { sides: [Rc<ShippedRel>; 2], on: Vec<Filter>, is_outer: bool },
}

/// A distributed table in a UNION ALL.
#[derive(Clone)]
pub struct Branch {
    pub table: Rc<ShippedRel>,
    /// The attribute numbers of each used column: in the union, and in the table.
    pub columns: Vec<(i16, i16)>,
}

#[derive(Clone)]
pub enum Filter {
    Condition(NodeRef),
    /// A semijoin or antijoin.
    Exists {
        rows: Rc<ShippedRel>,
        on: Vec<Filter>,
        is_negated: bool,
    },
}

/// An aggregation or DISTINCT by the key that partitions its input, so that each group is complete on one node.
pub struct KeyGrouping {
    pub root: Planner,
    pub input: Rc<ShippedRel>,
    /// GROUP BY, and the columns that depend on it.
    pub keys: Vec<NodeRef>,
    pub having: Vec<NodeRef>,
    /// `None` if the input was repartitioned for it.
    pub distribution_column: Option<KeyColumn>,
    /// On one node.
    pub cost: Cost,
}

impl KeyGrouping {
    pub fn outputs(&self) -> Vec<NodeRef> {
        let root = self.root;
        crate::pg::node::items!(root.processed_tlist, TargetEntry)
            .filter(|target| !target.resjunk)
            .map(Ref::value)
            .collect()
    }
}

impl ShippedRel {
    /// A base relation, as if every node had all of its rows.
    pub fn of_base_rel(root: Planner, rel: PlannerRel) -> Self {
        let (entry, tables) = (root.entry(rel), relids!(rel.relids));
        let has_policies = entry.is_relation() && OpenRel::table(entry.relid, LockMode::NoLock).rel().has_policies();
        let (reader, source, filters) = (root.reader(rel), Source::Table, Vec::new());
        Self {
            rel,
            local: rel,
            sharding: None,
            reader,
            has_policies,
            tables,
            visible: tables,
            source,
            filters,
            has_spurious_nulls: false,
            inputs: Vec::new(),
        }
    }

    pub fn of(rel: PlannerRel) -> Option<Rc<Self>> {
        match Annotation::of(rel)? {
            Annotation::Shipped(shipped) => Some(shipped),
            _ => None,
        }
    }

    pub fn is_replicated(&self) -> bool {
        self.sharding.is_none()
    }

    pub fn has_single_key(&self) -> bool {
        self.sharding.as_ref().and_then(|sharding| sharding.key_filter).is_some_and(|filter| !filter.is_array)
    }

    /// The estimated fraction of the rows that is on the coordinator.
    pub fn local_fraction(&self) -> f64 {
        (self.local.rows / self.rel.rows.max(1.0)).min(1.0)
    }

    /// The number of nodes that share the rows.
    pub fn node_count(&self) -> f64 {
        let Some((sharding, map)) = self.sharding.as_ref().zip(map::current().ok().flatten()) else { return 1.0 };
        if self.has_single_key() { 1.0 } else { Shards::All.nodes(&map, &sharding.group).len().max(1) as f64 }
    }

    /// Of one node's share, once it has the inputs.
    pub fn local_cost(&self) -> Cost {
        let paths = self.local.paths().into_iter().filter(|path| path.param_info.is_null());
        paths.map(|path| path.total_cost).min_by(f64::total_cmp).unwrap_or(0.0)
    }

    /// The same if a vectorized node reads the rows.
    pub fn local_batch_cost(&self) -> Cost {
        let paths = self.local.paths().into_iter().chain(self.local.partial_paths());
        let paths = paths.filter(|path| path.param_info.is_null());
        paths.map(batch_cost).min_by(f64::total_cmp).unwrap_or(0.0)
    }

    pub fn exchange_cost(&self) -> Cost {
        self.inputs.iter().map(|input| input.cost).sum()
    }

    pub fn input_paths(&self) -> Vec<Ref<Path>> {
        self.inputs.iter().map(|input| input.path).collect()
    }

    pub fn is_empty_locally(&self) -> bool {
        self.local.pathlist.is_null() || self.local.is_dummy()
    }

    /// Whether it contains a subquery or UNION ALL, for which `local` has only an estimate.
    pub fn lacks_local_plan(&self, root: Planner) -> bool {
        let mut entries = self.tables.iter().filter_map(|index| root.query().entry(index));
        entries.any(|entry| entry.is_subquery())
    }

    /// The grouped subqueries among its tables.
    pub fn subqueries(&self) -> Vec<Rc<KeyGrouping>> {
        stack::check_depth();
        let (own, on) = match &self.source {
            Source::Table | Source::UnionAll(_) | Source::Exchange(_) => (Vec::new(), &[][..]),
            Source::Subquery(grouping) => (vec![grouping.clone()], &[][..]),
            Source::Join { sides, on, .. } => (sides.iter().flat_map(|side| side.subqueries()).collect(), &on[..]),
        };
        let below = self.filters.iter().chain(on).flat_map(|filter| match filter {
            Filter::Exists { rows, .. } => rows.subqueries(),
            Filter::Condition(_) => Vec::new(),
        });
        own.into_iter().chain(below).collect()
    }

    /// Has the executor check privileges on the tables and views in those subqueries, for which the plan has no node. PostgreSQL does so
    /// for subqueries that it has proven empty. Only when the plan is created.
    pub fn keep_privilege_checks(&self) {
        for grouping in self.subqueries() {
            grouping.root.final_rel().mark_dummy();
        }
    }
}

/// Stored in the `fdw_private` of a relation that belongs to no foreign data wrapper.
#[derive(Clone)]
pub enum Annotation {
    Unshippable,
    Shipped(Rc<ShippedRel>),
    /// Of an upper relation.
    Grouped(Rc<KeyGrouping>),
}

/// Its address tells our annotations from those of other extensions.
static MARK: u8 = 0;

#[derive(Clone, Copy)]
#[repr(C)]
struct Marked(*const u8, ContextOwned<Annotation>);

impl Annotation {
    pub fn of(rel: PlannerRel) -> Option<Self> {
        let stored = rel.fdw_private.cast::<Marked>();
        // SAFETY: any allocation is large enough for the mark, and one that has it was written by `attach`.
        unsafe {
            (rel.fdwroutine.is_null() && !stored.is_null() && std::ptr::eq((*stored).0, &raw const MARK))
                .then(|| (*stored).1.get().cloned())?
        }
    }

    // PRIVATE: [planner] Stores an annotation in the `fdw_private` of a relation that is not foreign.
    // Check: The planner uses the field only with an `fdwroutine`: `build_join_rel`, `set_foreign_pathlist`.
    /// Everything that the annotation refers to must be allocated in the relation's memory context or above.
    pub fn attach(self, rel: PlannerRel) {
        // SAFETY: the annotation is freed with the relation's memory context.
        in_context_of(rel, || unsafe {
            (*rel.raw()).fdw_private = Ref::alloc(Marked(&raw const MARK, ContextOwned::bind(self))).raw().cast()
        });
    }
}

/// The genetic optimiser builds joins in short-lived memory contexts, and base relations outlive them.
pub fn in_context_of<R>(rel: PlannerRel, body: impl FnOnce() -> R) -> R {
    // SAFETY: the planner and `local_copy` allocate each relation with its own palloc.
    unsafe { Context::containing(rel) }.run(body)
}

/// A shallow copy of a relation, for the paths to the coordinator's rows.
pub fn local_copy(rel: PlannerRel) -> PlannerRel {
    let copy = rel.shallow_copy();
    Annotation::Unshippable.attach(copy);
    copy
}

//! Sorted paths: each node returns its rows in order, in growing batches, and the coordinator merges them.
//!
//! They pay when the consumer stops early, or when an index saves a sort. The coordinator's own paths tell which indexes the nodes have.

use super::path::{self, ScanPath};
use super::predicate_pushdown::Deparser;
use super::sort_keys::{self, Key};
use super::{estimate, limit_pushdown};
use crate::cluster::executor::remote_query::MergeOrder;
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, Planner, Ref, Relids, child, field, items};
use crate::pg::pg_sys::{self, Cost, Path, PathKey};

/// The smallest first batch, in rows per node.
const MIN_BATCH: f64 = 32.0;
/// The first batch of an index scan if the number of rows that the query needs is unknown.
const DEFAULT_BATCH: f64 = 100.0;
/// The smallest first batch if each batch has to read the whole table.
const MIN_SORTED_BATCH: f64 = 256.0;
/// An index scan passes the rows of earlier batches again.
const REREAD_FACTOR: f64 = 1.25;
/// A path that costs more is disabled.
const DISABLED: Cost = 1e10;

/// The order of a sorted path.
#[derive(Clone)]
pub struct Order {
    keys: Vec<Key>,
    first_batch: u64,
    /// Nodes may answer from a vector index.
    is_approximate: bool,
    is_repeatable: bool,
}

impl Order {
    /// Adds the missing keys to a select list. Returns ORDER BY, with a leading space.
    pub fn deparse(&self, outputs: &mut Vec<String>, deparser: &mut Deparser) -> Option<(String, MergeOrder)> {
        let (mut items, mut keys) = (Vec::new(), Vec::new());
        for key in &self.keys {
            let mut text = key.deparse(deparser)?;
            if key.is_distance() && !self.is_approximate {
                // Hides the distance from vector indexes, which the LIMIT of a batch would make attractive.
                text = format!("({text}) + 0::real");
            }
            let output = outputs.iter().position(|output| *output == text).unwrap_or_else(|| {
                outputs.push(text);
                outputs.len() - 1
            });
            items.push(format!("{} {}", output + 1, key.direction()));
            keys.push(key.at_output(output));
        }
        let Self { first_batch, is_approximate, is_repeatable, .. } = *self;
        Some((
            format!(" ORDER BY {}", items.join(", ")),
            MergeOrder { keys, first_batch, is_approximate, is_repeatable },
        ))
    }
}

/// A table or pushed down join that may get sorted paths.
pub struct Input {
    pub root: Planner,
    /// Its path without an order.
    pub unsorted: ScanPath,
    /// The tables whose columns the remote query can return.
    pub tables: Relids,
    /// The paths to the coordinator's rows; none if it has no shard.
    pub local: Vec<Ref<Path>>,
    /// The number of nodes that share the rows.
    pub nodes: f64,
    pub has_local_filter: bool,
    pub has_policies: bool,
}

impl Input {
    pub fn paths(&self) -> Vec<(ScanPath, Order)> {
        let (root, rel) = (self.root, self.unsorted.rel);
        if !root.only_reads() || !rel.lateral_relids.is_null() || !self.is_any_order_useful() {
            return Vec::new();
        }
        // One statement with the query's own LIMIT is better than batches.
        if !self.has_local_filter && limit_pushdown::of_rows(root, rel, &mut self.deparser()).is_some() {
            return Vec::new();
        }
        let usable = self.local.iter().filter(|path| path.param_info.is_null() && path.total_cost < DISABLED);
        usable.filter_map(|path| self.presorted(*path)).chain(self.sorted_on_nodes()).collect()
    }

    fn is_any_order_useful(&self) -> bool {
        self.root.tuple_fraction > 0.0 && !self.root.query_pathkeys.is_null()
            || self.local.iter().any(|path| !path.pathkeys.is_null())
    }

    fn deparser(&self) -> Deparser {
        Deparser::new(self.root, self.tables)
    }

    /// The longest prefix that nodes can sort by.
    fn keys(&self, pathkeys: impl Iterator<Item = Ref<PathKey>>) -> Vec<Key> {
        let deparser = self.deparser();
        pathkeys.map_while(|pathkey| Key::of(pathkey, self.unsorted.rel, &deparser)).collect()
    }

    fn rows_per_node(&self) -> f64 {
        self.unsorted.rows / self.nodes
    }

    fn scan_cost(&self) -> Cost {
        let unknown = || estimate::tuple_cost(self.rows_per_node());
        self.unsorted.local.map_or_else(unknown, |local| local.total_cost)
    }

    /// The order of one of the coordinator's own paths.
    fn presorted(&self, local: Ref<Path>) -> Option<(ScanPath, Order)> {
        let keys = self.keys(items!(local.pathkeys, PathKey));
        let is_approximate = keys.first()?.is_distance();
        let limit = self.root.tuple_fraction;
        let order =
            self.order(keys, if limit >= 1.0 { MIN_BATCH.max(2.0 * limit) } else { DEFAULT_BATCH }, is_approximate)?;
        let run_cost = local.total_cost - local.startup_cost;
        let first = local.startup_cost + run_cost * order.first_batch as f64 / self.rows_per_node();
        Some(self.path(order, first, local.startup_cost + run_cost * REREAD_FACTOR))
    }

    /// The order that the query asks for, by a top-N sort for each batch.
    fn sorted_on_nodes(&self) -> Option<(ScanPath, Order)> {
        let (root, fraction) = (self.root, self.root.tuple_fraction);
        let mut keys = self.keys(items!(root.query_pathkeys, PathKey).filter(|_| fraction > 0.0));
        // An expression might raise an error for a row that a join or a filter on the coordinator removes.
        if self.has_local_filter || !root.is_covered_by(self.unsorted.rel) {
            keys = keys.into_iter().take_while(Key::is_column).collect();
        }
        // Without a shard to plan for, the choice of a vector index is left to the nodes.
        let is_approximate = keys.first()?.is_distance() && self.local.is_empty() && !root.query().limitCount.is_null();
        let needed = if fraction >= 1.0 { 2.0 * fraction } else { fraction * self.rows_per_node() };
        let order = self.order(keys, needed.max(MIN_SORTED_BATCH), is_approximate)?;
        let first = self.scan_cost() + estimate::sort_cost(self.rows_per_node(), order.first_batch as f64);
        let rows = self.unsorted.rows;
        Some(self.path(order, first, first + self.scan_cost() + estimate::sort_cost(rows, rows)))
    }

    /// `None` if the first batch would hold all rows.
    fn order(&self, keys: Vec<Key>, rows: f64, is_approximate: bool) -> Option<Order> {
        // A batch is of use only up to its last complete group of equal keys.
        let values: Vec<_> = keys.iter().map(|key| key.value).collect();
        let groups = || self.root.group_count(&values, self.unsorted.rows);
        let first_batch = rows + if is_approximate { 0.0 } else { self.rows_per_node() / groups() };
        let (query, is_exact) = (self.root.query(), !is_approximate && !self.has_policies);
        let is_repeatable = is_exact && child!(query.jointree).is_none_or(sort_keys::ignores_settings);
        (first_batch < self.rows_per_node()).then_some(Order {
            keys,
            first_batch: first_batch as u64,
            is_approximate,
            is_repeatable,
        })
    }

    /// `first` and `all` are a node's costs for the first batch and for all batches.
    fn path(&self, order: Order, first: Cost, all: Cost) -> (ScanPath, Order) {
        let unsorted = &self.unsorted;
        let fetch = estimate::fan_out_cost() + estimate::transfer_cost(order.first_batch as f64 * self.nodes);
        let merge = estimate::tuple_cost(unsorted.rows) + estimate::operator_cost(unsorted.rows * self.nodes);
        let transfer = unsorted.total_cost - unsorted.local.map_or(0.0, |local| local.total_cost);
        let path = ScanPath {
            local: None,
            pathkeys: NodeList::of(order.keys.iter().map(|key| key.pathkey)),
            startup_cost: first + fetch,
            total_cost: all.max(first) + fetch + transfer.max(0.0) + merge,
            ..*unsorted
        };
        (path, order)
    }
}

/// Whether a path joins a sorted scan on the coordinator.
pub fn is_joined_in(path: Ref<Path>) -> bool {
    stack::check_depth();
    let Some(join) = path.node().cast::<pg_sys::JoinPath>() else { return false };
    [field!(join.outerjoinpath), field!(join.innerjoinpath)]
        .into_iter()
        .flatten()
        .any(|input| path::is_distributed(input) && !input.pathkeys.is_null() || is_joined_in(input))
}

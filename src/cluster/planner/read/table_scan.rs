//! The paths of a distributed table: a scan of all nodes, and lookups for each row of a join.

use super::path::{Chosen, Scan, ScanPath};
use super::predicate_pushdown::Deparser;
use super::relation::{self, Annotation, KeyColumn, Sharding, ShippedRel};
use super::sorted_scan::{self, Order};
use super::{
    bulk_fetch, deduplication, estimate, join_inputs, join_pushdown, limit_pushdown, row_locks, select, table_scope,
    unsharded_scan,
};
use crate::cluster::executor::remote_query::{ColumnFormat, Locking, RemoteQuery, RowFetch, locking_clause};
use crate::cluster::executor::row_location::has_row_locations;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards};
use crate::cluster::metadata::{map, part};
use crate::cluster::planner::deparse::template;
use crate::cluster::planner::shippable;
use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::{self, BuiltinType, Catalog, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ContextOwned;
use crate::pg::node::{Nil, NodeRef, Planner, PlannerRel, Ref, child, children, construct, field, items, relids, set};
use crate::pg::pg_sys::{self, Path, RestrictInfo};
use crate::pg::types::text_io;
use crate::pg::{LockMode, OidExt, OpenRel, server};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

/// Above this, the coordinator's own rows are streamed from a child plan instead of being buffered while the other nodes search.
const MAX_BUFFERED_ROWS: f64 = 100_000.0;

type HiddenScheme = (Planner, PlannerRel, Option<Ref<pg_sys::PartitionSchemeData>>);

thread_local! {
    /// This session has ever planned a scan of other nodes.
    static IS_IN_USE: Cell<bool> = const { Cell::new(false) };
    /// Partition schemes that are hidden from the planner, with their relations.
    static HIDDEN: RefCell<Vec<HiddenScheme>> = const { RefCell::new(Vec::new()) };
}

pub fn is_in_use() -> bool {
    IS_IN_USE.get()
}

/// A distributed table in a query.
#[derive(Clone)]
struct Table {
    root: Planner,
    rel: PlannerRel,
    group: String,
    key: DistributionKey,
}

/// Replaces PostgreSQL's paths for the local shards of a distributed table, unless the query asks for this node's part.
pub fn set_paths(root: Planner, rel: PlannerRel) {
    let (map, entry) = (map::current(), root.entry(rel));
    if matches!(map, Ok(None)) || is_expanded_partition(root, rel) {
        return;
    }
    // A damaged map is an error for distributed tables only.
    let Some(Distribution::Hash { group, .. }) = Distribution::of(entry.relid) else { return };
    let (Some(map), Some(key)) = (map.or_raise(), DistributionKey::of(entry.relid)) else { return };
    if let Some(version) = part::version(&entry.name()) {
        snapshot::note_plan_of_part();
        return map::check_version(&map, version).or_raise();
    }
    if root.query().resultRelation == rel.index() || table_scope::is_local(entry) || is_excluded(root, rel) {
        return;
    }
    match unsharded::rows(entry.relid) {
        Some(rows) if rows == unsharded::Rows::Here || rel.is_dummy() => return,
        _ => {}
    }
    let placements = map.groups.get(&group).map_or(&[][..], Vec::as_slice);
    let table = Table { root, rel, group, key };
    table.check().or_raise();
    let key_filter = table.deparser().key_filter(&key, rel.index(), &conditions(rel.restrictions()));
    let shards = key_filter.map_or(Shards::All, |filter| key.constant_shards(filter, placements.len()));
    if shards.nodes(&map, &table.group).iter().all(|node| *node == map.me) {
        return;
    }
    IS_IN_USE.set(true);
    let local_shards = placements.iter().filter(|node| **node == map.me).count() as f64;
    let scale = if local_shards > 0.0 { placements.len() as f64 / local_shards } else { map.nodes.len() as f64 };
    let local_paths = rel.paths();
    let scale = if table.is_unsharded() {
        unsharded_scan::discard_local_paths(root, rel);
        1.0
    } else {
        scale
    };
    let scans = table.scan_paths(key_filter, placements.len() as f64, local_shards, scale);
    let lookups = if table.is_unsharded() { local_paths } else { rel.paths() }
        .into_iter()
        .filter_map(|local| table.lookup_path(local, local_shards, scale));
    rel.set_paths(scans.into_iter().chain(lookups), []);
    rel.forbid_parallelism();
    if let Some(shipped) = ShippedRel::of(rel).filter(|_| rel.is_base() && !table.is_unsharded()) {
        join_pushdown::offer_batches(root, rel, &shipped);
    }
    hide_partitioning(root, rel, key_filter.is_some_and(|filter| may_fail_early(root, filter.value)));
}

/// PostgreSQL prunes partitions when the executor starts, even for a scan that will not run. An unpartitioned table raises no error then.
fn may_fail_early(root: Planner, key_value: NodeRef) -> bool {
    let may_be_skipped = root.hasPseudoConstantQuals || !root.parent_root.is_null();
    may_be_skipped && Hoisting(&in_whole_query).may_fail(key_value)
}

/// Whether a relation is a range or list partition below a table of the query, whose scan includes the other nodes already.
fn is_expanded_partition(root: Planner, rel: PlannerRel) -> bool {
    rel.is_member()
        && root.append_link(rel).and_then(|link| link.parent_reloid.valid()).and_then(Distribution::of).is_some()
}

fn conditions(restrictions: impl IntoIterator<Item = Ref<RestrictInfo>>) -> Vec<NodeRef> {
    restrictions.into_iter().filter(|restriction| !restriction.pseudoconstant).map(Ref::condition).collect()
}

/// The attribute numbers that expressions use of a relation.
pub fn used_columns<'a>(rel: PlannerRel, expressions: impl IntoIterator<Item = &'a NodeRef>) -> BTreeSet<i16> {
    let mut used = BTreeSet::new();
    for expression in expressions {
        expression.walk(|node| {
            used.extend(node.as_var().filter(|column| column.varno == rel.index()).map(|column| column.varattno))
        });
    }
    used
}

impl Table {
    fn deparser(&self) -> Deparser {
        let rel = self.rel;
        let mut deparser = Deparser::new(self.root, relids!(rel.relids));
        deparser.has_system_columns = self.is_unsharded();
        deparser
    }

    fn is_unsharded(&self) -> bool {
        unsharded::is(self.root.entry(self.rel).relid)
    }

    fn open(&self) -> OpenRel {
        OpenRel::table(self.root.entry(self.rel).relid, LockMode::NoLock)
    }

    /// The unsorted scan, then the sorted ones. `scale` is the number of all shards for each local one.
    fn scan_paths(&self, key_filter: Option<KeyFilter>, shards: f64, local_shards: f64, scale: f64) -> Vec<Ref<Path>> {
        let Self { root, rel, key, .. } = *self;
        let (deparser, has_single_key) = (self.deparser(), key_filter.is_some_and(|filter| !filter.is_array));
        let mut unshipped = conditions(rel.restrictions());
        unshipped.retain(|condition| !deparser.is_shippable(*condition));
        let has_local_filter = !unshipped.is_empty();
        let locking =
            row_locks::prepare(root, rel, has_single_key, has_local_filter || has_row_locations(root.query()));
        // PostgreSQL would do this right after the hook.
        root.add_gather_paths(rel);
        let is_condensed = root.query().is_grouped() || !root.query().distinctClause.is_null();
        if (!root.is_covered_by(rel) || is_condensed) && join_inputs::is_shippable(root, rel) {
            let local = relation::local_copy(rel);
            local.adopt_paths();
            let keys = vec![KeyColumn { relation: rel.index(), column: key.column, key }];
            let sharding = Some(Sharding { group: self.group.clone(), table: root.entry(rel).relid, keys, key_filter });
            Annotation::Shipped(Rc::new(ShippedRel { local, sharding, ..ShippedRel::of_base_rel(root, rel) }))
                .attach(rel);
        }
        let usable = rel
            .paths()
            .into_iter()
            .filter(|path| !rel.is_dummy() && path.required_outer().is_subset(relids!(rel.lateral_relids)));
        let local = usable.min_by(|one, other| one.total_cost.total_cmp(&other.total_cost));
        estimate::set_table_size(root, rel, local, if has_single_key { 1.0 } else { scale });
        let mut path = ScanPath::new(rel, local);
        if has_single_key && shards > 0.0 {
            path.total_cost = (local.map_or(0.0, |local| local.total_cost)
                + (shards - local_shards) * estimate::lookup_cost())
                / shards;
        } else {
            let fetched = (rel.rows / root.selectivity(unshipped).max(1e-9)).min(rel.tuples);
            path.total_cost += estimate::transfer_cost((fetched - rel.rows).max(0.0));
        }
        path.parameterization = root.parameterization(rel, relids!(rel.lateral_relids));
        let sorted = self.sorted_paths(path, if has_single_key { 1.0 } else { scale }, has_local_filter);
        let build = |(path, order): (ScanPath, Option<Order>)| {
            let table = self.clone();
            path.build(move |chosen| table.plan(chosen, locking, order.as_ref()))
        };
        [(path, None)]
            .into_iter()
            .chain(sorted.into_iter().map(|(path, order)| (path, Some(order))))
            .map(build)
            .collect()
    }

    fn sorted_paths(&self, unsorted: ScanPath, nodes: f64, has_local_filter: bool) -> Vec<(ScanPath, Order)> {
        let (root, rel, deparser) = (self.root, self.rel, self.deparser());
        let is_lookup = |condition| deparser.varies_per_outer_row(condition) && deparser.is_shippable(condition);
        // Each batch would draw another sample. A scan that is repeated for outer rows has its lookup cache instead.
        if !rel.is_base()
            || !root.entry(rel).tablesample.is_null()
            || !self.system_columns().is_empty()
            || conditions(rel.restrictions()).into_iter().any(is_lookup)
        {
            return Vec::new();
        }
        let local = if rel.is_dummy() { Vec::new() } else { rel.paths() };
        let (tables, has_policies) = (relids!(rel.relids), self.open().rel().has_policies());
        sorted_scan::Input { root, unsorted, tables, local, nodes, has_local_filter, has_policies }.paths()
    }

    /// Looks up rows on all nodes as a parameterised path does here, so that a join with few rows does not fetch the table.
    fn lookup_path(&self, local: Ref<Path>, local_shards: f64, scale: f64) -> Option<Ref<Path>> {
        let Self { root, rel, .. } = *self;
        let needs = field!(local.param_info)?;
        let deparser = self.deparser().with_outer(local.required_outer());
        let join_conditions = conditions(items!(needs.ppi_clauses, RestrictInfo));
        let is_plain = rel.is_base() && rel.lateral_relids.is_null() && root.entry(rel).tablesample.is_null();
        if !is_plain
            || join_conditions.is_empty()
            || !join_conditions.iter().all(|condition| deparser.is_shippable(*condition))
        {
            return None;
        }
        let (rows, startup_cost) = match deparser.key_filter(&self.key, rel.index(), &join_conditions) {
            Some(filter) if !filter.is_array => {
                (needs.ppi_rows, local.total_cost / local_shards.max(1.0) + estimate::lookup_cost())
            }
            _ => (needs.ppi_rows * scale, local.total_cost + scale * estimate::lookup_cost()),
        };
        let (total_cost, parameterization) = (startup_cost + estimate::transfer_cost(rows), Some(needs));
        let path = ScanPath {
            rows: rows.min(rel.rows),
            startup_cost,
            total_cost,
            parameterization,
            ..ScanPath::new(rel, (!self.is_unsharded()).then_some(local))
        };
        let (table, locking) = (self.clone(), row_locks::in_join(root, rel));
        Some(path.build(move |chosen| table.plan(chosen, locking, None)))
    }

    fn plan(
        &self,
        Chosen { root, rel, path, outputs, conditions }: Chosen,
        locking: Option<Locking>,
        order: Option<&Order>,
    ) -> Scan {
        let table = self.open();
        let mut deparser = self.deparser().with_outer(if rel.lateral_relids.is_null() {
            path.required_outer()
        } else {
            Default::default()
        });
        let sample = self.sample(&mut deparser).unwrap_or_default();
        let (shippable, mut filter): (Vec<_>, Vec<_>) =
            conditions.iter().copied().partition(|condition| deparser.is_shippable(*condition));
        let (per_row, fixed): (Vec<_>, Vec<_>) =
            shippable.into_iter().partition(|condition| deparser.varies_per_outer_row(*condition));
        let (mut shipped, fixed_parameters) = (deparser.split(&fixed).0, deparser.parameters.len());
        shipped.extend(deparser.split(&per_row).0);
        let condition_parameters = deparser.parameters.len();
        let key_filter = deparser.key_filter(&self.key, rel.index(), &conditions);
        let (mut tail, row_limit) = match root.row_mark(rel) {
            Some(mark) if locking == Some(Locking::Immediate) => (locking_clause(mark), None),
            _ if filter.is_empty() && order.is_none() => {
                limit_pushdown::of_rows(root, rel, &mut deparser).unwrap_or_default()
            }
            _ => Default::default(),
        };
        let fetches_system_columns = self.fetches_system_columns(locking).or_raise();
        let may_switch = tail.is_empty() && sample.is_empty() && locking.is_none() && !fetches_system_columns;
        let lookup_keys = bulk_fetch::keys(rel, if may_switch { &per_row } else { &[] }, &deparser.parameters);
        if !lookup_keys.is_empty() {
            // First, because the other conditions may have side effects.
            filter.splice(..0, per_row);
        }
        let used = used_columns(rel, outputs.iter().chain(&filter));
        let columns = table.rel().descriptor().attributes().iter();
        let columns: Vec<_> = columns
            .filter(|column| !column.attisdropped && (used.contains(&0) || used.contains(&column.attnum)))
            .collect();
        let mut names: Vec<_> = columns.iter().map(|column| table.rel().sql_column(column.attnum)).collect();
        let mut numbers = Vec::from_iter(columns.iter().map(|column| column.attnum));
        let scan_columns = fetches_system_columns.then(|| {
            let (scanned, sql) = unsharded_scan::columns(rel, table.rel(), outputs.iter().chain(&filter));
            (names, numbers) = (sql, Vec::from_iter(1..=scanned.len() as i16));
            scanned
        });
        if locking.is_some_and(Locking::needs_row_ids) {
            names.extend(["tableoid".into(), "ctid".into()]);
        }
        let order = order.map(|order| {
            let (clause, order) = order
                .deparse(&mut names, &mut deparser)
                .unwrap_or_else(|| OrochiError::Internal("could not deparse a sort key".into()).raise());
            tail = clause;
            order
        });
        let is_cached = key_filter.is_some_and(|filter| !filter.is_array) || deparser.is_repeated();
        let is_plain =
            root.only_reads() && filter.is_empty() && sample.is_empty() && !limit_pushdown::may_stop_early(root);
        if is_plain && !is_cached && tail.is_empty() && !fetches_system_columns {
            let columns = columns.iter().map(|column| construct::column(rel.index(), column).node());
            tail = deduplication::clause(root, rel, &columns.collect::<Vec<_>>()).unwrap_or_default();
        }
        let is_search = !is_cached && !shipped.is_empty() && rel.rows < MAX_BUFFERED_ROWS;
        let from = format!("{} AS {}{sample}", unsharded_scan::name(root.entry(rel)), template::alias(1));
        let select =
            |conditions| format!("SELECT {} FROM {from}{}", names.join(", "), select::conjunction("WHERE", conditions));
        let bulk = (!lookup_keys.is_empty()).then(|| {
            let rows = if path.param_info.is_null() { rel.tuples * root.selectivity(fixed.clone()) } else { rel.rows };
            bulk_fetch::plan(rel, select(&shipped[..fixed.len()]), fixed_parameters, lookup_keys, rows)
        });
        let recheck = locking.is_some_and(Locking::needs_row_ids).then(|| RowFetch {
            template: select(&shipped) + if shipped.is_empty() { " WHERE " } else { " AND " },
            parameters: condition_parameters,
        });
        let query = RemoteQuery {
            template: select(&shipped) + &tail,
            bulk: bulk.flatten(),
            columns: numbers.into_iter().map(|number| (number, ColumnFormat::Value)).collect(),
            table: table.rel().oid(),
            group: self.group.clone(),
            reader: root.reader(rel),
            includes_coordinator: order.is_some() || is_plain && (is_search || !tail.is_empty()),
            is_cached,
            may_write: locking.is_some_and(|locking| locking != Locking::Reference) || table.rel().has_policies(),
            locking,
            recheck,
            parameters: deparser.parameters,
            key_filter,
            row_limit,
            order,
            ..RemoteQuery::default()
        };
        Scan { query, columns: scan_columns, filter }
    }

    /// The TABLESAMPLE clause, which may be empty; `None` if it is not shippable.
    fn sample(&self, deparser: &mut Deparser) -> Option<String> {
        let entry = self.root.entry(self.rel);
        let Some(sample) = field!(entry.tablesample) else { return Some(String::new()) };
        // A method such as SYSTEM_ROWS would apply its limit to each shard.
        let is_supported = catalog::is_builtin(sample.tsmhandler)
            || self.is_unsharded() && shippable::is_on_all_nodes(Catalog::Function.object(sample.tsmhandler));
        // SAFETY: a `regproc` is an OID.
        let name = || unsafe { text_io::output(BuiltinType::Regproc.oid(), sample.tsmhandler.into()) };
        let method = is_supported.then(|| server::with_system_names(name))?;
        let mut clause =
            format!(" TABLESAMPLE {method} ({})", deparser.deparse_all(&children!(sample.args))?.join(", "));
        if let Some(seed) = child!(sample.repeatable) {
            clause += &format!(" REPEATABLE ({})", deparser.deparse(seed)?);
        }
        Some(clause)
    }

    fn check(&self) -> Result<(), OrochiError> {
        let refuse = |what: &str, hint| {
            Err(OrochiError::Unsupported {
                what: format!("cannot read {what} of distributed table \"{}\"", self.open().rel().name()),
                hint: Some(hint),
            })
        };
        if !table_scope::is_encoding_supported() {
            return refuse("rows", "Create the database with ENCODING 'UTF8' on every node.");
        }
        if self.sample(&mut self.deparser()).is_none() {
            return refuse(
                "this kind of sample",
                "Use TABLESAMPLE SYSTEM or BERNOULLI, with arguments that do not depend on other rows.",
            );
        }
        if !self.is_unsharded() && !self.system_columns().is_empty() && !has_row_locations(self.root.query()) {
            return refuse("system columns", "Rows on different nodes may have the same ctid. Use the table's key.");
        }
        Ok(())
    }

    /// Whether the scan needs a row type of its own for system columns. Rows that are locked later have the table's, and carry only their ctid.
    fn fetches_system_columns(&self, locking: Option<Locking>) -> Result<bool, OrochiError> {
        let used = self.system_columns();
        if !locking.is_some_and(Locking::needs_row_ids) {
            return Ok(!used.is_empty());
        }
        if used.iter().all(|column| i32::from(*column) == pg_sys::SelfItemPointerAttributeNumber) {
            return Ok(false);
        }
        Err(OrochiError::Unsupported {
            what: format!(
                "cannot read system columns of table \"{}\" while the coordinator locks its rows",
                self.open().rel().name()
            ),
            hint: Some("Lock the rows first, and read the columns in a separate query."),
        })
    }

    /// The system columns that the query uses.
    fn system_columns(&self) -> Vec<i16> {
        let mut expressions = conditions(self.rel.restrictions());
        let query = self.root.query();
        // A row mark adds ctid and tableoid to the relation's target, for the local shards.
        match self.root.row_mark(self.rel) {
            Some(_) => expressions.extend(query.outputs().map(Ref::value).chain(child!(query.returningList))),
            None => expressions.extend(self.rel.target().expressions()),
        }
        used_columns(self.rel, &expressions).into_iter().filter(|column| *column < 0).collect()
    }
}

/// Whether the conditions contradict each other. A relation is also a dummy if no matching shard is local.
fn is_excluded(root: Planner, rel: PlannerRel) -> bool {
    rel.is_dummy() && root.has_contradictory_quals(rel)
}

// PRIVATE: [planner] Hides a table's `part_scheme` until all paths exist, to prevent partitionwise joins and
// aggregation.
// Check: `IS_PARTITIONED_REL`, `make_partition_pruneinfo`.
/// PostgreSQL would join and aggregate partition by partition, and would miss those on other nodes. With `is_final`, it does not prune
/// them at run time either.
fn hide_partitioning(root: Planner, rel: PlannerRel, is_final: bool) {
    /// Removes the entry when the planner's memory is freed after an error.
    struct Registered(PlannerRel);
    impl Drop for Registered {
        fn drop(&mut self) {
            HIDDEN.with_borrow_mut(|hidden| hidden.retain(|(_, rel, _)| *rel != self.0));
        }
    }
    if !is_final {
        ContextOwned::bind(Registered(rel));
        HIDDEN.with_borrow_mut(|hidden| hidden.push((root, rel, field!(rel.part_scheme))));
    }
    set!(rel, consider_partitionwise_join = false, part_scheme = Nil);
}

/// Lets parameters prune the local shards at run time. To be called when all paths of a query level exist.
pub fn restore_partition_pruning(root: Planner) {
    HIDDEN.with_borrow_mut(|hidden| {
        for (_, rel, scheme) in hidden.extract_if(.., |(owner, ..)| *owner == root) {
            set!(rel, part_scheme = scheme);
        }
    });
}

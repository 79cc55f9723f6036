//! Decides before a hypertable is expanded whether it gets an OrderedChunkScan, which is then its only path.

use super::node;
use super::plan::{Plan, domain, expected_span};
use crate::cluster::metadata::part;
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource};
use crate::hypertable::definition::{Definition, TimeColumn};
use crate::hypertable::scans::{self, Allowed};
use crate::hypertable::span::Span;
use crate::pg::catalog::{RelKind, types};
use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
use crate::pg::node::partitions::estimate_size;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{
    Nil, NodeList, NodeRef, Planner, PlannerRel, Ref, View, child, children, construct, copy_with, costs, field, items,
    nodes, relids, set,
};
use crate::pg::pg_sys::{
    CustomScan, Oid, ParamKind, PlannedStmt, PlannerInfo, Query, RelOptInfo, SortGroupClause, Var,
};
use crate::pg::storage::locks::lock_relation;
use crate::pg::{LockMode, OpenRel, Rel, partition};

static PATH_TYPE: PathType<Chunks> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// A larger LIMIT takes longer than planning all chunks.
const MAX_LIMIT: f64 = 100_000.0;
/// With fewer chunks in each shard, the first time range has too many of all chunks.
const MIN_RANGES: usize = 4;
/// The smallest first fetch, if more rows than the LIMIT may be needed.
const MIN_FETCH: f64 = 64.0;
const SAMPLED_CHUNKS: usize = 4;
/// Planning one range, and sorting and returning one row, in units of `cpu_tuple_cost`.
const STARTUP_COST: f64 = 1000.0;
const ROW_COST: f64 = 5.0;
/// Several times the cost of planning a chunk.
const REPLANNING_COST: f64 = 100.0;

/// Whether a statement may join a partitioned table below a LIMIT. Ignores subquery expressions, and raises nothing.
pub fn may_be_joined(statement: Ref<Query>) -> bool {
    fn any_level(query: Ref<Query>, test: fn(Ref<Query>) -> bool) -> bool {
        let ctes = items!(query.cteList, CommonTableExpr).filter_map(|cte| child!(cte.ctequery)?.as_query());
        let mut below = query.entries().filter_map(|entry| field!(entry.subquery)).chain(ctes);
        test(query) || !stack::is_too_deep() && below.any(|query| any_level(query, test))
    }
    any_level(statement, |query| query.entries().any(|entry| entry.relation_kind() == RelKind::PARTITIONED_TABLE))
        && any_level(statement, |query| query.has_limit())
}

/// Whether a join reads so many rows that a plan with all chunks could be faster. Raises nothing.
pub fn is_worth_replanning(plan: Ref<PlannedStmt>) -> bool {
    let chunks: f64 = plan_notes::values(plan, Note::UnplannedChunks).map(f64::from).sum();
    chunks > 0.0 && field!(plan.planTree).is_some_and(|top| top.total_cost > chunks * REPLANNING_COST)
}

/// The first key of ORDER BY.
struct SortKey {
    clause: Ref<SortGroupClause>,
    column: Ref<Var>,
    descending: bool,
}

impl SortKey {
    /// `None` unless it is a column of the table, in its default order or the reverse.
    fn of(root: Planner, rel: PlannerRel) -> Option<Self> {
        let query = root.query();
        let clause = items!(query.sortClause, SortGroupClause).next()?;
        let column = query.target_of(clause)?.value().as_var().filter(|column| column.varno == rel.index())?;
        let (less, greater) = types::ordering_operators(column.vartype);
        [less, greater].contains(&clause.sortop).then(|| Self { clause, column, descending: clause.sortop == greater })
    }
}

/// Keeps the planner from expanding a hypertable of which only the first or last rows are needed.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn consider(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    if rel.is_base() && rel.nparts > 0 && stops_early(root) && is_suitable(root, rel) == Some(true) {
        let entry = root.entry(rel);
        entry.set_covered_tables([entry.relid]);
        // PRIVATE: [planner] Clears `inh` while a table's `RelOptInfo` is built, so that it is not expanded.
        // Check: `add_other_rels_to_query`, `set_rel_size`.
        set!(entry, inh = false);
    }
}

fn stops_early(root: Planner) -> bool {
    let query = root.query();
    (1.0..=MAX_LIMIT).contains(&root.tuple_fraction)
        && !query.is_grouped()
        && !root.hasHavingQual
        && !query.hasWindowFuncs
        && query.distinctClause.is_null()
}

fn is_suitable(root: Planner, rel: PlannerRel) -> Option<bool> {
    let (query, entry, key) = (root.query(), root.entry(rel), SortKey::of(root, rel)?);
    let (from, mut tables, mut conditions) = (child!(query.jointree)?, Vec::new(), Vec::new());
    from.walk(|node| match node.view() {
        View::FromExpr(from) => conditions.extend(children!(from.quals)),
        View::JoinExpr(join) => conditions.extend(children!(join.quals)),
        _ => tables.extend(node.as_table_ref().and_then(|table| query.entry(table.rtindex))),
    });
    let threshold =
        scans::threshold(root, rel, if tables.len() > 1 { Allowed::OrderedInJoins } else { Allowed::Ordered })?;
    let table = OpenRel::table(entry.relid, LockMode::NoLock);
    let time = TimeColumn::of(table.rel()).filter(|time| time.number == key.column.varattno)?;
    domain(time.kind)?;
    // The planner may merge the sides of a self-join. A range query would not apply policies before other conditions.
    let is_plain = tables.iter().filter(|other| other.relid == entry.relid).count() == 1
        && entry.securityQuals.is_null()
        && table.rel().column_is_required(time.number);
    if !is_plain || !is_self_contained(root, rel, from) {
        return None;
    }
    let (parent, parents) =
        if time.in_shards { (*root.partitions(rel).first()?, rel.nparts as usize) } else { (entry.relid, 1) };
    let ranges = chunks_within(parent, time, expected_span(root, rel.index(), time, &conditions)).len();
    let has_default = root.partitions(rel).len() < rel.nparts as usize;
    Some(ranges >= MIN_RANGES && ranges * parents >= threshold && !has_default && Definition::of(table.rel()).is_some())
}

/// Whether only ordinary columns are used, and a separate query can evaluate the conditions, also repeatedly.
fn is_self_contained(root: Planner, rel: PlannerRel, from: NodeRef) -> bool {
    let mut needs_outer_plan = |node: NodeRef| match node.view() {
        View::Param(parameter) => parameter.paramkind != ParamKind::PARAM_EXTERN,
        View::PlaceHolderVar(_) | View::SubPlan(_) => true,
        _ => false,
    };
    let mut columns =
        child!(root.processed_tlist).into_iter().chain([from]).flat_map(|node| node.column_numbers(rel.relid));
    !root.hasLateralRTEs
        && !from.contains(&mut needs_outer_plan)
        && !from.is_volatile()
        && columns.all(|column| column > 0)
}

/// The chunks of a hypertable or shard that overlap a span.
fn chunks_within(parent: Oid, time: TimeColumn, span: Span) -> Vec<Oid> {
    let parent = OpenRel::table(parent, LockMode::AccessShare);
    if TimeColumn::of(parent.rel()).is_none_or(|own| own.in_shards || own.kind != time.kind) {
        return Vec::new();
    }
    let overlaps = |range: &partition::Range| {
        let common = time.span(range.first, range.next).and(span);
        common.first <= common.last
    };
    partition::ranges(parent.rel()).into_iter().filter(overlaps).map(|range| range.partition).collect()
}

/// Gives a table that [`consider`] has chosen its path. The planner has taken it to be empty.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn set_paths(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let entry = root.entry(rel);
    let table = OpenRel::table(entry.relid, LockMode::NoLock);
    let Some((key, time)) = SortKey::of(root, rel).zip(TimeColumn::of(table.rel())) else {
        OrochiError::Internal("OrderedChunkScan has no sort key".into()).raise()
    };
    let (conditions, mut chunks) = (nodes!(rel.baserestrictinfo).actual_clauses().to_vec(), root.prune(rel));
    let is_empty = chunks.is_empty();
    if time.in_shards {
        let span = expected_span(root, rel.index(), time, &conditions);
        chunks = chunks.into_iter().flat_map(|shard| chunks_within(shard, time, span)).collect();
    }
    chunks.iter().for_each(|chunk| lock_relation(*chunk, LockMode::AccessShare));
    let (tuples, rows) = sample(root, rel, table.rel(), &chunks, &conditions);
    entry.set_covered_tables([]);
    // PRIVATE: [planner] Sets `inh` again for a table that was not expanded.
    // Check: Its later readers, such as `examine_simple_variable`.
    set!(entry, inh = true);
    if is_empty {
        return;
    }
    root.set_table_size(rel, tuples);
    rel.set_rows(rows.unwrap_or(rel.rows));
    if relids!(root.all_baserels).only().is_none() {
        plan_notes::record(root, Note::UnplannedChunks, chunks.len() as u32);
    }
    rel.forbid_parallelism();
    let path = PATH_TYPE.create(rel, &[], Chunks(NodeList::of_oids(chunks)));
    let startup = STARTUP_COST * costs::cpu_tuple_cost();
    let total = startup + tuples * costs::cpu_operator_cost() + rel.rows * ROW_COST * costs::cpu_tuple_cost();
    set!(path, base.custom_private = plan(root, rel, table.rel(), &key, &conditions).encode());
    set!(
        path.header(),
        rows = rel.rows,
        startup_cost = startup,
        total_cost = total,
        pathkeys = pathkeys(root, rel, &key)
    );
    rel.set_paths([path.header()], []);
}

/// Estimates all rows of the chunks and, if any sampled chunk has the table's column numbers, those that meet the conditions.
fn sample(root: Planner, rel: PlannerRel, table: Rel, chunks: &[Oid], conditions: &[NodeRef]) -> (f64, Option<f64>) {
    let (step, mut sizes, mut matches) = (chunks.len().div_ceil(SAMPLED_CHUNKS).max(1), Vec::new(), Vec::new());
    let names = table.descriptor().attributes().iter().map(|column| column.attname.data);
    for chunk in chunks.iter().skip(step / 2).step_by(step).filter_map(|chunk| OpenRel::locked(*chunk)) {
        sizes.push(estimate_size(chunk.rel()).1.max(0.0));
        if chunk.rel().descriptor().attributes().iter().map(|column| column.attname.data).eq(names.clone()) {
            matches.push(root.rows_in(rel, chunk.rel(), conditions));
        }
    }
    let total =
        |rows: Vec<f64>| (!rows.is_empty()).then(|| rows.iter().sum::<f64>() * chunks.len() as f64 / rows.len() as f64);
    (total(sizes).unwrap_or(0.0), total(matches))
}

/// Empty if the key is constant, or is the column after an outer join has nulled it.
fn pathkeys(root: Planner, rel: PlannerRel, key: &SortKey) -> NodeList {
    let is_own = root.relids_of(key.column.node()).equals(relids!(rel.relids));
    if is_own { root.pathkeys(NodeList::of([key.clause]), nodes!(root.processed_tlist)) } else { NodeList::EMPTY }
}

fn plan(root: Planner, rel: PlannerRel, table: Rel, key: &SortKey, conditions: &[NodeRef]) -> Plan {
    let (outer, target, time) = (root.query(), rel.target(), key.column.varattno);
    let conditions = conditions.iter().map(|condition| condition.copy()).inspect(|copy| copy.renumber(rel.index(), 1));
    let query = outer.select_from_table(root.entry(rel), conditions);
    for entry in query.entries() {
        let columns = field!(entry.eref).map_or_else(Vec::new, |names| children!(names.colnames));
        set!(entry, alias = Nil, eref = construct::alias(part::HERE, columns));
    }
    let used = child!(target.exprs).into_iter().flat_map(|values| values.column_numbers(rel.relid));
    let column = |number: i16| construct::column(1, &table.descriptor().attributes()[number as usize - 1]).node();
    let outputs = construct::target_list([time].into_iter().chain(used.filter(|number| *number != time)).map(column));
    // Time is never null, and indexes mostly have the default order of nulls.
    set!(query, targetList = outputs, sortClause = [copy_with!(key.clause, nulls_first = key.descending)]);
    query.outputs().take(1).for_each(|output| set!(output, ressortgroupref = key.clause.tleSortGroupRef));
    let is_limit_final = (1.0..=MAX_LIMIT).contains(&root.limit_tuples)
        && relids!(root.all_baserels).only().is_some()
        && nodes!(outer.sortClause).len() == 1
        && !outer.has_ties()
        && child!(outer.limitCount).into_iter().chain(child!(outer.limitOffset)).all(|rows| rows.as_const().is_some());
    let limit = if is_limit_final { root.limit_tuples } else { MIN_FETCH.max(2.0 * root.tuple_fraction) };
    Plan { query, descending: key.descending, limit: limit as i32, is_limit_final }
}

/// The OIDs of the chunks that a path may read.
#[derive(Clone, Copy)]
struct Chunks(NodeList);

impl Payload for Chunks {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { root, rel, clauses, .. }: PlanSource) {
        // The expressions are there for EXPLAIN and the plan's dependencies.
        set!(scan, scan.scanrelid = rel.relid, custom_exprs = clauses.actual_clauses());
        root.depend_on_partitions(self.0.oids());
    }
}

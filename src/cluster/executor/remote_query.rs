//! What the planner tells the executor about a query for other nodes.

use super::exchange;
use super::newest_chunks::NewestChunks;
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::metadata::part;
use crate::cluster::metadata::shard_pruning::{DistributionKey, KeyFilter, Shards, shard_count};
use crate::cluster::planner::deparse::template;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeList, NodeRef, Ref, build, children, field};
use crate::pg::pg_sys::{self, AttrNumber, CustomScan, Datum, List, Oid, PlanRowMark, Query, TargetEntry};
use serde::{Deserialize, Serialize};

/// How a node sends a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColumnFormat {
    /// As the text of its type.
    Value,
    /// The state of `sum` or `avg` of bigint, as a count and a sum.
    IntegerSum,
    /// The same for numeric.
    NumericSum,
}

impl ColumnFormat {
    /// The number of result columns that it takes.
    pub fn width(self) -> usize {
        if self == Self::Value { 1 } else { 2 }
    }
}

/// When rows are locked on other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Locking {
    /// By the query that fetches them, because all of them are in the result.
    Immediate,
    /// One by one, after a LIMIT or a filter on the coordinator has selected them.
    AfterFilter,
    /// One by one, after a join has selected them.
    AfterJoin,
    /// Never, but they are joined with locked rows, whose recheck has to find them again.
    Reference,
}

impl Locking {
    /// Whether rows are fetched with their shard and ctid.
    pub fn needs_row_ids(self) -> bool {
        self != Self::Immediate
    }
}

/// `FOR UPDATE` and its variants, with a leading space.
pub fn locking_clause(mark: Ref<PlanRowMark>) -> String {
    let strength = match mark.strength {
        pg_sys::LockClauseStrength::LCS_FORKEYSHARE => "KEY SHARE",
        pg_sys::LockClauseStrength::LCS_FORSHARE => "SHARE",
        pg_sys::LockClauseStrength::LCS_FORNOKEYUPDATE => "NO KEY UPDATE",
        _ => "UPDATE",
    };
    let wait_policy = match mark.waitPolicy {
        pg_sys::LockWaitPolicy::LockWaitSkip => " SKIP LOCKED",
        pg_sys::LockWaitPolicy::LockWaitError => " NOWAIT",
        _ => "",
    };
    format!(" FOR {strength}{wait_policy}")
}

/// `column = $parameter`, with the hash function of each side. Parameters are counted from 0.
#[derive(Clone, Serialize, Deserialize)]
pub struct LookupKey {
    pub column: AttrNumber,
    pub column_hash: Oid,
    pub parameter: usize,
    pub parameter_hash: Oid,
    pub collation: Oid,
}

/// A table scan without the conditions that depend on the outer row.
#[derive(Clone, Serialize, Deserialize)]
pub struct BulkFetch {
    pub template: String,
    /// It uses so many of the scan's parameters.
    pub parameters: usize,
    pub keys: Vec<LookupKey>,
    /// Its LIMIT. A result of this size is incomplete.
    pub max_rows: usize,
    pub after_lookups: u64,
}

/// A table scan for a single row, which rechecks the shipped conditions.
#[derive(Clone, Serialize, Deserialize)]
pub struct RowFetch {
    /// It ends where the condition that identifies the row follows.
    pub template: String,
    /// It uses so many of the scan's parameters.
    pub parameters: usize,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct MergeKey {
    /// Its position in the select list, counted from 0. Keys that are not scan columns follow those.
    pub output: usize,
    pub kind: Oid,
    pub operator: Oid,
    pub collation: Oid,
    pub nulls_first: bool,
}

/// The ORDER BY of a query whose rows are fetched in batches and merged.
#[derive(Clone, Serialize, Deserialize)]
pub struct MergeOrder {
    pub keys: Vec<MergeKey>,
    /// In rows per node.
    pub first_batch: u64,
    /// Nodes may answer from a vector index, whose rows can be slightly out of order.
    pub is_approximate: bool,
    /// Every execution under one snapshot finds the same rows, so OFFSET can skip those of earlier batches.
    pub is_repeatable: bool,
}

/// The rows of a child plan, which the query reads from an exchange.
#[derive(Clone, Serialize, Deserialize)]
pub struct ExchangeInput {
    /// Unique within the query.
    pub name: i32,
    /// The column by which they are repartitioned, counted from 0; `None` if they are broadcast.
    pub key: Option<usize>,
}

impl ExchangeInput {
    /// Stands for the ID of the exchange in a template.
    pub fn placeholder(&self) -> String {
        format!("{0}exchange {1}{0}", template::DELIMITER, self.name)
    }

    pub fn bind(&self, template: &str, id: i64) -> String {
        template.replace(&self.placeholder(), &id.to_string())
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RemoteQuery {
    /// The SELECT, as a [`template`].
    pub template: String,
    /// The scan column that each result column goes to.
    pub columns: Vec<(AttrNumber, ColumnFormat)>,
    /// One of its distributed tables, and their co-location group.
    pub table: Oid,
    pub group: String,
    /// The owner of the view through which the tables are read; invalid for the current user.
    pub reader: Oid,
    /// The coordinator runs the same SQL for its own shards, instead of a child plan.
    pub includes_coordinator: bool,
    /// It is a whole query for one node, and has a result even if its key is null.
    pub is_router: bool,
    /// It is short and runs often, so nodes cache its plan.
    pub is_cached: bool,
    /// It locks rows, or row security may call user functions.
    pub may_write: bool,
    pub locking: Option<Locking>,
    pub recheck: Option<RowFetch>,
    pub bulk: Option<BulkFetch>,
    pub order: Option<MergeOrder>,
    pub newest: Option<NewestChunks>,
    /// If there are any, each has a child plan, and `includes_coordinator` is set.
    pub inputs: Vec<ExchangeInput>,
    /// Unless it is empty, nodes return encoded batches of columns with these types, as the query's only column.
    pub batch_types: Vec<String>,
    /// The values of `$1` and the following.
    #[serde(skip)]
    pub parameters: Vec<NodeRef>,
    #[serde(skip)]
    pub key_filter: Option<KeyFilter>,
    /// The LIMIT with which the template ends, if rows are yet to be locked. More rows are needed if many are skipped.
    #[serde(skip)]
    pub row_limit: Option<NodeRef>,
    /// Set if the SQL formats dates or floats. The coordinator plans this query instead when the session has changed its output styles.
    #[serde(skip)]
    pub fallback: Option<Ref<Query>>,
}

/// Which expressions follow the parameters.
#[derive(Serialize, Deserialize)]
struct Layout {
    has_row_limit: bool,
    key_is_array: Option<bool>,
}

impl RemoteQuery {
    /// Nodes run it with the snapshot that they hold for the coordinator's query, or else with a new one.
    pub fn text(&self, version: u64, by_snapshot: bool) -> String {
        let text = template::render(&self.template, |number| part::Aliases { version, by_snapshot }.of(number));
        if self.batch_types.is_empty() { text } else { exchange::sql::batching(&text, &self.batch_types) }
    }

    /// For EXPLAIN, which numbers the exchanges.
    pub fn text_for_display(&self, version: u64) -> String {
        let bound = self.inputs.iter().zip(1..).fold(self.template.clone(), |text, (input, id)| input.bind(&text, id));
        template::render(&bound, |number| part::alias(version, number))
    }

    pub fn has_single_key(&self) -> bool {
        self.key_filter.is_some_and(|filter| !filter.is_array)
    }

    /// # Safety
    /// `value` must be that of the key filter.
    pub unsafe fn shards(&self, value: Option<Datum>, map: &ClusterMap) -> Shards {
        let (Some(key), Some(filter)) = (DistributionKey::of(self.table), self.key_filter) else { return Shards::All };
        // SAFETY: the planner has found the filter for this table's key.
        match unsafe { key.shards(filter, value, shard_count(map, &self.group)) } {
            _ if self.is_router && value.is_none() => Shards::Only([0].into()),
            Shards::All if self.is_router => {
                OrochiError::Internal(format!("could not route a query in group {}", self.group)).raise()
            }
            shards => shards,
        }
    }

    /// Everything that the coordinator evaluates.
    pub fn expressions(&self) -> Vec<NodeRef> {
        self.parameters
            .iter()
            .copied()
            .chain(self.row_limit)
            .chain(self.key_filter.map(|filter| filter.value))
            .collect()
    }

    /// The parameters that other plan nodes set, and on which the result depends.
    pub fn executor_parameters(&self) -> Vec<i32> {
        self.expressions().into_iter().flat_map(executor_parameters).collect()
    }

    /// For `custom_private` and `custom_exprs`, in the current memory context.
    pub fn encode(&self) -> [NodeList; 2] {
        let layout = Layout {
            has_row_limit: self.row_limit.is_some(),
            key_is_array: self.key_filter.map(|filter| filter.is_array),
        };
        let bytes = postcard::to_vec(&(self, layout)).unwrap_or_else(|_| malformed());
        let bytes = build::constant(BuiltinType::Bytea.oid(), bytes);
        [NodeList::of([bytes].into_iter().chain(self.fallback.map(Ref::node))), NodeList::of(self.expressions())]
    }

    fn decode(private: &[NodeRef], mut expressions: Vec<NodeRef>) -> Self {
        let bytes = private.first().and_then(NodeRef::constant_bytes);
        let (query, layout): (Self, Layout) =
            bytes.and_then(|bytes| postcard::from_bytes(bytes).ok()).unwrap_or_else(|| malformed());
        let key_filter =
            layout.key_is_array.and_then(|is_array| Some(KeyFilter { value: expressions.pop()?, is_array }));
        let row_limit = expressions.pop_if(|_| layout.has_row_limit);
        Self {
            parameters: expressions,
            key_filter,
            row_limit,
            fallback: private.get(1).and_then(|node| node.cast()),
            ..query
        }
    }

    /// As one list, for a path or a placeholder.
    pub fn pack(&self) -> NodeList {
        NodeList::of_lists(self.encode())
    }

    pub fn unpack(packed: Option<Ref<List>>) -> Self {
        let part =
            |number| packed.and_then(|packed| packed.member(number)).map_or_else(Vec::new, NodeRef::list_members);
        Self::decode(&part(1), part(2))
    }

    /// That of a finished plan.
    pub fn of_plan(scan: Ref<CustomScan>) -> Self {
        let restore = |value: NodeRef| match field!(scan.custom_scan_tlist) {
            Some(columns) if value.has_columns() => restore_expressions(value, columns),
            _ => value,
        };
        Self::decode(&children!(scan.custom_private), children!(scan.custom_exprs).into_iter().map(restore).collect())
    }
}

/// PostgreSQL replaces an expression that is also a scan column, such as `$1` in GROUP BY, by that column. It has no value before the query is sent.
fn restore_expressions(node: NodeRef, columns: Ref<List>) -> NodeRef {
    let column = node.as_var().and_then(|column| columns.member(column.varattno.into())?.cast::<TargetEntry>());
    column.map_or_else(|| node.map_children(&mut |child| restore_expressions(child, columns)), Ref::value)
}

pub fn executor_parameters(expression: NodeRef) -> Vec<i32> {
    let mut found = Vec::new();
    expression.walk(|node| {
        let parameter = node.as_param().filter(|parameter| parameter.is_exec());
        found.extend(parameter.map(|parameter| parameter.paramid));
    });
    found
}

fn malformed() -> ! {
    OrochiError::Internal("a DistributedScan has a malformed remote query".into()).raise()
}

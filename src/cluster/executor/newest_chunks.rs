//! `ORDER BY time DESC LIMIT n` on a distributed hypertable is tried on its newest chunks first.
//!
//! Planning and locking all chunks costs more than reading a few rows. Nodes therefore get the query with `time >= $cutoff`. If
//! they return `n` rows together, no older row can be in the result. Otherwise it is repeated with more chunks, and finally all.

use crate::partitioning::parts;
use crate::pg::catalog::{BuiltinType, RelKind, types};
use crate::pg::memory::stack;
use crate::pg::node::{EntryKind, JoinKind, NodeRef, Ref, View, child, field, items, nodes};
use crate::pg::pg_sys::{CTEMaterialize, Datum, Oid, Query, Var};
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, partition};
use serde::{Deserialize, Serialize};

/// The chunks per shard that each attempt reads.
const STEPS: [usize; 4] = [1, 2, 8, 64];
/// An attempt reads at most one in so many chunks, which bounds the work that failed ones waste.
const MIN_SAVING: usize = 4;
/// With more rows, reading them outweighs planning.
pub const MAX_ROWS: usize = 10_000;
const DAY: i64 = 86_400_000_000;

#[derive(Clone, Serialize, Deserialize)]
pub struct NewestChunks {
    pub hypertable: Oid,
    /// LIMIT plus OFFSET.
    pub rows: usize,
    /// The remote query with the cutoff as an additional, last parameter.
    pub template: String,
}

/// The cutoffs to try, from the chunks of one local shard. Any values would give the same result.
pub struct Cutoffs {
    column: String,
    pub kind: Oid,
    pub values: Vec<Datum>,
}

impl Cutoffs {
    /// `None` if there are none. All supported types are passed by value.
    pub fn of(hypertable: Oid) -> Option<Self> {
        let shard = *partition::own(OpenRel::table(hypertable, LockMode::AccessShare).rel()).first()?;
        let shard = OpenRel::table(shard, LockMode::AccessShare);
        let column = partition::range_column(shard.rel())?;
        let kind = shard.rel().column_type(column);
        let present = match BuiltinType::of(kind)? {
            BuiltinType::Timestamp | BuiltinType::TimestampTz => state::start_time(),
            BuiltinType::Date => state::start_time() / DAY,
            BuiltinType::Int2 | BuiltinType::Int4 | BuiltinType::Int8 => i64::MAX,
            _ => return None,
        };
        // Chunks that were created ahead of time are probably empty.
        let starts = partition::ranges(shard.rel()).into_iter().rev().filter_map(|range| range.first);
        let starts = Vec::from_iter(starts.filter(|start| (start.value() as i64) <= present));
        let steps = STEPS.into_iter().filter(|chunks| chunks * MIN_SAVING <= starts.len());
        let values = Vec::from_iter(steps.map(|chunks| starts[chunks - 1]));
        (!values.is_empty()).then(|| Self { column: shard.rel().column_name(column), kind, values })
    }
}

/// The first key of ORDER BY, if it is descending.
pub fn sort_key(query: Ref<Query>) -> Option<NodeRef> {
    let clause = items!(query.sortClause, SortGroupClause).next()?;
    let key = query.target_of(clause)?.value();
    (key.as_var().is_some() && clause.sortop == types::ordering_operators(key.result_type()).1).then_some(key)
}

/// The hypertable whose time column a value is, if it is never NULL and a condition on it only removes rows from the result.
pub fn hypertable_of(query: Ref<Query>, value: NodeRef) -> Option<Oid> {
    stack::check_depth();
    let is_projection = !query.is_grouped()
        && !query.hasWindowFuncs
        && !query.hasTargetSRFs
        && query.distinctClause.is_null()
        && query.setOperations.is_null();
    let column = value.as_var().filter(|column| is_projection && column.varlevelsup == 0 && column.varattno > 0)?;
    if !is_preserved(child!(query.jointree)?, column.varno) || is_filtered(query, column) {
        return None;
    }
    let entry = query.entry(column.varno)?;
    let subquery = match entry.kind() {
        EntryKind::Relation if entry.relation_kind() == RelKind::PARTITIONED_TABLE => {
            let cutoffs = (partition::is_by_hash(entry.relid) && parts::is_hypertable(entry.relid))
                .then(|| Cutoffs::of(entry.relid))??;
            let table = OpenRel::table(entry.relid, LockMode::NoLock);
            let is_time = table.rel().column_name(column.varattno) == cutoffs.column;
            return (is_time && table.rel().column_is_required(column.varattno)).then_some(entry.relid);
        }
        EntryKind::Subquery => field!(entry.subquery)?,
        EntryKind::Cte if entry.ctelevelsup == 0 => {
            let cte = query.cte_for(entry)?;
            let is_inlined = cte.cterefcount == 1 && cte.ctematerialized != CTEMaterialize::CTEMaterializeAlways;
            child!(cte.ctequery).filter(|_| is_inlined)?.as_query()?
        }
        _ => return None,
    };
    let output = subquery.outputs().find(|output| output.resno == column.varattno).filter(|_| !subquery.has_limit())?;
    hypertable_of(subquery, output.value())
}

/// Whether an item of FROM contains a table, outside the nullable side of any outer join.
fn is_preserved(item: NodeRef, index: i32) -> bool {
    stack::check_depth();
    match item.view() {
        View::FromExpr(from) => nodes!(from.fromlist).iter().any(|item| is_preserved(item, index)),
        View::JoinExpr(join) => [(child!(join.larg), JoinKind::Left), (child!(join.rarg), JoinKind::Right)]
            .into_iter()
            .any(|(side, kind)| {
                [JoinKind::Inner, kind].contains(&join.kind()) && side.is_some_and(|side| is_preserved(side, index))
            }),
        _ => item.as_table_ref().is_some_and(|table| table.rtindex == index),
    }
}

/// A query with its own time condition prunes chunks already, perhaps the newest ones.
fn is_filtered(query: Ref<Query>, column: Ref<Var>) -> bool {
    query.where_clause().is_some_and(|condition| condition.contains(&mut |node| node.equals(column.node())))
}

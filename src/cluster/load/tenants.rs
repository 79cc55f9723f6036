//! The busiest distribution keys of each co-location group.
//!
//! They are counted for each table, because tables of one group have different privileges, and may hold unrelated keys.

use super::gather::{Gathered, Request};
use super::tables::{self, Table};
use super::window::Counts;
use super::{shards, store};
use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

pub(super) const REQUEST: Request<Answer> = Request { name: "tenants", execute: read_locally };

#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    tenants: Vec<LocalTenant>,
    /// The recent time of all statements on the server's shards, with or without a tenant.
    total_nanoseconds: u64,
}

#[derive(Serialize, Deserialize)]
struct LocalTenant {
    table: String,
    /// As revealing as the key itself.
    key_hash: u64,
    key: String,
    shard: Option<u32>,
    recent: Counts,
}

/// A row of `orochi.stat_tenants`.
#[derive(Serialize)]
pub struct TenantLoad {
    pub colocation_group: String,
    /// `None` if the reader may not see it.
    pub key: Option<String>,
    pub shard: Option<u32>,
    pub node: Option<NodeId>,
    pub tables: Vec<u32>,
    pub table_names: String,
    pub reads: u64,
    pub writes: u64,
    pub exec_time: f64,
    pub share: f64,
}

/// Skips the keys of tables that have been dropped, or distributed in another way.
fn read_locally() -> Answer {
    let names: HashMap<u64, String> =
        tables::all().into_iter().filter_map(|table| Some((table.column_id()?, table.name))).collect();
    let tenants = store::tenants().into_iter().filter_map(|total| {
        Some(LocalTenant {
            table: names.get(&total.tenant.column_id)?.clone(),
            key_hash: total.tenant.key_hash,
            key: total.label,
            shard: total.tenant.shard,
            recent: total.recent,
        })
    });
    let tenants = tenants.collect();
    let total_nanoseconds = shards::read_locally().iter().map(|shard| shard.recent.nanoseconds).sum();
    Answer { tenants, total_nanoseconds }
}

#[derive(Default)]
struct Sum<'a> {
    key: &'a str,
    shard: Option<u32>,
    tables: BTreeMap<u32, &'a Table>,
    recent: Counts,
}

/// The busiest first, with the keys that `reader` may see. The other rows are only for a user who may read all statistics.
pub fn gather(reader: Oid) -> Gathered<TenantLoad> {
    let Gathered { rows: answers, missing } = REQUEST.ask_all();
    let tables = server::as_user(reader, tables::all);
    let by_name: HashMap<&str, &Table> = tables.iter().map(|table| (table.name.as_str(), table)).collect();
    let sees_all_rows = server::has_privileges_of(pg_sys::ROLE_PG_READ_ALL_STATS.into());
    let mut sums = HashMap::<(&str, u64, bool), Sum>::new();
    for local in answers.iter().flat_map(|answer| &answer.tenants) {
        let Some(table) = by_name.get(local.table.as_str()) else { continue };
        if !table.may_read_keys && !sees_all_rows {
            continue;
        }
        let sum = sums.entry((&table.group, local.key_hash, table.may_read_keys)).or_default();
        sum.key = &local.key;
        sum.shard = sum.shard.or(local.shard);
        sum.tables.insert(table.oid, table);
        sum.recent += local.recent;
    }
    let total_time = answers.iter().map(|answer| answer.total_nanoseconds).sum();
    let map = map::current().or_raise();
    let node_of = |group: &str, shard: u32| map.as_ref()?.groups.get(group)?.get(shard as usize).copied();
    let mut rows = Vec::from_iter(sums.into_iter().map(|((group, _, is_visible), sum)| TenantLoad {
        colocation_group: group.into(),
        key: is_visible.then(|| sum.key.into()),
        shard: sum.shard,
        node: sum.shard.and_then(|shard| node_of(group, shard)),
        tables: sum.tables.keys().copied().collect(),
        table_names: tables::describe(sum.tables.into_values()),
        reads: sum.recent.reads,
        writes: sum.recent.writes,
        exec_time: sum.recent.milliseconds(),
        share: sum.recent.share_of(total_time),
    }));
    rows.sort_by(|one, other| other.exec_time.total_cmp(&one.exec_time));
    Gathered { rows, missing }
}

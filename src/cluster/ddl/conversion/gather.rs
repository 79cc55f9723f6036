//! Replaces the shards of all nodes with local storage. The table keeps its OID, and so everything that depends on it.

use super::hypertable;
use super::undistribute::TARGET;
use crate::cluster::ddl::call_propagation;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask};
use crate::cluster::ddl::unsharded::reshape;
use crate::cluster::ddl::utility::storage;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::moves::relocation;
use crate::columnar::write::write_buffer;
use crate::partitioning::obstacles::check_all;
use crate::partitioning::part;
use crate::partitioning::sys::repartition::{self, Strategy};
use crate::pg::catalog::{label, relations::sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::partition;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, compat, spi};
use pgrx::PgSqlErrorCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::ffi::{CStr, CString};

const FUNCTION: &CStr = c"orochi.undistribute_table()";

/// A shard or chunk on some node.
#[derive(Deserialize)]
struct Part {
    /// `None` for this one.
    node: Option<NodeId>,
    oid: u32,
    name: String,
    is_leaf: bool,
    method: Option<String>,
    label: Option<String>,
    shard: Option<u32>,
    suffix: String,
    bounds: Option<[Option<String>; 2]>,
}

impl Part {
    fn copy_to(&self, target: Oid) {
        let _scratch = ScratchContext::enter();
        match self.node {
            // No policy or missing privilege may hide a row.
            Some(node) => server::as_superuser(|| {
                owner_code::confine_table(target, || relocation::fetch_rows(node, &self.name, target))
            }),
            None => relocation::copy_locally(OpenRel::table(self.oid.into(), LockMode::NoLock).rel(), target),
        }
        .or_raise();
    }
}

fn are_columnar<'a>(parts: impl IntoIterator<Item = &'a Part>) -> bool {
    parts.into_iter().all(|part| part.method.as_deref() == Some("columnar"))
}

fn parse<T: DeserializeOwned>(json: Option<String>) -> Vec<T> {
    let invalid = |error| OrochiError::Internal(format!("unexpected list of shards or chunks: {error}"));
    json.map_or(Ok(Vec::new()), |json| serde_json::from_str(&json)).map_err(invalid).or_raise()
}

/// A chunk of the local hypertable, and the positions of the leaves that fill it.
#[derive(Deserialize)]
struct Chunk {
    first: Option<String>,
    next: Option<String>,
    leaves: Vec<usize>,
}

/// The storage of a sharded table that is locked on all nodes.
pub struct Shards {
    table: Oid,
    leaves: Vec<Part>,
    parameters: Option<String>,
}

impl Shards {
    /// Fails unless each shard exists exactly once.
    pub fn find(table: Oid, nodes: Option<&AllNodes>) -> Self {
        const QUERY: &str = include_str!("gather.sql");
        let name = sql_name(table);
        let mut parts: Vec<Part> =
            parse(server::with_portable_text(|| spi::one::<String>(QUERY, &[name.as_str().into()])));
        let parents = parts.iter().filter(|part| !part.is_leaf).map(|part| part.oid.into());
        parents.chain([table]).for_each(|parent| check_all([&reshape::OBJECT_OF_SHARD], parent, 0, &TARGET));
        for link in nodes.into_iter().flat_map(AllNodes::others) {
            let found = parse(ask(link, QUERY, &[CString::new(name.as_str()).ok()]).or_raise().pop());
            parts.extend(found.into_iter().map(|part| Part { node: Some(link.node().id), ..part }));
        }
        let refuse = |sqlstate, detail, hint| {
            let what = format!("cannot make table {name} a local table");
            OrochiError::OperationFailed { what, sqlstate, detail, hint: Some(hint) }.raise()
        };
        let mut numbers = Vec::from_iter(parts.iter().filter_map(|part| part.shard));
        numbers.sort_unstable();
        if !matches!(Distribution::of(table), Some(Distribution::Hash { shards, .. }) if numbers.into_iter().eq(0..shards))
        {
            let detail = "A shard is missing, or exists on several nodes.".into();
            refuse(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, "Check orochi.health().");
        }
        parts.retain(|part| part.is_leaf);
        let is_hypertable = hypertable::is(table);
        if let Some(part) = parts.iter().find(|part| part.method.is_none() || is_hypertable && part.bounds.is_none()) {
            let detail = format!("{} is a foreign table, a default partition or a subpartition.", part.name);
            refuse(PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED, detail, "Detach it first.");
        }
        let parameters = spi::one::<String>(storage::PARAMETERS, &[name.into()])
            .or_else(|| call_propagation::ask(table, storage::PARAMETERS, &[]).pop());
        Self { table, leaves: parts, parameters }
    }

    /// Copies the rows. The table must have lost its label here, and still exist on the other nodes.
    pub fn gather(&self) {
        for leaf in partition::leaves(self.table) {
            write_buffer::flush_table(OpenRel::table(leaf, LockMode::AccessExclusive).rel());
        }
        owner_code::confine_table(self.table, || {
            if hypertable::is(self.table) { self.fill_chunks() } else { self.fill_table() }
        })
    }

    fn fill_table(&self) {
        reshape::absorb_shards(self.table, are_columnar(&self.leaves), self.parameters.as_deref(), FUNCTION);
        self.leaves.iter().filter(|leaf| leaf.node.is_some()).for_each(|leaf| leaf.copy_to(self.table));
    }

    fn fill_chunks(&self) {
        const TIME: &str =
            "SELECT max(objsubid)::int2 FROM pg_seclabel WHERE objoid = $1 AND provider = 'orochi_hypertable'";
        let table = self.table;
        let time: i16 = spi::one(TIME, &[table.into()]).unwrap_or_default();
        let chunks = self.merged_chunks(time);
        let filled: Vec<_> = chunks.iter().map(|chunk| self.fill_chunk(chunk)).collect();
        reshape::drop_shards(table);
        label::set(table, time.into(), label::HYPERTABLE, None);
        repartition::replace_key(table, Strategy::Range, time, FUNCTION);
        chunks.iter().zip(filled).for_each(|(Chunk { first, next, .. }, chunk)| {
            let _scratch = ScratchContext::enter();
            let bounds = hypertable::range([first.as_deref(), next.as_deref()]);
            part::attach(OpenRel::table(table, LockMode::NoLock).rel(), chunk, &bounds)
        })
    }

    fn fill_chunk(&self, chunk: &Chunk) -> Oid {
        let _scratch = ScratchContext::enter();
        let leaves = Vec::from_iter(chunk.leaves.iter().map(|position| &self.leaves[*position]));
        let (open, is_columnar) = (OpenRel::table(self.table, LockMode::NoLock), are_columnar(leaves.iter().copied()));
        let method = if is_columnar { "columnar" } else { "heap" };
        let new = part::create(open.rel(), &open.rel().c_name(), &leaves[0].suffix, Some(method));
        part::inherit_not_valid(self.table, new);
        // With the latest creation time, retention drops no row earlier than before.
        label::set(new, 0, label::HYPERTABLE, leaves.iter().filter_map(|leaf| leaf.label.as_deref()).max());
        leaves.iter().for_each(|leaf| leaf.copy_to(new));
        if is_columnar {
            // Full and sorted stripes, as compress_chunk() leaves them.
            compat::rewrite(new);
        }
        new
    }

    /// Merges overlapping ranges. Shards have different bounds around a change of the chunk interval.
    fn merged_chunks(&self, time: i16) -> Vec<Chunk> {
        const TYPE: &str =
            "SELECT concat(format_type(atttypid, atttypmod), ' COLLATE ' || nullif(attcollation, 0)::regcollation)
            FROM pg_attribute WHERE attrelid = $1 AND attnum = $2";
        let kind = spi::one::<String>(TYPE, &[self.table.into(), time.into()]).unwrap_or_default();
        // A chunk begins where no range is open. At equal times, ends come first.
        let query = format!(
            "WITH edges AS (SELECT leaf - 1 AS leaf, bound, step, row_number() OVER sorted AS place, sum(step) OVER sorted AS open
                FROM json_array_elements($1::json) WITH ORDINALITY l (bounds, leaf), LATERAL (VALUES (bounds ->> 0, 1), (bounds ->> 1, -1)) e (bound, step)
                WINDOW sorted AS (ORDER BY -step * (bound IS NULL)::int, bound::{kind}, step, leaf))
            SELECT json_agg(chunk)::text FROM (
                SELECT min(bound) FILTER (WHERE step = open) AS first, min(bound) FILTER (WHERE open = 0) AS next, array_agg(leaf ORDER BY place) FILTER (WHERE step = 1) AS leaves
                FROM (SELECT *, count(*) FILTER (WHERE step = open) OVER (ORDER BY place) AS number FROM edges) e GROUP BY number ORDER BY number) chunk"
        );
        let bounds = serde_json::json!(Vec::from_iter(self.leaves.iter().map(|leaf| &leaf.bounds)));
        parse(spi::one(&query, &[bounds.to_string().into()]))
    }
}

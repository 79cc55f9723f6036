//! Merges small neighboring chunks (docs/internals/hypertables.md, "Merging chunks").
//!
//! [`plan`] chooses groups of [`source`] chunks, and [`replace`] merges one. The procedures in `merge.sql` commit after each.

mod plan;
mod replace;
mod source;

use super::continuous::storage_or_self;
use super::definition::Definition;
use super::interval_argument::Length;
use super::time_argument;
use crate::audit;
use crate::cluster::ddl::here;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::transport::node_query;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, shmem};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;
use plan::Request;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Chunks that are to become one.
#[derive(Serialize, Deserialize)]
struct Group {
    /// `None` for this node.
    node: Option<NodeId>,
    chunks: Vec<u32>,
}

fn invalid(what: &str, hint: &str) -> OrochiError {
    OrochiError::InvalidOption { what: what.into(), hint: hint.into() }
}

fn parse<T: DeserializeOwned>(text: &str) -> T {
    serde_json::from_str(text)
        .map_err(|_| invalid("invalid chunk merge request", "Call orochi.merge_chunks()."))
        .or_raise()
}

fn open(hypertable: Oid) -> (OpenRel, Definition) {
    if !shmem::is_preloaded() {
        OrochiError::NotPreloaded.raise();
    }
    let open = OpenRel::owned(storage_or_self(hypertable), LockMode::AccessShare);
    let definition = Definition::required(open.rel());
    if Distribution::of(open.rel().oid()).is_some() && map::cluster_version() < Version::V3 {
        let what =
            format!("cannot merge chunks of distributed hypertable \"{}\" before cluster version 3", open.rel().name());
        OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") }.raise();
    }
    (open, definition)
}

/// Checks the user's arguments, and converts them to a [`Request`] that means the same on all nodes.
#[pg_extern(sql = false)]
fn chunk_merge_request(call: Frame) -> String {
    server::forbid_if_read_only(c"orochi.merge_chunks()");
    let missing = |name: &str| invalid(&format!("{name} must not be null"), "Specify a value for this argument.");
    let (_open, definition) = open(call.relation(0).ok_or_else(|| missing("relation")).or_raise());
    let kind = definition.column.kind;
    let older_than = time_argument::tick("older_than", call.given(1), kind).or_raise();
    let interval = Length::of(call.given(2), kind).or_raise().map(|length| length.interval(kind).or_raise());
    let max_bytes = call.value(3).map(|bytes| bytes.value() as i64).filter(|bytes| *bytes > 0);
    let request = Request {
        older_than: older_than.ok_or_else(|| missing("older_than")).or_raise(),
        interval: interval.unwrap_or_else(|| plan::default_interval(&definition)),
        max_bytes: max_bytes
            .ok_or_else(|| invalid("max_size must be positive", "Pass a size such as '256MB'."))
            .or_raise(),
        complete_intervals: call.flag(4, false),
    };
    json!(request).to_string()
}

/// The [`Group`]s for a request.
#[pg_extern(sql = false)]
fn chunks_to_merge(hypertable: RegClass, request: &str, all_nodes: bool) -> SetOfIterator<'static, String> {
    const REMOTE: &str = "SELECT orochi_internal.chunks_to_merge($1, $2, false)";
    let (open, definition) = open(hypertable.0);
    let local = server::with_system_names(|| plan::groups(open.rel(), definition.column, &parse(request)));
    let group = |chunks: Vec<Oid>| Group { node: None, chunks: chunks.into_iter().map(Oid::to_u32).collect() };
    let mut groups = Vec::from_iter(local.into_iter().map(group));
    if all_nodes
        && definition.column.in_shards
        && let Some(map) = map::current().or_raise()
    {
        for node in map.others() {
            let found = node_query::run(&map, node.id, REMOTE, &[&open.rel().sql_name(), request]).or_raise();
            groups.extend(found.iter().map(|group| Group { node: Some(node.id), ..parse(group) }));
        }
    }
    SetOfIterator::new(groups.into_iter().map(|group| json!(group).to_string()))
}

/// Merges one [`Group`]. False if its chunks no longer qualify.
#[pg_extern(sql = false)]
fn merge_chunk_group(hypertable: RegClass, chunk_group: &str) -> bool {
    const REMOTE: &str = "SELECT orochi_internal.merge_chunk_group($1, $2)::pg_catalog.text";
    server::forbid_if_read_only(c"orochi.merge_chunks()");
    let ((open, definition), Group { node, chunks }) = (open(hypertable.0), parse(chunk_group));
    if let Some(node) = node
        && let Some(map) = map::current().or_raise()
    {
        let group = json!(Group { node: None, chunks }).to_string();
        return node_query::run(&map, node, REMOTE, &[&open.rel().sql_name(), &group]).or_raise() == ["true"];
    }
    audit::transactional("merge_chunks", |operation| {
        operation.relation(open.rel().oid());
        let chunks = Vec::from_iter(chunks.into_iter().map(Oid::from));
        let merged = here(|| replace::merge(open.rel(), definition.column, &chunks)).or_raise();
        operation.details(json!({"count": chunks.len(), "chunk": merged.map(sql_name)}));
        if merged.is_none() {
            operation.effect = audit::Effect::None;
        }
        merged.is_some()
    })
}

extension_sql_file!("merge.sql", name = "merge_chunks", requires = ["policies"]);

//! Requests between nodes during shard moves. OIDs are those of the receiving node.

use super::capture::Change;
use super::catalog::Definition;
use super::locking::Scope;
use super::unsharded;
use super::{cold, launch, locking, measurement, progress, replay, staging};
use crate::cluster::ddl::here;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::transport::rpc::{Mode, Rpc, in_parallel};
use crate::columnar::mover::handover::{self, ColdStripe};
use crate::pg::catalog::unsharded::Rows;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Measure,
    StartMover {
        version: u64,
    },
    Progress {
        move_id: u64,
    },

    Begin {
        version: u64,
    },
    AwaitTransactions(Scope),
    CloseGate(Scope),
    Drain {
        #[serde(flatten)]
        scope: Scope,
        within: Duration,
    },
    Lock {
        #[serde(flatten)]
        scope: Scope,
        token: i64,
    },

    /// Creates a shard, or a chunk of one. Returns its OID and name.
    Create {
        table: String,
        shard: Option<u32>,
        definition: Box<Definition>,
    },
    /// Prepares an unsharded table for its rows. Returns the same.
    OpenUnsharded {
        table: String,
    },
    PlaceUnsharded {
        group: String,
        is_here: bool,
    },
    CanImport {
        relation: u32,
        layout: Option<String>,
        object: String,
    },
    Import {
        relation: u32,
        stripe: ColdStripe,
    },
    Upload {
        relation: u32,
        is_frozen: bool,
    },
    BuildIndexes {
        table: String,
        shard: u32,
    },
    Replay {
        relation: u32,
        changes: Vec<Change>,
    },
    AdoptObjects {
        relation: u32,
        groups: Vec<(i64, bool)>,
    },
    Attach {
        table: String,
        shard: u32,
        number: u32,
    },
    Batch(Vec<Request>),
}

impl Request {
    /// Runs requests without answers in one round trip. Each node executes its own in order.
    pub fn run_all(requests: impl IntoIterator<Item = (NodeId, Self)>) -> Result<(), OrochiError> {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        requests.into_iter().for_each(|(node, request)| by_node.entry(node).or_default().push(request));
        let combine =
            |(node, all): (_, Vec<_>)| (node, <[Self; 1]>::try_from(all).map_or_else(Self::Batch, |[only]| only));
        in_parallel::<_, ()>(&BTreeMap::from_iter(by_node.into_iter().map(combine))).map(drop)
    }
}

pub fn check_superuser() -> Result<(), OrochiError> {
    if !server::is_superuser() {
        return Err(OrochiError::Forbidden { what: "must be superuser to move shards".into() });
    }
    Ok(())
}

impl Rpc for Request {
    const CALL: &str = "SELECT orochi_internal.shard_move_request($1)";

    fn mode(&self) -> Mode {
        match self {
            // A session that waits for a move must have no transaction on other nodes.
            Self::Measure | Self::StartMover { .. } | Self::Progress { .. } => Mode::Autocommit,
            _ => Mode::Writing,
        }
    }

    fn since(&self) -> Version {
        if matches!(self, Self::Batch(_)) { Version::V3 } else { Version::V1 }
    }

    fn check_privilege(request: Option<&Self>) -> Result<(), OrochiError> {
        match request {
            Some(Self::Progress { .. }) => Ok(()),
            _ => check_superuser(),
        }
    }

    fn execute(&self) -> Result<serde_json::Value, OrochiError> {
        match self {
            Self::Measure => return Ok(json!(measurement::measure_locally())),
            Self::StartMover { version } => map::awaited(*version).and_then(|_| launch::start())?,
            Self::Progress { move_id } => return Ok(json!(progress::report(*move_id))),
            Self::Begin { version } => locking::begin(*version)?,
            Self::AwaitTransactions(scope) => locking::await_transactions(scope),
            Self::CloseGate(scope) => locking::close_gate(scope),
            Self::Drain { scope, within } => locking::drain(scope, *within)?,
            Self::Lock { scope, token } => locking::lock(scope, *token),
            Self::Create { table, shard, definition } => {
                return Ok(json!(staging::create(table, shard.map(Into::into), definition)?));
            }
            Self::OpenUnsharded { table } => return Ok(json!(unsharded::open_target(table)?)),
            Self::PlaceUnsharded { group, is_here } => unsharded::place(group, Rows::here_if(*is_here))?,
            Self::CanImport { relation, layout, object } => {
                return Ok(json!(cold::can_import((*relation).into(), layout.as_deref(), object)?));
            }
            Self::Import { relation, stripe } => {
                handover::import(OpenRel::table((*relation).into(), LockMode::AccessExclusive).rel(), stripe)?
            }
            Self::Upload { relation, is_frozen } => cold::upload((*relation).into(), *is_frozen),
            Self::BuildIndexes { table, shard } => staging::build_indexes(table, (*shard).into()),
            Self::Replay { relation, changes } => replay::apply((*relation).into(), changes)?,
            Self::AdoptObjects { relation, groups } => cold::adopt((*relation).into(), groups),
            Self::Attach { table, shard, number } => staging::attach(table, (*shard).into(), *number),
            Self::Batch(requests) => {
                for request in requests {
                    let _scratch = ScratchContext::enter();
                    request.execute()?;
                }
            }
        }
        Ok(serde_json::Value::Null)
    }
}

#[pg_extern(sql = false)]
fn shard_move_request(request: &str) -> String {
    let request = Request::accept(request).or_raise();
    here(|| request.execute()).or_raise().to_string()
}

//! Requests between nodes during shard moves. OIDs are those of the receiving node.

use super::capture::Change;
use super::catalog::Definition;
use super::unsharded;
use super::{cold, launch, locking, measurement, progress, replay, staging};
use crate::cluster::connection::{self, Reply};
use crate::cluster::map::{self, NodeId};
use crate::cluster::tables::here;
use crate::columnar::mover::handover::{self, ColdStripe};
use crate::pg::catalog::unsharded::Rows;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ffi::CString;
use std::time::Duration;

const CALL: &str = "SELECT orochi_internal.shard_move_request($1)";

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
    AwaitTransactions {
        group: String,
    },
    CloseGate {
        group: String,
    },
    Drain {
        group: String,
        within: Duration,
    },
    Lock {
        group: String,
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
}

fn invalid(error: serde_json::Error) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("invalid shard move message: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    }
}

impl Request {
    pub fn run(&self, node: NodeId) -> Result<(), OrochiError> {
        self.ask(node)
    }

    pub fn ask<T: DeserializeOwned>(&self, node: NodeId) -> Result<T, OrochiError> {
        self.receive(self.send(node)?)
    }

    /// Runs it on all nodes at once.
    pub fn broadcast(&self, nodes: &[NodeId]) -> Result<(), OrochiError> {
        let mut replies = nodes.iter().map(|node| self.send(*node)).collect::<Result<Vec<_>, _>>()?;
        replies.sort_by_key(Option::is_some);
        replies.into_iter().try_for_each(|reply| self.receive(reply))
    }

    /// `None` for this node.
    fn send(&self, node: NodeId) -> Result<Option<Reply>, OrochiError> {
        if map::current()?.is_none_or(|map| map.me == node) {
            return Ok(None);
        }
        let argument = [CString::new(serde_json::to_string(self).map_err(invalid)?).ok()];
        match self {
            // A session that waits for a move must have no transaction on other nodes.
            Self::Measure | Self::StartMover { .. } | Self::Progress { .. } => {
                connection::to_autocommit(node)?.query_reading(CALL, &argument).map(Some)
            }
            _ => connection::to(node)?.query(CALL, &argument).map(Some),
        }
    }

    fn receive<T: DeserializeOwned>(&self, reply: Option<Reply>) -> Result<T, OrochiError> {
        let Some(reply) = reply else { return serde_json::from_value(self.execute()?).map_err(invalid) };
        let mut json = Vec::new();
        while let Some(answer) = reply.next()? {
            if answer.rows() > 0 {
                json.extend(answer.value(0, 0).unwrap_or_default().to_bytes());
            }
        }
        serde_json::from_slice(&json).map_err(invalid)
    }

    fn execute(&self) -> Result<serde_json::Value, OrochiError> {
        match self {
            Self::Measure => return Ok(json!(measurement::measure_locally())),
            Self::StartMover { version } => map::awaited(*version).and_then(|_| launch::start())?,
            Self::Progress { move_id } => return Ok(json!(progress::report(*move_id))),
            Self::Begin { version } => locking::begin(*version)?,
            Self::AwaitTransactions { group } => locking::await_transactions(group),
            Self::CloseGate { group } => locking::close_gate(group),
            Self::Drain { group, within } => locking::drain(group, *within)?,
            Self::Lock { group, token } => locking::lock(group, *token),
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
        }
        Ok(serde_json::Value::Null)
    }
}

#[pg_extern(sql = false)]
fn shard_move_request(request: &str) -> String {
    let request: Request = serde_json::from_str(request).map_err(invalid).or_raise();
    if !matches!(request, Request::Progress { .. }) && !server::is_superuser() {
        OrochiError::Forbidden { what: "must be superuser to move shards".into() }.raise();
    }
    error_fields::keep(|| here(|| request.execute()).or_raise().to_string())
}

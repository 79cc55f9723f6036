//! `orochi.standby_reads` on the coordinator: decides for each node whether a query reads its standby or its primary.
//!
//! Both have the same snapshot, so a scan that fails on a standby can be repeated on the primary.

use super::poll::Request;
use super::tables::{TableNames, Tables};
use super::transfer::Answer;
use super::{Isolation, Reads, is_shareable, isolation};
use crate::cluster::failover::fence::peers::Peers;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::{self, relay};
use crate::cluster::transport::{self, Link, Servers, StandbyLink};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::node::Command;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

pub struct StandbyReads {
    /// That of the snapshot.
    number: i64,
    nodes: BTreeSet<NodeId>,
    /// What the query reads, or why it is not eligible.
    tables: Result<TableNames, &'static str>,
    /// Chosen by the first scan that needs them.
    servers: RefCell<Option<Servers>>,
    /// Why nodes use their primary.
    reasons: RefCell<BTreeMap<NodeId, String>>,
}

impl StandbyReads {
    /// `None` unless the statement is a query of this backend's own on several nodes.
    pub(super) fn new(reads: &Reads, number: i64) -> Option<Self> {
        let plan = reads.plan.filter(|plan| plan.command() == Command::Select && !plan.hasModifyingCTE)?;
        if reads.nodes.len() + usize::from(reads.here) < 2 || participant::is_active() || relay::is_active() {
            return None;
        }
        let tables = if !is_shareable() {
            Err("the cluster's upgrade is not finalized")
        } else if isolation() == Isolation::Serializable {
            Err("the transaction is SERIALIZABLE")
        } else if reads.scans_may_write || !plan.rowMarks.is_null() {
            Err("the query locks rows or uses row security")
        } else if reads.runs_user_code {
            // Repeating a scan also repeats its inputs.
            Err("the query calls a function that may write")
        } else {
            let mut tables = Tables::of_statement(reads);
            // The queries of functions use the primaries.
            tables.is_open_ended = false;
            Ok(tables.names())
        };
        let (servers, reasons) = Default::default();
        Some(Self { number, nodes: reads.nodes.clone(), tables, servers, reasons })
    }

    /// Only a primary can make this fail.
    pub fn servers(&self) -> Result<Servers, OrochiError> {
        if let Some(servers) = &*self.servers.borrow() {
            return Ok(servers.clone());
        }
        let servers = match &self.tables {
            Ok(tables) => self.begin(tables)?,
            Err(reason) => {
                self.nodes.iter().for_each(|node| self.use_primary(*node, reason));
                Servers::default()
            }
        };
        Ok(self.servers.borrow_mut().insert(servers).clone())
    }

    /// Three rounds, each on all nodes at once: primaries export the snapshot, standbys import it, and primaries confirm that they still hold it.
    fn begin(&self, tables: &TableNames) -> Result<Servers, OrochiError> {
        let (peers, number) = (Peers::read().unwrap_or_default(), self.number);
        let (mut exporting, mut importing, mut confirming) = (Vec::new(), Vec::new(), Vec::new());
        for &node in &self.nodes {
            let primary = transport::to(node)?;
            if let Some(peer) = self.or_primary(node, StandbyLink::choose(&primary, &peers)) {
                primary.start_reading(&Request::Export { number, tables: tables.clone() }.to_sql())?;
                exporting.push((node, primary, peer));
            }
        }
        for (node, primary, peer) in exporting {
            let standby = answer(&primary)?
                .and_then(|snapshot| StandbyLink::begin(&primary, peer, snapshot).map_err(|error| summary(&error)));
            importing.extend(self.or_primary(node, standby).map(|standby| (node, primary, standby)));
        }
        for (node, primary, standby) in importing {
            if self.or_primary(node, standby.await_begin().map_err(|error| summary(&error))).is_some() {
                primary.start_reading(&Request::Confirm(number).to_sql())?;
                confirming.push((node, primary, standby));
            }
        }
        let mut standbys = BTreeMap::new();
        for (node, primary, standby) in confirming {
            standbys.extend(self.or_primary(node, answer(&primary)?).map(|_| (node, standby)));
        }
        counters::add(Counter::StandbyReads, standbys.len() as u64);
        Ok(Servers::new(standbys))
    }

    /// The rest of the query uses the primaries of all nodes. The error may well be the query's own, which each standby would repeat.
    pub fn abandon(&self, error: &OrochiError) {
        let servers = self.servers.replace(Some(Servers::default())).unwrap_or_default();
        servers.close_standbys();
        let reason = format!("a standby failed during the query: {}", summary(error));
        servers.standbys().for_each(|standby| self.use_primary(standby.server().id, &reason));
    }

    fn or_primary<T>(&self, node: NodeId, outcome: Result<T, impl AsRef<str>>) -> Option<T> {
        outcome.inspect_err(|reason| self.use_primary(node, reason.as_ref())).ok()
    }

    fn use_primary(&self, node: NodeId, reason: &str) {
        counters::add(Counter::StandbyReadFallbacks, 1);
        pgrx::debug1!("query reads node {node} on its primary: {reason}");
        self.reasons.borrow_mut().insert(node, reason.into());
    }

    /// For EXPLAIN ANALYZE: where a scan with these servers has read a node.
    pub fn describe(&self, servers: &Servers, node: NodeId) -> Option<String> {
        match servers.standby(node).map(StandbyLink::server) {
            Some(server) => Some(format!("standby {}:{}", server.host, server.port)),
            None => self.reasons.borrow().get(&node).map(|reason| format!("primary ({reason})")),
        }
    }
}

fn answer(primary: &Link) -> Result<Answer, OrochiError> {
    let answer = primary.end()?.and_then(|rows| serde_json::from_slice(rows.value(0, 0)?.to_bytes()).ok());
    answer.ok_or_else(|| OrochiError::Internal(format!("node {} has sent a malformed snapshot", primary.node().id)))
}

/// The message and the first line of the detail.
fn summary(error: &OrochiError) -> String {
    let detail = match error {
        OrochiError::OperationFailed { detail, .. } => Some(detail),
        OrochiError::Reported(report) => report.detail.as_ref(),
        _ => None,
    };
    let line = detail.and_then(|detail| detail.lines().next());
    line.map_or_else(|| error.to_string(), |line| format!("{error}: {}", line.trim_end_matches('.')))
}

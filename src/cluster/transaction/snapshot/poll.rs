//! The messages with which a coordinator has several nodes take their snapshots as of one timestamp. Since cluster version 3.

use super::reader::{Reader, Taken};
use super::tables::{TableNames, Tables};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transaction::commit_order::Timestamp;
use crate::cluster::transport::Link;
use crate::pg::error::OrochiError;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use std::rc::Rc;

/// What a node does with its snapshot.
#[derive(Clone, Serialize, Deserialize)]
pub enum Purpose {
    /// Holds it for fragments, and releases the issuer's snapshots except for `others`.
    Statement {
        number: i64,
        others: Vec<i64>,
    },
    Transaction(Advance),
}

/// How a node treats a transaction snapshot that differs from the new one.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Advance {
    Allowed,
    /// An earlier attempt has failed, so SERIALIZABLE gives up the optimizations for READ ONLY.
    Expected,
    /// It may have been used.
    Forbidden,
}

/// Unless stated otherwise, the answer is a timestamp, or null if the coordinator has to start over.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Asks for the node's clock. If `highest` has that of all other polled nodes, the snapshot is taken at once.
    Open { purpose: Purpose, tables: TableNames, polled: Vec<NodeId>, highest: Option<Timestamp> },
    /// Takes the snapshot that was opened last.
    Take(Timestamp),
    /// Selects a snapshot. Unless it is held, it is taken on this node alone, which may wait for prepared transactions.
    Hold { number: i64, others: Option<Vec<i64>>, waits: bool },
    /// Asks for a held snapshot, with which a standby is to read these tables. Returns an [`Answer`](super::transfer::Answer).
    Export { number: i64, tables: TableNames },
    /// Asks whether the standby may use the snapshot that it has imported. Also returns an answer of that type.
    Confirm(i64),
    /// Releases all held snapshots except these. Has no answer. Since cluster version 4.
    Release { others: Vec<i64> },
}

impl Request {
    pub fn to_sql(&self) -> String {
        let text = BASE64_STANDARD.encode(postcard::to_vec(self).unwrap_or_default());
        format!("SELECT orochi_internal.snapshot_request('{text}')")
    }

    pub fn parse(text: &str) -> Result<Self, OrochiError> {
        let request = BASE64_STANDARD.decode(text).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok());
        request.ok_or_else(|| OrochiError::InvalidOption {
            what: "invalid snapshot request".into(),
            hint: "Install the same version of Orochi on all nodes.".into(),
        })
    }
}

pub fn is_lost_unused(link: &Link) -> bool {
    link.is_unused.get() && !link.is_usable()
}

/// Sends a request on each link, runs `here`, and returns the answers. A lost node that the transaction has not used answers `None`.
pub(super) fn round<T>(
    links: &[Rc<Link>],
    request: impl Fn(&Link) -> Request,
    here: impl FnOnce() -> Result<T, OrochiError>,
) -> Result<(T, Vec<Option<Timestamp>>), OrochiError> {
    let tolerate = |link: &Link, error| if is_lost_unused(link) { Ok(()) } else { Err(error) };
    links
        .iter()
        .try_for_each(|link| link.start_reading(&request(link).to_sql()).or_else(|error| tolerate(link, error)))?;
    let local = here()?;
    let answer = |link: &Rc<Link>| match (!is_lost_unused(link)).then(|| link.end()) {
        Some(Ok(rows)) => Ok(rows.and_then(|rows| Timestamp::parse(rows.value(0, 0)?.to_str().ok()?))),
        Some(Err(error)) => tolerate(link, error).map(|()| None),
        None => Ok(None),
    };
    Ok((local, links.iter().map(answer).collect::<Result<_, _>>()?))
}

/// One attempt, in one round trip for one other node, and in two for more. `local` are the tables that this node reads.
pub fn attempt(
    links: &[Rc<Link>],
    purpose: impl Fn(NodeId) -> Purpose,
    remote: &TableNames,
    local: &Tables,
) -> Result<Option<Taken>, OrochiError> {
    let polled = Vec::from_iter(links.iter().map(|link| link.node().id).chain(map::current()?.map(|map| map.me)));
    let open = |link: &Link, highest| Request::Open {
        purpose: purpose(link.node().id),
        tables: remote.clone(),
        polled: polled.clone(),
        highest,
    };
    let highest = |reader: &Reader, clocks: Vec<Option<Timestamp>>| {
        clocks.into_iter().try_fold(reader.clock, |a, b| Some(a.max(b?)))
    };
    if links.len() <= 1 {
        let reader = Reader::open(local, &polled)?;
        let ((), clocks) = round(links, |link| open(link, Some(reader.clock)), || Ok(()))?;
        return highest(&reader, clocks).map_or(Ok(None), |timestamp| reader.take(local, timestamp));
    }
    let (reader, clocks) = round(links, |link| open(link, None), || Reader::open(local, &polled))?;
    let Some(timestamp) = highest(&reader, clocks) else { return Ok(None) };
    let (taken, answers) = round(links, |_| Request::Take(timestamp), || reader.take(local, timestamp))?;
    Ok(taken.filter(|_| answers.iter().all(Option::is_some)))
}

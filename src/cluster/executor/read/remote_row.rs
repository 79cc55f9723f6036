//! The identity of a row on another node, and the statements that lock it.
//!
//! Such a row carries its ctid, and as its tableoid a small number that stands for the remote shard. No partition has that OID, so
//! LockRows ignores the row.

use crate::cluster::executor::row_location::{RemoteShard, numbered_shard};
use crate::cluster::metadata::{map, part};
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot, Isolation};
use crate::cluster::transport::{self, Link};
use crate::pg::error::OrochiError;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::PgSqlErrorCode;
use std::ffi::{CStr, CString};
use std::rc::Rc;

/// Whether a visible row was written by the remote transaction itself. The sum extends `xmin` to 64 bits.
const IS_OWN_VERSION: &str = "CASE WHEN age(xmin) < 2147483647 THEN pg_xact_status((pg_current_xact_id()::text::bigint \
    + age(pg_current_xact_id()::xid) - age(xmin))::text::xid8) = 'in progress' END";

/// A block and an offset.
pub type Tid = (u32, u16);

pub fn parse_tid(text: &str) -> Option<Tid> {
    let (block, offset) = text.strip_circumfix('(', ')')?.split_once(',')?;
    Some((block.parse().ok()?, offset.parse().ok()?))
}

/// How rows are locked.
pub struct Lock {
    pub clause: String,
    pub skips_locked: bool,
    /// False for FOR KEY SHARE.
    pub blocks_updates: bool,
}

#[derive(Clone, Copy)]
pub struct RemoteRow {
    pub shard: RemoteShard,
    tid: Tid,
    /// It is a later version than the query's snapshot sees.
    pub is_updated: bool,
    /// Its lock lets other transactions replace that version too.
    may_change: bool,
}

impl RemoteRow {
    /// `None` for a row on this node.
    pub fn of(tableoid: u32, tid: Tid) -> Option<Self> {
        let shard = numbered_shard(tableoid)?;
        Some(Self { shard, tid, is_updated: false, may_change: false })
    }

    pub fn ctid(&self) -> String {
        format!("({},{})", self.tid.0, self.tid.1)
    }

    /// Locks the latest version of the row, and returns it. `None` if the row is to be skipped, as LockRows would.
    pub fn lock(self, lock: &Lock, point: Option<&DistributedSnapshot>) -> Result<Option<Self>, OrochiError> {
        let link = transport::to(self.shard.node)?;
        link.may_have_written.set(true);
        point.map_or(Ok(()), |point| point.use_on(&link))?;
        let mut row = self;
        loop {
            // Under the query's snapshot the node finds the old version and locks the latest, which then fails the condition on ctid.
            let next = match row.try_lock(&link, lock, point.is_some() && !row.is_updated)? {
                Some((_, true)) => return Ok(None),
                Some((tid, _)) if tid == row.tid => return Ok(Some(row)),
                Some((tid, _)) => tid,
                None if point.is_none() => row.tid,
                None if snapshot::isolation() != Isolation::Statement => return Ok(None),
                None => row.latest_version(&link)?,
            };
            let detail = match point {
                None => "The query holds no snapshot on the node with the row.",
                Some(_) if next == row.tid => return Ok(None),

                Some(_) => {
                    row = Self { tid: next, is_updated: true, may_change: !lock.blocks_updates, ..row };
                    continue;
                }
            };
            return if lock.skips_locked { Ok(None) } else { Err(concurrent_update(detail)) };
        }
    }

    /// The version that has replaced a locked one since. It inherits the lock.
    pub fn successor(self) -> Result<Option<Self>, OrochiError> {
        if !self.may_change {
            return Ok(None);
        }
        let tid = self.latest_version(&transport::to(self.shard.node)?)?;
        Ok((tid != self.tid).then_some(Self { tid, ..self }))
    }

    /// The version that was locked, and whether a later command of this transaction has written it.
    fn try_lock(&self, link: &Rc<Link>, lock: &Lock, by_snapshot: bool) -> Result<Option<(Tid, bool)>, OrochiError> {
        let map = map::current()?.ok_or_else(|| OrochiError::Internal("a remote row has no cluster".into()))?;
        // Through the parent, whose policies apply.
        let table = OpenRel::table(self.shard.table, LockMode::NoLock).rel().sql_name();
        let alias = part::Aliases { version: map.version, by_snapshot }.of(1);
        let is_own = if self.is_updated { IS_OWN_VERSION } else { "false" };
        let text = format!(
            "SELECT ctid, {is_own} FROM {table} AS {alias} WHERE tableoid = $1::oid AND ctid = $2::tid{}",
            lock.clause
        );
        let statement = Deparsed { text: &text, check_as: CheckAs::all(self.shard.reader) };
        self.read_version(&link.query_deparsed(statement, Some(Default::default()), &self.parameters())?)
    }

    /// Follows the update chain. Returns the row's own ctid if no later version is visible.
    fn latest_version(&self, link: &Rc<Link>) -> Result<Tid, OrochiError> {
        let text = "SELECT currtid2($1::oid::regclass::text, $2::tid), false";
        // The function needs a privilege on the shard itself, and runs no user code.
        let reply = server::as_superuser(|| link.query_reading(text, &self.parameters()))?;
        Ok(self.read_version(&reply)?.map_or(self.tid, |(tid, _)| tid))
    }

    fn parameters(&self) -> [Option<CString>; 2] {
        [self.shard.oid.to_string(), self.ctid()].map(|text| CString::new(text).ok())
    }

    fn read_version(&self, reply: &transport::Reply) -> Result<Option<(Tid, bool)>, OrochiError> {
        let malformed = || OrochiError::Internal(format!("node {} has returned a malformed ctid", self.shard.node));
        let mut found = None;
        while let Some(answer) = reply.next()? {
            if answer.rows() > 0 && answer.columns() == 2 {
                let tid = answer.value(0, 0).and_then(|text: &CStr| parse_tid(text.to_str().ok()?));
                found = Some((tid.ok_or_else(malformed)?, answer.value(0, 1) == Some(c"t")));
            }
        }
        Ok(found)
    }
}

pub fn concurrent_update(detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not lock a row due to a concurrent update".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: detail.into(),
        hint: Some("Retry the transaction."),
    }
}

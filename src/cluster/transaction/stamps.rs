//! Enters each commit of the distributed database into the commit order.

use super::commit_order::{self, Bounds, Timestamp};
use super::name;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::participant;
use crate::cluster::transport::clock;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{backend, process};
use crate::pg::transaction::callbacks::Event;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::prepared;
use pgrx::prelude::*;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString};

/// How the current transaction ends.
#[derive(Clone, Copy)]
enum Ending {
    Commit,
    /// Its deferred triggers have yet to fire.
    PrepareFor(NodeId),
    Prepare(Xid),
    /// It is a COMMIT PREPARED or ROLLBACK PREPARED, and may have made the transaction a part only for that.
    Finish {
        xid: Xid,
        is_adopted: bool,
    },
}

thread_local! {
    static ENDING: Cell<Option<Ending>> = const { Cell::new(None) };
    /// The part that this backend has prepared last, and its name.
    static OWN_PART: Cell<Option<Xid>> = const { Cell::new(None) };
    static OWN_NAME: RefCell<CString> = RefCell::default();
    /// Set while recovery finishes a prepared transaction.
    pub static IS_RECOVERING: Cell<bool> = const { Cell::new(false) };
}

/// The timestamp is in a comment, because COMMIT PREPARED must be alone in its message. Versions before 0.5.0 ignore it.
pub fn commit_statement(name: &str, bounds: Option<Bounds>) -> String {
    format!("COMMIT PREPARED '{name}'{}", bounds.map(|bounds| format!(" -- {bounds}")).unwrap_or_default())
}

/// A client must not set the clock.
fn stated_bounds() -> Option<Bounds> {
    let parse = |text: &CStr| Bounds::parse(text.to_str().ok()?.rsplit_once("' -- ")?.1);
    (participant::is_active() || IS_RECOVERING.get()).then(|| backend::with_client_statement(parse))??
}

/// Before the PREPARE TRANSACTION of a distributed transaction's part.
pub fn before_prepare(name: &CStr, coordinator: NodeId) {
    ENDING.set(Some(Ending::PrepareFor(coordinator)));
    OWN_PART.set(None);
    OWN_NAME.set(name.to_owned());
    process::at_exit_once(|| {
        OWN_PART.take().into_iter().for_each(|xid| commit_order::orphan(|part| part.transaction.xid == xid.to_u32()));
    });
}

/// Before any COMMIT PREPARED or ROLLBACK PREPARED.
pub fn before_finish(name: &CStr, is_commit: bool) -> Result<(), OrochiError> {
    if !commit_order::is_active()? {
        return Ok(());
    }
    let own = OWN_PART.get().filter(|_| OWN_NAME.with_borrow(|own| **own == *name));
    let Some(xid) = own.or_else(|| prepared::find(name)) else { return Ok(()) };
    let is_ours = name.to_str().is_ok_and(|name| name::coordinator(name).is_some());
    ENDING.set(Some(Ending::Finish { xid, is_adopted: is_commit && !is_ours && commit_order::adopt(xid)? }));
    if !is_commit {
        return Ok(());
    }
    let bounds = match stated_bounds() {
        Some(bounds) if is_ours => bounds,
        // It has been settled by hand, and other nodes may have given it an earlier timestamp.
        None if is_ours && map::cluster_version() >= Version::V3 => {
            Bounds { earliest: Timestamp::default(), latest: commit_order::tick() }
        }
        _ => Bounds::exact(commit_order::tick()),
    };
    commit_order::decide(xid, bounds)
}

/// After all other work before a commit or PREPARE: readers wait for a part, so it must not wait for their locks.
#[pg_guard]
pub extern "C-unwind" fn before_end(event: Event, xid: Xid) {
    let enter = || match (event, ENDING.get()) {
        _ if !commit_order::is_active()? => Ok(()),
        (Event::PreCommit, None) => commit_order::begin_commit(xid).map(|()| ENDING.set(Some(Ending::Commit))),
        (Event::PrePrepare, Some(Ending::PrepareFor(coordinator))) => {
            commit_order::prepare(xid, coordinator).map(|()| ENDING.set(Some(Ending::Prepare(xid))))
        }
        _ => Ok(()),
    };
    enter().or_raise();
}

/// After a commit, PREPARE or abort. Raises nothing.
pub fn after_end(event: Event) {
    match (ENDING.take(), event) {
        (Some(Ending::Commit), _) => _ = commit_order::tick(),
        (Some(Ending::Prepare(xid)), Event::Prepare) => OWN_PART.set(Some(xid)),
        (Some(Ending::Finish { xid, .. }), Event::Commit) => commit_order::finish(xid),
        (Some(Ending::Prepare(xid) | Ending::Finish { xid, is_adopted: true }), _) => commit_order::withdraw(xid),
        // An error can reveal a commit too.
        (_, Event::Abort) => {}
        _ => return,
    }
    if participant::is_active() && !backend::is_exiting() {
        clock::report();
    }
}

/// For recovery: the timestamp of the transaction that inserted a commit decision. Since cluster version 3.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.commit_timestamp(transaction xid) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.commit_timestamp(xid) FROM PUBLIC;
"#)]
fn commit_timestamp(transaction: pg_sys::TransactionId) -> Option<String> {
    commit_order::is_active().or_raise().then(|| commit_order::bounds_of(transaction.into()).to_string())
}

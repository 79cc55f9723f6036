//! Makes features that PostgreSQL scopes to one server work across the cluster.
//!
//! - [`redirect`]: replaces calls of the built-in functions concerned.
//! - [`advisory`]: advisory locks. [`notifications`]: LISTEN and NOTIFY.

mod advisory;
mod notifications;
pub mod redirect;

use super::connection::{callback, side};
use super::map::{self, ClusterMap, Version};
use super::settings::Scope;
use crate::pg::error::{OrRaise, OrochiError, error_fields};
use crate::pg::memory::exhaustion;
use crate::pg::pg_sys::{self, SubXactEvent, XactEvent};
use crate::pg::server::{self, shmem};
use advisory::fencing::{self, Grantor};
use advisory::{Lock, held, lock_node};
use pgrx::pg_guard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::c_void;
use std::rc::Rc;
use std::sync::Once;

/// What a session sends on a side link.
#[derive(Serialize, Deserialize)]
enum Request {
    Lock { grantor: Grantor, map_version: u64, lock: Lock, waits: bool, timeout: u32 },
    Unlock(Vec<Lock>),
}

/// Once, in `_PG_init`.
pub fn register() {
    shmem::register(&fencing::AREA);
    side::HANDLER.get_or_init(|| |request| handle(decode(request)?));
    callback::HANDLER.get_or_init(|| |request| advisory::execute_relayed(decode(request)?));
}

fn decode<T: DeserializeOwned>(request: serde_json::Value) -> Result<T, OrochiError> {
    serde_json::from_value(request).map_err(|error| OrochiError::InvalidOption {
        what: format!("invalid request from another node: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    })
}

fn handle(request: Request) -> Result<bool, OrochiError> {
    match request {
        Request::Lock { grantor, map_version, lock, waits, timeout } => {
            return lock_node::grant(grantor, map_version, lock, waits, timeout);
        }
        Request::Unlock(locks) => lock_node::release(&locks),
    }
    Ok(true)
}

/// The map, if this database is distributed over several nodes. An unreadable map must not affect local work.
fn multi_node_map() -> Option<Rc<ClusterMap>> {
    map::current().ok().flatten().filter(|map| map.nodes.len() > 1)
}

/// The same, if a feature with this scope spans the nodes. Older nodes do not know its messages.
fn cluster_for(scope: Scope) -> Option<Rc<ClusterMap>> {
    multi_node_map()
        .filter(|map| scope == Scope::Cluster && map.cluster_version >= Version::V2 && !server::in_recovery())
}

/// For background workers, between transactions. Never waits for another server.
pub fn supervise(map: &ClusterMap) {
    fencing::supervise(map);
}

/// After DISCARD ALL has run.
#[pg_guard]
pub extern "C-unwind" fn after_discard_all() {
    if held::is_used() {
        held::forget_session_locks();
    }
}

/// Called on cluster members before other nodes learn of a transaction event. Unguarded: it owns nothing.
pub fn before_event(event: XactEvent::Type) {
    #[pg_guard]
    extern "C-unwind" fn check_locks(is_prepare: bool) {
        // A session that has lost its locks must not commit.
        crate::pg::check_for_interrupts();
        if is_prepare {
            error_fields::keep(|| held::check_prepare().or_raise());
        }
    }
    if event == XactEvent::XACT_EVENT_PRE_COMMIT {
        redirect::guard::install();
    }
    if matches!(event, XactEvent::XACT_EVENT_PRE_COMMIT | XactEvent::XACT_EVENT_PRE_PREPARE) && held::is_used() {
        check_locks(event == XactEvent::XACT_EVENT_PRE_PREPARE);
    }
}

/// The same afterwards: at commit, all participants have committed.
pub fn after_event(event: XactEvent::Type) {
    #[pg_guard]
    extern "C-unwind" fn end_transaction() {
        side::recover();
        held::end_level(1);
        side::rest();
    }
    let has_ended =
        matches!(event, XactEvent::XACT_EVENT_COMMIT | XactEvent::XACT_EVENT_ABORT | XactEvent::XACT_EVENT_PREPARE);
    if has_ended && (held::is_used() || side::is_used()) {
        end_transaction();
    }
}

/// Registers the callback on first use, so that other sessions do not pay for it.
fn watch_subtransactions() {
    static REGISTER: Once = Once::new();
    // SAFETY: the callback lives as long as the process.
    REGISTER
        .call_once(|| unsafe { pg_sys::RegisterSubXactCallback(Some(at_subtransaction_event), std::ptr::null_mut()) });
}

#[pg_guard]
unsafe extern "C-unwind" fn at_subtransaction_event(
    event: SubXactEvent::Type,
    _id: pg_sys::SubTransactionId,
    _parent: pg_sys::SubTransactionId,
    _argument: *mut c_void,
) {
    let level = server::transaction_level();
    match event {
        _ if exhaustion::is_exiting() => {}
        SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => held::merge_level(level),
        SubXactEvent::SUBXACT_EVENT_ABORT_SUB => {
            side::recover();
            held::end_level(level);
        }
        _ => {}
    }
}

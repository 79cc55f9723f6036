//! Makes features that PostgreSQL scopes to one server work across the cluster.
//!
//! - [`redirect`]: replaces calls of the built-in functions concerned.
//! - [`large_objects`]: large objects.
//! - [`hosted`]: the jobs and pipelines of other nodes.
//! - [`backend_state`]: functions that describe the client or its transaction. [`object_ids`]: OIDs that become numbers. [`running_trigger`]: context for both.
//! - [`storage`]: size and index maintenance functions.
//! - [`advisory`]: advisory locks. [`notifications`]: LISTEN and NOTIFY. [`statements`]: their utility statements.

mod advisory;
pub(super) mod backend_state;
pub mod hosted;
pub mod large_objects;
mod notifications;
pub(super) mod object_ids;
pub mod redirect;
pub mod running_trigger;
pub mod statements;
pub mod storage;

pub(super) use advisory::fencing::set_lacks_majority;

use super::metadata::map::{self, ClusterMap, NodeId, Version};
use super::metadata::settings::Scope;
use super::participant::{self, callback};
use super::sequences;
use super::transport::rpc;
use super::transport::side;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::exhaustion;
use crate::pg::server::{self, backend, shmem};
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use advisory::fencing::{self, Grantor};
use advisory::{Lock, held, lock_node};
use notifications::{Channels, forwarder, listeners, outbox, subscribers};
use pgrx::pg_guard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::sync::Once;

/// What a session sends on a side link.
#[derive(Serialize, Deserialize)]
enum Request {
    Lock { grantor: Grantor, map_version: u64, lock: Lock, waits: bool, timeout: u32 },
    Unlock(Vec<Lock>),
    Subscribe { node: NodeId, channels: Channels },
}

/// Once, in `_PG_init`.
pub fn register() {
    shmem::register(&fencing::AREA);
    notifications::register();
    sequences::calls::copy::register();
    side::HANDLER.get_or_init(|| |request| handle(decode(request)?));
    callback::HANDLER.get_or_init(|| |request| advisory::execute_relayed(decode(request)?));
}

fn decode<T: DeserializeOwned>(request: serde_json::Value) -> Result<T, OrochiError> {
    serde_json::from_value(request).map_err(rpc::invalid)
}

fn handle(request: Request) -> Result<bool, OrochiError> {
    match request {
        Request::Lock { grantor, map_version, lock, waits, timeout } => {
            return lock_node::grant(grantor, map_version, lock, waits, timeout);
        }
        Request::Unlock(locks) => lock_node::release(&locks),
        Request::Subscribe { node, channels } => subscribers::subscribe(node, channels),
    }
    Ok(true)
}

/// The map, if this database is distributed over several nodes. An unreadable map must not affect local work.
pub(super) fn multi_node_map() -> Option<Rc<ClusterMap>> {
    map::current().ok().flatten().filter(|map| map.nodes.len() > 1)
}

/// The same, if a feature with this scope spans the nodes. Older nodes do not know its messages.
fn cluster_for(scope: Scope) -> Option<Rc<ClusterMap>> {
    multi_node_map()
        .filter(|map| scope == Scope::Cluster && map.cluster_version >= Version::V2 && !server::in_recovery())
}

/// The same, if transaction IDs and OIDs have to mean the same through all nodes. Internal statements and `run_on_nodes` concern one node.
fn cluster_for_identifiers() -> Option<Rc<ClusterMap>> {
    cluster_for(super::metadata::settings::identifier_scope())
        .filter(|map| map.cluster_version >= Version::V3 && (!participant::is_active() || participant::is_for_client()))
}

/// For background workers, between transactions. Never waits for another server.
pub fn supervise(map: &ClusterMap) {
    fencing::supervise(map);
    forwarder::supervise(map);
}

/// Whether the commit has to check advisory locks or send notifications.
pub fn depends_on_commit() -> bool {
    held::is_any() || outbox::is_pending()
}

/// Called on cluster members before other nodes learn of a transaction event. Unguarded: it owns nothing.
pub fn before_event(event: Event) {
    #[pg_guard]
    extern "C-unwind" fn before_end(is_prepare: bool) {
        // A session that has lost its locks must not commit.
        crate::pg::check_for_interrupts();
        if is_prepare { held::check_prepare() } else { outbox::write() }.or_raise();
    }
    #[pg_guard]
    extern "C-unwind" fn before_delivery() {
        outbox::await_participants();
    }
    if event.is_end() {
        server::placeholders::before_reset();
    }
    backend_state::transaction_ids::before_event(event);
    let is_commit = event == Event::PreCommit;
    if is_commit {
        redirect::guard::activate();
        // A listener reads the queue in a transaction without a statement, and flushes its messages after that.
        if listeners::has_listened() && !backend::has_client_statement() {
            before_delivery();
        }
    }
    if is_commit || event == Event::PrePrepare {
        sequences::calls::synchronize();
        if redirect::guard::has_seen_nextval() {
            sequences::calls::check_parked_copies();
        }
        if held::is_used() || outbox::is_pending() {
            before_end(!is_commit);
        }
    } else if event == Event::Abort {
        sequences::calls::abandon();
    }
}

/// The same afterwards: before the commit, all participants have prepared, and after it they have committed.
pub fn after_event(event: Event) {
    #[pg_guard]
    extern "C-unwind" fn after_prepare() {
        // A participant may have committed in one phase, so a cancellation comes too late.
        server::holding_interrupts(|| outbox::write().or_raise());
        outbox::mark_committing();
    }
    #[pg_guard]
    extern "C-unwind" fn end_transaction(is_committed: bool) {
        outbox::end_transaction(is_committed);
        side::recover();
        held::end_level(1);
        side::rest();
    }
    match event {
        Event::PreCommit if outbox::is_pending() => after_prepare(),
        Event::Commit | Event::Abort | Event::Prepare if held::is_used() || side::is_used() || outbox::is_pending() => {
            end_transaction(event == Event::Commit)
        }
        _ => {}
    }
}

/// Registers the callback on first use, so that other sessions do not pay for it.
pub(super) fn watch_subtransactions() {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| callbacks::register_sub(at_subtransaction_event));
}

#[pg_guard]
extern "C-unwind" fn at_subtransaction_event(event: SubEvent, _id: SubXid, _parent: SubXid) {
    let level = server::transaction_level();
    match event {
        _ if exhaustion::is_exiting() => {}
        SubEvent::Commit => {
            held::merge_level(level);
            outbox::end_subtransaction(level, true);
        }
        SubEvent::Abort => {
            side::recover();
            sequences::calls::abandon();
            held::end_level(level);
            outbox::end_subtransaction(level, false);
        }
        _ => {}
    }
}

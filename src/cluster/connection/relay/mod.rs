//! Nested statements: code on a participant uses other nodes within the client's transaction. Since cluster version 2.
//!
//! A transaction has one backend on each node. A participant opens no connections for its triggers and policies. It sends their remote statements to the
//! coordinator, and is *suspended* until the reply. The coordinator executes each one itself, or passes it to the node's backend. A suspended backend executes
//! statements too, so calls nest across nodes as they do in one process.
//!
//! - [`route`]: links that relay. [`peer`]: calls and mirrored subtransactions. [`wire`]: their messages.
//! - [`execute`]: the receiving end. [`visibility`]: what it sees. [`deferred`]: triggers that fire at commit.

pub mod deferred;
mod execute;
mod peer;
mod route;
pub mod visibility;
mod wire;

pub use execute::depth;
pub(super) use execute::origin as nested_origin;
pub(super) use peer::{Conversation, Peer, end_subtransaction, has_pending_end};
pub(super) use route::{Route, relayed_link};
pub(super) use wire::{Body, deliver_here, receive};

use super::protocol::Origin;
use crate::cluster::map::{self, Version};
use std::cell::Cell;

thread_local! {
    static IS_UPSTREAM: Cell<bool> = const { Cell::new(false) };
}

/// Whether all nodes support nested statements.
pub fn is_available() -> bool {
    map::cluster_version() >= Version::V2
}

/// Whether this backend reaches other nodes through its coordinator.
pub fn is_upstream() -> bool {
    IS_UPSTREAM.get()
}

/// Whether links may be relayed, and so cannot stream.
pub fn is_active() -> bool {
    is_upstream() || depth() > 0
}

/// A participant is about to receive a top-level statement. Returns who has written it.
pub(super) fn begin_statement(origin: Origin) -> Origin {
    let (author, caller) =
        if let Origin::Relaying(caller) = origin { (Origin::Client, caller) } else { (origin, Default::default()) };
    IS_UPSTREAM.set(author != origin);
    caller.adopt();
    Peer::Coordinator.with(Conversation::reset);
    author
}

//! Nested statements: code on a participant uses other nodes within the client's transaction. Since cluster version 2.
//!
//! A transaction has one backend on each node. A participant opens no connections for its triggers and policies. It sends their remote statements to the
//! coordinator, and is *suspended* until the reply. The coordinator executes each one itself, or passes it to the node's backend. A suspended backend executes
//! statements too, so calls nest across nodes as they do in one process.
//!
//! - [`route`]: links that relay. [`peer`]: calls and mirrored subtransactions. [`wire`]: their transport.
//! - [`execute`]: the receiving end. [`backend::visibility`](super::backend::visibility): what it sees. [`deferred`]: triggers that fire at commit.

pub(in crate::cluster) mod deferred;
mod execute;
mod peer;
mod route;
mod wire;

pub use super::backend::{is_relay_available as is_available, is_upstream};
pub use execute::depth;
pub use execute::origin as nested_origin;
pub use peer::{Peer, end_subtransaction};
pub use route::relayed_link;
pub use wire::deliver_here;

use super::backend::{IS_UPSTREAM, NEEDS_COORDINATOR, OWNS_TRANSACTIONS};
use super::protocol::Origin;
use crate::cluster::transport::conversation::Conversation;

/// Whether links may be relayed, and so cannot stream.
pub fn is_active() -> bool {
    is_upstream() || depth() > 0
}

/// A participant is about to receive a top-level statement. Returns who has written it.
pub fn begin_statement(origin: Origin) -> Origin {
    let (author, caller) =
        if let Origin::Relaying(caller) = origin { (Origin::Client, caller) } else { (origin, Default::default()) };
    IS_UPSTREAM.set(author != origin);
    OWNS_TRANSACTIONS.set(false);
    NEEDS_COORDINATOR.set(false);
    caller.adopt();
    Peer::Coordinator.with(Conversation::reset);
    author
}

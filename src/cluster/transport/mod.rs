//! Connections to other nodes. A session has at most one to each node, for all its roles, in a transaction that mirrors its own.
//!
//! A module imports only from its own layer and those below, without cycles. Links call upward through [`link::SessionEvents`] alone.
//! The messages, and the other end, are in [`super::participant`]. [`super::transaction`] ends remote transactions.
//!
//! | Layer | Modules |
//! |---|---|
//! | Calls from links | [`dispatch`], [`notices`], [`remote_settings`]: SET |
//! | Statements | [`rpc`]: typed requests. [`node_query`]: internal statements. [`sql`]: `run_on_nodes` |
//! | The session's links | [`acquire`], [`pool`]. [`budget`]: the queue for connections. [`handover`]: passing them on. [`side`]: outside the transaction. [`standby_link`]: to standbys |
//! | Operations on a link | [`login`], [`failover`], [`pipeline`], [`planned`], [`copy`], [`control`], [`cancellation`], [`autocommit`], [`reply`], [`wait`] |
//! | A [`link`] and its state | [`clock`], [`context`], [`client`], [`nesting`], [`plans`], [`statement`], [`conversation`] |
//! | Connection limits | [`shares`], [`capacity`], [`turn`] |
//! | Basics | [`codec`], [`parameters`]: values as text. [`forwarded_settings`]. [`credentials`]: the cluster secret and role. [`standby`]: waits for replication. [`probe`]: connections for monitoring |

pub(super) mod acquire;
pub(super) mod autocommit;
pub(super) mod budget;
mod cancellation;
pub(super) mod capacity;
pub(super) mod client;
pub(super) mod clock;
pub(super) mod codec;
pub(super) mod context;
mod control;
pub(super) mod conversation;
mod copy;
pub(super) mod credentials;
mod dispatch;
pub(super) mod failover;
pub(super) mod forwarded_settings;
mod handover;
pub(super) mod link;
pub(super) mod login;
pub(super) mod nesting;
pub mod node_query;
pub(super) mod notices;
pub(super) mod parameters;
mod pipeline;
mod planned;
pub(super) mod plans;
pub(super) mod pool;
pub(super) mod probe;
pub(super) mod remote_settings;
pub(super) mod reply;
pub(super) mod rpc;
pub(super) mod shares;
pub(super) mod side;
mod sql;
pub mod standby;
mod standby_link;
pub(super) mod statement;
mod turn;
pub(super) mod wait;

pub use acquire::{refuse_new, to, to_autocommit};
pub use context::SessionState;
pub use copy::{CopyIn, copy_row, copy_value};
pub use forwarded_settings::is_coordinator_only;
pub use link::Link;
pub use plans::Shape;
pub(super) use pool::{
    cancel_readers, finish_later, forget_lost, has_written, in_transaction, is_unused, may_have_written,
};
pub use pool::{close_idle, discard};
pub use reply::Reply;
pub use standby_link::{Servers, StandbyLink};

use super::participant;
use super::transaction::events;
use crate::pg::server;

/// Registers the callbacks of this process. Once, in `_PG_init`.
pub fn register() {
    budget::register();
    events::register();
    server::shmem::register(&side::AREA);
    server::shmem::register(&standby_link::AREA);
    server::shmem::register(&participant::registry::AREA);
}

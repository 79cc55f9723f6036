//! Relayed links, which have no connection. A statement on one has finished when it has been sent.

use super::deferred;
use super::peer::Peer;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::backend::{self, visibility};
use crate::cluster::participant::protocol::{Origin, Session};
use crate::cluster::sys::client::libpq::Connection;
use crate::cluster::transport::conversation::{Body, Request};
use crate::cluster::transport::link::{Link, Route};
use crate::cluster::transport::statement::Statement;
use crate::cluster::transport::{login, pool};
use crate::pg::error::OrochiError;
use crate::pg::server::{self, setting_changes};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::sequence_wal;
use crate::pg::transaction::state;
use pgrx::PgSqlErrorCode;
use std::ffi::CString;
use std::rc::Rc;

/// The link to use, if no statement can be sent to the node directly.
pub fn relayed_link(id: NodeId) -> Result<Option<Rc<Link>>, OrochiError> {
    let route = match pool::existing(id) {
        _ if backend::is_upstream() => Route::Coordinator,
        Some(link) if is_suspended(&link)? => Route::Participant(link),
        _ => return Ok(None),
    };
    if backend::is_upstream() && pool::has_written() {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot use node {id} from a remote trigger or function in this transaction"),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "An earlier statement on this node wrote to other nodes through connections of its own.".into(),
            hint: Some("Call orochi.run_on_nodes() in a separate transaction."),
        });
    }
    let node = map::current()?.and_then(|map| map.node(id).cloned()).ok_or_else(|| login::missing(id))?;
    let mut link = Link::new(node, Connection::closed)?;
    link.route = Some(route);
    Ok(Some(Rc::new(link)))
}

/// Waits until the link's statement has finished or has called the coordinator.
fn is_suspended(link: &Link) -> Result<bool, OrochiError> {
    link.conversation.borrow().check()?;
    if link.conversation.borrow().is_suspended() {
        return Ok(true);
    }
    Ok(link.relays.get() && link.is_busy() && Peer::Participant(link).breaking(|| link.buffer_until_call())?)
}

impl Route {
    pub fn execute(
        &self,
        link: &Link,
        origin: Origin,
        session: &Session,
        body: Body,
        parameters: &[Option<CString>],
    ) -> Result<Rc<Statement>, OrochiError> {
        let may_write = link.may_have_written.get();
        let peer = match self {
            Self::Coordinator => {
                // Sequence values may be stored on the other node. With a transaction ID, this one flushes them before that commits.
                let needs_id = Xid::top_if_assigned().is_none() && !state::in_parallel_mode();
                if may_write && needs_id && sequence_wal::required_lsn().is_some() {
                    server::begin_writing();
                }
                Peer::Coordinator
            }
            Self::Participant(direct) => {
                if may_write {
                    deferred::expect_on(direct);
                }
                Peer::Participant(direct)
            }
        };
        let request = Request {
            node: link.node().id,
            origin,
            session: serde_json::to_string(session).unwrap_or_default(),
            body,
            parameters: parameters.to_vec(),
            may_write,
            caller: link.take_caller(),
            is_isolated: false,
            context: None,
        };
        let _restored = visibility::save_snapshot_in_use();
        let mut result = peer.call(request)?;
        for change in std::mem::take(&mut result.changed_settings) {
            setting_changes::expect();
            change.apply();
        }
        Ok(Rc::new(Statement::finished(result)))
    }
}

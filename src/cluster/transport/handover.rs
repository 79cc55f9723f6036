//! Passes a session's connections to the next session in the queue, so that the participants keep their caches and plans. Since cluster version 2.
//!
//! Only the socket can move between processes. The new session repeats the protocol's startup on it, including the TLS handshake. It requires the certificate
//! that the login has accepted, and then proves that it knows the cluster secret. After any failure the socket is closed, and the session logs in as usual.

use super::link::Link;
use super::plans::Plans;
use super::pool::{LINKS, UNFINISHED};
use super::wait::{self, WaitLimit};
use super::{credentials, login, shares, turn};
use crate::cluster::metadata::map::{self, ClusterMap, Node, Version};
use crate::cluster::metadata::settings;
use crate::cluster::participant::protocol::{Message, RESUMED, Resumed};
use crate::cluster::sys::client::libpq::{self, Connection, TransactionState};
use crate::pg::error::OrochiError;
use crate::pg::server::descriptor_passing::{self, Inbox, MAX_DESCRIPTORS};
use crate::pg::server::parameter::Parameter;
use serde::{Deserialize, Serialize};
use std::net::TcpStream;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// What accompanies a socket.
#[derive(Serialize, Deserialize)]
struct Description {
    node: Node,
    nonce: String,
    /// Empty without TLS.
    certificate: Vec<u8>,
    plans: Plans,
}

/// Connections whose participants wait for a new session.
#[derive(Default)]
pub struct Released(Vec<Description>, Vec<TcpStream>);

impl Released {
    /// Takes the session's idle links, and waits up to `timeout` for the end of their read-only transactions. Raises nothing.
    pub fn from_session(timeout: Duration) -> Self {
        let wait_limit = WaitLimit::Until(Instant::now() + timeout);
        let links = LINKS.take().into_values().filter_map(Rc::into_inner);
        let (descriptions, sockets) = links.filter_map(|link| link.release(wait_limit)).take(MAX_DESCRIPTORS).unzip();
        Self(descriptions, sockets)
    }

    /// The receiver may use them only if it is also granted the sender's share. Raises nothing.
    pub fn offer_to(&self, session: i32) {
        if let Ok(payload) = postcard::to_vec(&self.0) {
            let _ = descriptor_passing::send(session, &payload, &self.1);
        }
    }

    pub fn receive(inbox: &Inbox, sender: i32) -> Option<Self> {
        // An idle sender has not seen a reload yet.
        let (payload, sockets) = inbox.receive_from(sender).ok().filter(|_| settings::enable_connection_handover())?;
        Some(Self(postcard::from_bytes(&payload).ok()?, sockets.into_iter().map(TcpStream::from).collect()))
    }

    /// Makes them links of this session.
    pub fn resume(self) -> Result<(), OrochiError> {
        let Some(map) = map::current()? else { return Ok(()) };
        libpq::load()?;
        let cpu_before = turn::cpu_time();
        for (description, socket) in self.0.into_iter().zip(self.1) {
            let id = description.node.id;
            // A login completes the session's pending commits.
            let has_unfinished = UNFINISHED.with_borrow(|all| all.iter().any(|(node, ..)| *node == id));
            if map.node(id) == Some(&description.node)
                && !has_unfinished
                && let Some(link) = Link::resume(description, socket)
            {
                link.allow_handover(&map);
                link.register_backend();
                LINKS.with_borrow_mut(|links| links.insert(id, Rc::new(link)));
            }
        }
        shares::charge((turn::cpu_time() - cpu_before) * turn::HANDOVER_FACTOR);
        Ok(())
    }
}

impl Link {
    /// Only for connections of the cluster role.
    pub(super) fn allow_handover(&self, map: &ClusterMap) {
        self.handover_nonce.set((map.cluster_version >= Version::V2).then(credentials::random_token));
    }

    fn release(mut self, wait_limit: WaitLimit) -> Option<(Description, TcpStream)> {
        let nonce = self.handover_nonce.take().filter(|_| settings::enable_connection_handover())?;
        if self.level.get() > 0
            || self.is_busy()
            || !self.becomes_ready(wait_limit)
            || self.transaction() != TransactionState::Idle
        {
            return None;
        }
        let certificate = self.connection.server_certificate()?;
        self.forget_unsent();
        let message = Message::Release { nonce: nonce.clone(), uses_tls: !certificate.is_empty() };
        self.start_script(&message.to_sql(), wait_limit).ok()?;
        self.plans.forget_outdated();
        let (node, plans) = (Node::clone(&self.node()), std::mem::take(&mut self.plans));
        Some((Description { node, nonce, certificate, plans }, self.connection.detach()?))
    }

    fn resume(Description { node, nonce, certificate, plans }: Description, socket: TcpStream) -> Option<Self> {
        let connection = Connection::attach(&socket, !certificate.is_empty())?;
        let mut link = Self::new(node, || Ok(connection)).ok()?;
        link.plans = plans;
        let wait_limit = login::timeout(true);
        wait::connect(&link, wait_limit).ok()?;
        link.connection.server_certificate().filter(|presented| *presented == certificate)?;
        link.start_script(&credentials::resumption_proof(&nonce).ok()?, wait_limit).ok()?;
        link.end_script(wait_limit).ok()?.ok()?;
        let resumed: Resumed = serde_json::from_str(&link.connection.parameter(RESUMED)).ok()?;
        link.cancel_packet.set(Some(resumed.cancel_packet));
        shares::note_spare_slots(link.node().id, resumed.spare_slots);
        if resumed.has_reset_plans {
            shares::charge(turn::REPLANNING);
        }
        // `current_setting` must not find a setting that this session has never defined.
        resumed.placeholders.iter().all(|name| Parameter::find(name).is_some()).then_some(link)
    }
}

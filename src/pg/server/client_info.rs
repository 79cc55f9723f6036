//! Where a session's client has connected from, and how it has authenticated.

use crate::pg::compat::session::{Authentication, port, system_user};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

#[derive(Serialize, Deserialize)]
pub struct ClientInfo {
    address: Option<SocketAddr>,
    authentication: Option<Authentication>,
}

impl ClientInfo {
    pub fn get() -> Self {
        // SAFETY: the port is null, or lives as long as the process.
        let port = unsafe { port().as_ref() };
        Self { address: port.and_then(|port| port.client_address()), authentication: system_user::get() }
    }

    pub fn adopt(self) {
        // SAFETY: the port is null, or lives as long as the process. Only the main thread uses it.
        if let Some(port) = unsafe { port().as_mut() } {
            port.set_client_address(self.address);
        }
        system_user::set(self.authentication);
    }
}

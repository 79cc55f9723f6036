//! Where a session's client has connected from, and how it has authenticated.

use super::parameter::Parameter;
use crate::compat::session::{Authentication, port, system_user};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::net::SocketAddr;

thread_local! {
    static ADOPTED_PROCESS: Cell<Option<i32>> = const { Cell::new(None) };
}

/// The ID of the process to which the client is connected.
pub fn process() -> i32 {
    ADOPTED_PROCESS.get().unwrap_or_else(super::my_pid)
}

#[derive(Serialize, Deserialize)]
pub struct ClientInfo {
    address: Option<SocketAddr>,
    authentication: Option<Authentication>,
    /// Since 0.5.0.
    process: Option<i32>,
}

impl ClientInfo {
    pub fn get() -> Self {
        // SAFETY: the port is null, or lives as long as the process.
        let port = unsafe { port().as_ref() };
        Self {
            address: port.and_then(|port| port.client_address()),
            authentication: system_user::get(),
            process: Some(process()),
        }
    }

    pub fn adopt(self) {
        // SAFETY: the port is null, or lives as long as the process. Only the main thread uses it.
        if let Some(port) = unsafe { port().as_mut() } {
            port.set_client_address(self.address);
        }
        ADOPTED_PROCESS.set(self.process);
        system_user::set(self.authentication);
    }
}

/// State of a backend that another one cannot adopt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Property {
    Query,
    ServerAddress,
    ServerPort,
    HasReplicationOrigin,
    Setting(String),
}

impl Property {
    /// Its text in this backend.
    pub fn get(&self) -> Option<String> {
        unsafe extern "C" {
            static mut replorigin_session_origin: u16;
        }
        // SAFETY: the port is null, or lives as long as the process.
        let server = || unsafe { port().as_ref() }?.server_address();
        match self {
            Self::Query => super::backend::original_statement(),
            Self::ServerAddress => Some(server()?.ip().to_string()),
            Self::ServerPort => Some(server()?.port().to_string()),
            // SAFETY: only the main thread writes the variable.
            Self::HasReplicationOrigin => Some((unsafe { replorigin_session_origin } != 0).to_string()),
            Self::Setting(name) => Parameter::find(name).map(Parameter::show),
        }
    }
}

//! Sends away the clients of an isolated primary, which would otherwise wait until the network is repaired.
//!
//! New statements fail at the fence, and waits for other nodes end by themselves. This module terminates the sessions that are blocked locally.
//! A commit that waits for the standby must stay invisible, so its backend only closes the connection (`commit_guard`).

use super::enforce::ADMITTED_APPLICATIONS;
use super::sessions::PARTICIPANT_APPLICATION;
use crate::pg::server::clients::{self, Client, Wait};
use crate::pg::server::{process, worker};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Long enough for a statement to fail with its own error.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// A process ID, and the start time of its statement.
type Statement = (i32, i64);

/// Exists in the Raft worker while the server is isolated.
pub struct Isolation {
    /// Later statements have passed the fence, so they monitor or repair this server, and may wait for the Raft worker.
    running_at_start: BTreeSet<Statement>,
    blocked: BTreeSet<Statement>,
    sampled_at: Instant,
}

fn statement(client: &Client) -> Statement {
    (client.pid, client.statement_start)
}

impl Isolation {
    pub fn begin() -> Self {
        pgrx::log!("orochi: this server is cut off from its standby and most voters; disconnecting blocked clients");
        let running_at_start = worker::in_transaction(clients::list).iter().map(statement).collect();
        Self { running_at_start, blocked: BTreeSet::new(), sampled_at: Instant::now() }
    }

    /// Terminates the clients that are blocked in two successive samples. Between transactions.
    pub fn disconnect_blocked_clients(&mut self) {
        if self.sampled_at.elapsed() < SAMPLE_INTERVAL {
            return;
        }
        let clients = worker::in_transaction(clients::list);
        let blocked = clients.iter().filter(|client| self.is_blocked(client)).map(statement).collect();
        for (pid, _) in self.blocked.intersection(&blocked) {
            process::terminate(*pid);
        }
        (self.blocked, self.sampled_at) = (blocked, Instant::now());
    }

    fn is_blocked(&self, client: &Client) -> bool {
        let application = client.application.as_c_str();
        application != PARTICIPANT_APPLICATION
            && !ADMITTED_APPLICATIONS.contains(&application)
            && client
                .wait()
                .is_some_and(|wait| wait != Wait::Extension || self.running_at_start.contains(&statement(client)))
    }
}

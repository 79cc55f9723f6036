//! A transaction on the source that sees exactly the commits before a known WAL position.

use super::protection::LockWatch;
use super::{Endpoint, LOCAL_LOCK_TIMEOUT, Lsn, Source, catalog, connection, slot};
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::local::quote;
use crate::mirror::{errors, suspension};
use crate::pg::error::OrRaise;
use crate::pg::server;
use std::time::{Duration, Instant};

/// How long a reader may block DDL on the source, and with it the writers that queue behind that.
const MAX_BLOCKING: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Snapshot {
    pub reader: Source,
    pub position: Lsn,
    pub taken: Instant,
    _watch: LockWatch,
}

/// A slot whose creation waits for the transactions that are running on the source's server.
pub struct PendingSnapshot {
    replication: Source,
    pid: String,
}

impl Drop for PendingSnapshot {
    fn drop(&mut self) {
        if std::thread::panicking() {
            connection::cancel(&self.replication.connection);
        }
    }
}

impl PendingSnapshot {
    /// Creates the mirror's slot if it has no position yet.
    pub fn start(endpoint: &Endpoint, control: &Source, mirror: &Mirror) -> Self {
        let (name, options) = match mirror.applied_lsn {
            Some(_) => (slot::snapshot_name(mirror), "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"),
            None if control.major_version() >= 17 => {
                (mirror.slot.clone(), "LOGICAL pgoutput (SNAPSHOT 'export', FAILOVER)")
            }
            None => (mirror.slot.clone(), "LOGICAL pgoutput EXPORT_SNAPSHOT"),
        };
        slot::drop_slot(control, &name);
        let replication = Source::connect_for_replication(endpoint);
        let pid = replication.run("SET lock_timeout = 0; SELECT pg_backend_pid()").concat();
        replication.send(&format!("CREATE_REPLICATION_SLOT {} {options}", quote(&name)));
        Self { replication, pid }
    }

    /// Waits briefly. The caller must have no transaction, for which a source on this server would wait.
    pub fn is_ready(&self) -> bool {
        self.replication.has_answered(POLL_INTERVAL)
    }

    /// Whether it waits for a transaction. Its position will then be after all that was streamed so far.
    pub fn is_blocked(&self, control: &Source) -> bool {
        control.value("cardinality(pg_blocking_pids($1)) > 0", &[&self.pid])
    }

    pub fn finish(self, endpoint: &Endpoint) -> Snapshot {
        let (created, reader) = (self.replication.first_row(), Source::connect(endpoint));
        let [_, position, snapshot, _] = &created[..] else { errors::protocol("The slot has no snapshot.").raise() };
        reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY");
        reader.run(&format!("SET TRANSACTION SNAPSHOT '{snapshot}'; SAVEPOINT unpinned; SAVEPOINT unlocked"));
        Snapshot {
            _watch: LockWatch::start(endpoint, &reader, MAX_BLOCKING),
            reader,
            position: position.clone().try_into().map_err(errors::protocol).or_raise(),
            taken: Instant::now(),
        }
    }
}

impl Snapshot {
    /// Runs `body`, which reads a table. Rewrites and TRUNCATE ignore snapshots, so the table must not have changed since this one.
    pub fn read<R>(&self, control: &Source, mirror: &Mirror, table: &Table, body: impl FnOnce(&Source) -> R) -> R {
        suspension::blame(table, || {
            self.reader.run(&format!("LOCK TABLE {} IN ACCESS SHARE MODE", table.definition.sql_source()));
            if !catalog::is_unchanged(control, mirror, table) {
                errors::schema_changed().raise();
            }
            let result = server::with_setting(c"lock_timeout", Some(LOCAL_LOCK_TIMEOUT), || body(&self.reader));
            self.unlock();
            result
        })
    }

    /// Blocks DDL on a table until [`Self::unpin_all`]. It does not wait, because that could deadlock with DDL.
    pub fn pin(&self, table: &Table) {
        self.reader.run(&format!(
            "LOCK TABLE {} IN ACCESS SHARE MODE NOWAIT; RELEASE unlocked; SAVEPOINT unlocked",
            table.definition.sql_source()
        ));
    }

    pub fn unpin_all(&self) {
        self.reader.run("ROLLBACK TO unpinned; SAVEPOINT unlocked");
    }

    /// Releases the other locks that would block DDL on the source.
    pub fn unlock(&self) {
        self.reader.run("ROLLBACK TO unlocked");
    }
}

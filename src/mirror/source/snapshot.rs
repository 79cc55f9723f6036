//! A transaction on the source that sees exactly the commits before a known WAL position.

use super::{Endpoint, LOCAL_LOCK_TIMEOUT, Lsn, Source, catalog, slot};
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::errors;
use crate::mirror::local::quote;
use crate::pg::error::OrRaise;
use crate::pg::server;
use std::time::Instant;

pub struct Snapshot {
    pub reader: Source,
    pub position: Lsn,
    pub taken: Instant,
}

impl Snapshot {
    /// Creates the mirror's slot if it has no position yet. Waits for the source's running transactions, so the caller must have none.
    pub fn take(endpoint: &Endpoint, control: &Source, mirror: &Mirror) -> Self {
        let (name, options) = match mirror.applied_lsn {
            Some(_) => (slot::snapshot_name(mirror), "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"),
            None if control.major_version() >= 17 => {
                (mirror.slot.clone(), "LOGICAL pgoutput (SNAPSHOT 'export', FAILOVER)")
            }
            None => (mirror.slot.clone(), "LOGICAL pgoutput EXPORT_SNAPSHOT"),
        };
        slot::drop_slot(control, &name);
        let (replication, reader) = (Source::connect_for_replication(endpoint), Source::connect(endpoint));
        replication.run("SET lock_timeout = 0");
        let created = replication.run(&format!("CREATE_REPLICATION_SLOT {} {options}", quote(&name)));
        let [_, position, snapshot, _] = &created[..] else { errors::protocol("The slot has no snapshot.").raise() };
        reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY");
        reader.run(&format!("SET TRANSACTION SNAPSHOT '{snapshot}'; SAVEPOINT unpinned; SAVEPOINT unlocked"));
        Self {
            reader,
            position: position.clone().try_into().map_err(errors::protocol).or_raise(),
            taken: Instant::now(),
        }
    }

    /// Runs `body`, which reads a table. Rewrites and TRUNCATE ignore snapshots, so the table must not have changed since this one.
    pub fn read<R>(&self, control: &Source, mirror: &Mirror, table: &Table, body: impl FnOnce(&Source) -> R) -> R {
        self.reader.run(&format!("LOCK TABLE {} IN ACCESS SHARE MODE", table.definition.sql_source()));
        if !catalog::is_unchanged(control, mirror, table) {
            errors::schema_changed().raise();
        }
        let result = server::with_setting(c"lock_timeout", Some(LOCAL_LOCK_TIMEOUT), || body(&self.reader));
        self.unlock();
        result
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

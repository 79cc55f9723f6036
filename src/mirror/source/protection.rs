//! Bounds how long a mirror can block the source's statements, or make them fail.

use super::{Endpoint, Source};
use crate::cluster::sys::client::libpq::Progress;
use crate::mirror::catalog::Mirror;
use crate::pg::server::process;
use pgrx::spi::quote_literal;
use std::ffi::CString;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

const IDENTITY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Whether process `holder` keeps a statement from locking a table. Maintenance does not count, since no writer queues behind it.
pub fn is_blocking(holder: &str) -> String {
    format!(
        "EXISTS (SELECT FROM pg_locks WHERE locktype = 'relation' AND NOT granted AND mode <> 'ShareUpdateExclusiveLock' AND {holder} = ANY (pg_blocking_pids(pid)))"
    )
}

/// Terminates a transaction of the mirror that blocks others. It runs on the source, so it also works while this server hangs, and it ends with that transaction.
pub struct LockWatch {
    _connection: Source,
}

impl LockWatch {
    /// `holder` must have begun its transaction.
    pub fn start(endpoint: &Endpoint, holder: &Source, limit: Duration) -> Self {
        let own = "SELECT json_build_array(pid, virtualtransaction) FROM pg_locks WHERE pid = pg_backend_pid() LIMIT 1";
        let (pid, transaction): (i32, String) = holder.value(own, &[]);
        let body = format!(
            "DECLARE since timestamptz; BEGIN
            WHILE EXISTS (SELECT FROM pg_locks WHERE pid = {pid} AND virtualtransaction = {}) LOOP
                since := CASE WHEN {} THEN coalesce(since, clock_timestamp()) END;
                PERFORM pg_terminate_backend({pid}) WHERE clock_timestamp() - since >= '{} ms';
                COMMIT;
                PERFORM pg_sleep(0.2);
            END LOOP; END",
            quote_literal(transaction),
            is_blocking(&pid.to_string()),
            limit.as_millis()
        );
        let connection = Source::connect(endpoint);
        // Nobody reads the result, so this proves that the role can use PL/pgSQL.
        connection.run("DO 'BEGIN END'");
        connection.send(&format!("DO {}", quote_literal(body)));
        Self { _connection: connection }
    }
}

/// Unpublishes the tables that have lost their replica identity, whose UPDATE and DELETE would fail. The mirror copies them again once they have one.
pub fn unpublish_keyless(mirror: &Mirror) -> String {
    let body = format!(
        "DECLARE statement text; BEGIN
        FOR statement IN WITH RECURSIVE tree (publication, root, member) AS (
                SELECT pubname, prrelid, prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = {}
                UNION ALL SELECT publication, root, inhrelid FROM tree JOIN pg_inherits ON inhparent = member JOIN pg_class c ON c.oid = inhrelid AND relispartition)
            SELECT DISTINCT format('ALTER PUBLICATION %I DROP TABLE ONLY %s', publication, root::regclass) FROM tree JOIN pg_class c ON c.oid = member
            WHERE relkind = 'r' AND relreplident <> 'f' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = member AND indisvalid AND indimmediate
                AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
        LOOP
            BEGIN EXECUTE statement; EXCEPTION WHEN OTHERS THEN NULL; END;
            COMMIT;
        END LOOP; END",
        quote_literal(&mirror.slot)
    );
    format!("DO {}", quote_literal(body))
}

/// Repeats [`unpublish_keyless`] on a thread, whatever the worker is doing, until it is dropped.
pub struct IdentityWatch(mpsc::Sender<()>);

impl IdentityWatch {
    pub fn start(endpoint: &Endpoint, mirror: &Mirror) -> Self {
        let (source, statement) =
            (Source::connect(endpoint), CString::new(unpublish_keyless(mirror)).unwrap_or_default());
        let (sender, receiver) = mpsc::channel();
        let watch = move || {
            let connection = &source.connection;
            let mut next = Instant::now();
            while receiver.recv_timeout(IDENTITY_CHECK_INTERVAL / 4) != Err(RecvTimeoutError::Disconnected)
                && connection.receive() != Progress::Failed
            {
                while connection.has_result() && connection.result().is_some() {}
                if connection.has_result() && next <= Instant::now() {
                    next = Instant::now() + IDENTITY_CHECK_INTERVAL;
                    connection.send_script(&statement);
                }
                connection.flush();
            }
        };
        // Without a thread it is not running, and is started again.
        process::spawn_thread("mirror identities", watch).ok();
        Self(sender)
    }

    pub fn is_running(&self) -> bool {
        self.0.send(()).is_ok()
    }
}

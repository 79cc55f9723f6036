//! A query that is about to start, which can still be given another snapshot.

use crate::executor::handle::handle;
use crate::node::{Ref, field, set};
use crate::pg_sys::{PlannedStmt, QueryDesc};
use crate::server::backend;
use crate::transaction::ids::Cid;
use crate::transaction::query_snapshot::{self, RetainedSnapshot};
use crate::transaction::snapshot::Snap;

handle! {
    /// Invariant: the argument of the ExecutorStart hook, before PostgreSQL has started it. Its tables are locked.
    StartingQuery(QueryDesc)
}

impl StartingQuery {
    #[inline]
    pub fn plan(self) -> Ref<PlannedStmt> {
        field!(self.plannedstmt).unwrap_or_else(|| unreachable!("query without a plan"))
    }

    /// See [`query_snapshot::is_replaceable`].
    pub fn has_replaceable_snapshot(self) -> bool {
        // SAFETY: the descriptor is live, and its snapshot is read only if it is the active one.
        unsafe { query_snapshot::is_replaceable(self.raw()) }
    }

    /// See [`query_snapshot::is_shared`].
    pub(crate) fn has_shared_snapshot(self) -> bool {
        // SAFETY: the descriptor is live, and has registered its snapshot.
        !self.snapshot.is_null() && unsafe { query_snapshot::is_shared(self.raw()) }
    }

    /// Whether no other query reads with its snapshot. EXECUTE starts a hidden portal, which shares it only with that statement.
    pub fn has_private_snapshot(self) -> bool {
        !self.has_shared_snapshot() || backend::active_portal().is_some_and(|portal| portal.is_starting_hidden)
    }

    /// Replaces its snapshot with a newer one, which is released. The command ID stays.
    pub fn advance_snapshot(self, newer: RetainedSnapshot) {
        let command = self.snap().map(Snap::command);
        self.set_snapshot(newer);
        newer.release();
        command.into_iter().for_each(|command| self.read_as_of(command));
    }

    /// Replaces its snapshot and the active one with a copy of `snapshot`.
    pub fn set_snapshot(self, snapshot: RetainedSnapshot) {
        assert!(Snap::active().is_some());
        // SAFETY: the query has not started, so no executor state refers to its snapshot.
        unsafe { snapshot.apply_to(self.raw()) }
    }

    // PRIVATE: [snapshot] Sets `curcid` of a query's registered snapshot.
    // Check: `UpdateActiveSnapshotCommandId`.
    /// Hides the changes of this command and of later ones from the query.
    pub fn read_as_of(self, command: Cid) {
        if let Some(snapshot) = field!(self.snapshot) {
            set!(snapshot, curcid = command.0);
        }
    }
}

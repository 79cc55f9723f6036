//! CREATE INDEX CONCURRENTLY on hypertables and sharded tables. PostgreSQL refuses it for partitioned tables.
//!
//! 1. The parent alone gets an invalid index, under a brief lock.
//! 2. Each chunk or shard builds its own index concurrently, in separate transactions.
//! 3. A last transaction marks the parent's index as valid.
//!
//! A distributed table takes the other nodes through the same steps, as [`Peers`].

use super::parts::statements::Next;
use super::sys::partition_index;
use crate::pg::catalog::Catalog;
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, field, set};
use crate::pg::pg_sys::{IndexStmt, Oid};
use crate::pg::storage::locks::Lock;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, partition, server};
use std::ffi::CStr;

const COMMAND: &CStr = c"CREATE INDEX CONCURRENTLY";

/// The other nodes' part in a build.
pub trait Peers {
    /// The invalid index exists here, and is not committed yet. May commit.
    fn define(&mut self, _build: &ConcurrentBuild, _index: Oid) -> Result<(), OrochiError> {
        Ok(())
    }

    /// This node's partitions have their indexes.
    fn build(&self) -> Result<(), OrochiError> {
        Ok(())
    }

    /// The last transaction. Must call `validate_here`.
    fn validate(
        &self,
        _index: Oid,
        validate_here: impl FnOnce() -> Result<(), OrochiError>,
    ) -> Result<(), OrochiError> {
        validate_here()
    }
}

/// For a table that only this node has.
pub struct NoPeers;

impl Peers for NoPeers {}

/// Whether a local hypertable qualifies: none of its chunks is partitioned itself.
pub fn supports_hypertable(table: Oid) -> bool {
    partition::below(table) == partition::leaves(table)
}

/// Invariant: a top-level statement of the table's owner, outside a transaction block, which may therefore commit.
pub struct ConcurrentBuild<'a> {
    statement: UtilityPlan,
    definition: Ref<IndexStmt>,
    next: &'a Next<'a>,
    table: Oid,
}

impl<'a> ConcurrentBuild<'a> {
    /// Raises an error unless the statement may run.
    ///
    /// # Safety
    /// The methods commit. No relation or snapshot may be held across them, and they must be called in the portal's memory context.
    pub unsafe fn begin(
        statement: UtilityPlan,
        definition: Ref<IndexStmt>,
        origin: Origin,
        next: &'a Next<'a>,
        table: Oid,
    ) -> Self {
        server::forbid_if_read_only(COMMAND);
        state::prevent_in_block(origin.is_top_level(), COMMAND);
        server::require_owner_of(table);
        Self { statement, definition, next, table }
    }

    /// Executes the statement unchanged. `None` if IF NOT EXISTS has skipped it.
    pub fn define_unpartitioned(&self) -> Option<Oid> {
        self.define(self.statement, LockMode::ShareUpdateExclusive)
    }

    /// The same for CREATE INDEX ON ONLY the parent.
    pub fn define_on_parent(&self) -> Option<Oid> {
        let only = self.definition.copy();
        set!(only, concurrent = false);
        set!(field!(only.relation)?, inh = false);
        self.define(self.statement.with_node(only), LockMode::ShareRowExclusive)
    }

    /// `lock` must conflict with itself, so that the new index is not another session's.
    fn define(&self, statement: UtilityPlan, lock: LockMode) -> Option<Oid> {
        let before = OpenRel::owned(self.table, lock).rel().index_oids();
        self.next.run(statement);
        let after = OpenRel::table(self.table, LockMode::AccessShare).rel().index_oids();
        after.into_iter().find(|index| !before.contains(index))
    }

    /// Builds and validates the index from [`Self::define_on_parent`].
    pub fn complete(&self, index: Oid, mut peers: impl Peers) -> Result<(), OrochiError> {
        // Tells health() that the invalid index is being built.
        let in_progress = Lock::object(Catalog::Index.oid(), index);
        in_progress.acquire_for_session(LockMode::AccessShare);
        // Without partitions it would be valid at once.
        partition_index::prepare(index)?;
        peers.define(self, index)?;
        self.build_partitions(index);
        peers.build()?;
        in_progress.release_with_transaction(LockMode::AccessShare);
        server::with_snapshot(|| peers.validate(index, || partition_index::set_valid(index, true)))
    }

    /// Step 2 alone.
    pub fn build_partitions(&self, index: Oid) {
        // SAFETY: `begin` has ruled out a transaction block, and its caller holds nothing that a commit releases.
        unsafe { partition_index::build(index) }
    }

    /// Commits, and begins a transaction without a snapshot.
    pub fn commit(&self) {
        // SAFETY: `begin` has ruled out a transaction block, and its caller holds nothing that a commit releases.
        unsafe { partition_index::commit_and_begin() }
    }
}

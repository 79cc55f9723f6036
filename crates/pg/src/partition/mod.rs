//! Range partitioning on one column: the partition key, partition bounds and tuple routing.

pub mod ddl;
pub mod frozen_partitions;
pub mod key_hasher;
pub mod owner_guard;
pub mod policies;

use super::catalog::label;
use super::ffi::externs::guarded;
use super::memory::ScratchContext;
use super::server::{self, owner_code};
use super::{Rel, compat};
use crate::catalog::cached_row;
use crate::catalog::{RelKind, lookup, unsharded};
use crate::ffi::headers;
use crate::pg_sys::{EState, ModifyTableState, PartitionRangeDatumKind, PartitionTupleRouting};
use crate::{LockMode, pg_sys};

use headers::PartitionKeyData as Key;

guarded! {
    /// The partition key; null for other tables (utils/partcache.h).
    fn RelationGetPartitionKey(relation: pg_sys::Relation) -> *const Key;
    /// The table whose partition a relation is (catalog/partition.h).
    fn get_partition_parent(relation: pg_sys::Oid, even_if_detached: bool) -> pg_sys::Oid;
    /// A table, its partitions, theirs and so on (catalog/pg_inherits.h).
    fn find_all_inheritors(table: pg_sys::Oid, lock: pg_sys::LOCKMODE, parents: *mut *mut pg_sys::List) -> *mut pg_sys::List;
    /// Adds a row to pg_inherits (catalog/pg_inherits.h).
    fn StoreSingleInheritance(relation: pg_sys::Oid, parent: pg_sys::Oid, number: i32);
    /// Deletes that row (catalog/pg_inherits.h).
    fn DeleteInheritsTuple(relation: pg_sys::Oid, parent: pg_sys::Oid, detaching: bool, name: *const std::ffi::c_char) -> bool;
    /// Prepares to find partitions for rows (executor/execPartition.h).
    fn ExecSetupPartitionTupleRouting(estate: *mut EState, relation: pg_sys::Relation) -> *mut PartitionTupleRouting;
    /// The partition of a row; raises an error if there is none (executor/execPartition.h).
    fn ExecFindPartition(
        state: *mut ModifyTableState,
        root: *mut pg_sys::ResultRelInfo,
        routing: *mut PartitionTupleRouting,
        slot: *mut pg_sys::TupleTableSlot,
        estate: *mut EState,
    ) -> *mut pg_sys::ResultRelInfo;
    /// Closes the partitions that were found (executor/execPartition.h).
    fn ExecCleanupTupleRouting(state: *mut ModifyTableState, routing: *mut PartitionTupleRouting);
}

/// A table's partition key; null if it has none. Loading it folds its expressions, which must not happen as a superuser.
fn key(table: Rel) -> *const Key {
    // SAFETY: the table is open, and so has its cache entry.
    unsafe {
        let load = || RelationGetPartitionKey(table.raw());
        if (*table.raw()).rd_partkey.is_null() && table.owner() != server::current_user() && server::is_superuser() {
            return owner_code::confine(table.owner(), || owner_code::restricted_statement(load));
        }
        load()
    }
}

/// The root of the partition tree that a table or index is a partition in.
pub fn topmost(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    ancestors(relation).last()
}

/// The parent of a partition, its parent, and so on.
pub fn ancestors(relation: pg_sys::Oid) -> impl Iterator<Item = pg_sys::Oid> {
    let above = |relation: &pg_sys::Oid| lookup::is_partition(*relation).then(|| parent(*relation));
    std::iter::successors(above(&relation), above)
}

/// Whether a relation is hash-partitioned, and not an unsharded table, whose partitions are the user's. It need not be locked.
pub fn is_by_hash(table: pg_sys::Oid) -> bool {
    let (cache, column) = (pg_sys::SysCacheIdentifier::PARTRELID, headers::Anum_pg_partitioned_table_partstrat as i16);
    // SAFETY: the row is pinned, and the column is a NOT NULL character.
    let strategy = |row| unsafe { pg_sys::SysCacheGetAttr(cache as i32, row, column, &mut false) }.value() as u8;
    cached_row(cache, table, strategy) == Some(b'h') && !unsharded::is(table)
}

/// A table and all its descendants, each locked in this mode.
pub fn family(table: pg_sys::Oid, lock: LockMode) -> Vec<pg_sys::Oid> {
    // SAFETY: within a transaction; the list is one of OIDs.
    unsafe { compat::oid_list(find_all_inheritors(table, lock.raw(), std::ptr::null_mut())) }
}

/// The leaf partitions of a table, at any depth. None is locked.
pub fn leaves(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    let has_rows = |table: &pg_sys::Oid| RelKind::of(*table) != RelKind::PARTITIONED_TABLE;
    family(table, LockMode::NoLock).into_iter().filter(has_rows).collect()
}

/// The partitions of a table, and theirs.
pub fn below(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    family(table, LockMode::NoLock).into_iter().filter(|found| *found != table).collect()
}

/// The partitions of a partitioned table, without theirs. None is locked.
pub fn own(table: Rel) -> Vec<pg_sys::Oid> {
    // SAFETY: the table is open and partitioned; its description has an OID for each partition.
    unsafe {
        let partitions = &*descriptor(table);
        (0..usize::try_from(partitions.nparts).unwrap_or(0)).map(|number| *partitions.oids.add(number)).collect()
    }
}

/// The table whose partition a partition is.
pub fn parent(partition: pg_sys::Oid) -> pg_sys::Oid {
    // SAFETY: a catalog scan by OID, which raises an error for a relation that is no partition.
    unsafe { get_partition_parent(partition, true) }
}

/// Like [`parent`], but accepts any relation, also one that is put apart or dropped concurrently.
pub fn attached_to(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    super::catalog::relations::class(relation).filter(|class| class.relispartition)?;
    let keys = [(1, pg_sys::F_OIDEQ, relation.into())];
    // SAFETY: the key is the index's first column, and a row begins with the child and the parent.
    unsafe {
        let parent = |row| (*pg_sys::heap_tuple_get_struct::<headers::FormData_pg_inherits>(row)).inhparent;
        super::access::row_scan::catalog_rows(
            headers::InheritsRelationId.into(),
            headers::InheritsRelidSeqnoIndexId,
            &keys,
            parent,
        )
        .pop()
    }
}

/// Hides a partition from its table, which this transaction has created. [`restore_partitions`] must follow in the same transaction.
pub fn hide_partition(table: pg_sys::Oid, partition: pg_sys::Oid) {
    // SAFETY: deletes a row of pg_inherits by OID, for tables that only this transaction can see. The name is optional.
    unsafe {
        DeleteInheritsTuple(partition, table, false, std::ptr::null());
        invalidate_partitions(table);
    }
}

/// Undoes [`hide_partition`].
pub fn restore_partitions(table: pg_sys::Oid, partitions: &[pg_sys::Oid]) {
    // SAFETY: inserts rows of pg_inherits by OID, for tables that only this transaction can see.
    unsafe {
        partitions.iter().for_each(|partition| StoreSingleInheritance(*partition, table, 1));
        invalidate_partitions(table);
    }
}

/// # Safety
/// Within a transaction that writes.
unsafe fn invalidate_partitions(table: pg_sys::Oid) {
    // SAFETY: queues an invalidation by OID, and raises an error for a missing table.
    unsafe {
        pg_sys::CacheInvalidateRelcacheByRelid(table);
        pg_sys::CommandCounterIncrement();
    }
}

/// The key column of a table that is range-partitioned on a single column.
pub fn range_column(table: Rel) -> Option<pg_sys::AttrNumber> {
    /// PARTITION_STRATEGY_RANGE
    const RANGE: u8 = b'r';
    if !table.is_partitioned() {
        return None;
    }
    // SAFETY: the table is open; its key stays as long.
    unsafe {
        let key = key(table).as_ref()?;
        let is_single_column = key.strategy as u8 == RANGE && key.partnatts == 1;
        is_single_column.then(|| *key.partattrs).filter(|number| *number > 0)
    }
}

/// The operator family by which a table would be partitioned by hash of a column of this type; `None` if that is not possible.
pub fn hash_family(column_type: pg_sys::Oid) -> Option<pg_sys::Oid> {
    // SAFETY: within a transaction; an entry of the type cache lives as long as the process.
    unsafe {
        let class = pg_sys::GetDefaultOpClass(column_type, pg_sys::HASH_AM_OID);
        // Of arrays and composite types it depends on what they consist of.
        let flags = pg_sys::TYPECACHE_HASH_EXTENDED_PROC as std::ffi::c_int;
        let can_hash = || {
            let entry = pg_sys::lookup_type_cache(pg_sys::getBaseType(column_type), flags);
            (*entry).hash_extended_proc != pg_sys::InvalidOid
        };
        (class != pg_sys::InvalidOid && can_hash()).then(|| pg_sys::get_opclass_family(class))
    }
}

/// The partition hash of a value; `None` if its type cannot be hash-partitioned.
///
/// # Safety
/// `value` must be of `value_type`.
pub unsafe fn hash_of(value_type: pg_sys::Oid, value: Option<pg_sys::Datum>) -> Option<u64> {
    let (mut is_null, mut value) = (value.is_none(), value.unwrap_or(pg_sys::Datum::null()));
    // SAFETY: within a transaction; an entry of the type cache lives as long as the process, and has the function that was asked for.
    unsafe {
        let flags = pg_sys::TYPECACHE_HASH_EXTENDED_PROC_FINFO as std::ffi::c_int;
        let entry = pg_sys::lookup_type_cache(pg_sys::getBaseType(value_type), flags);
        ((*entry).hash_extended_proc != pg_sys::InvalidOid).then_some(())?;
        let (function, mut collation) =
            (&raw mut (*entry).hash_extended_proc_finfo, pg_sys::get_typcollation(value_type));
        Some(pg_sys::compute_partition_hash_value(1, function, &raw mut collation, &raw mut value, &raw mut is_null))
    }
}

/// The partition key of a single-shard table. PostgreSQL rejects constant keys, but does not fold row comparisons.
pub const CONSTANT_KEY: &str = "(ROW(0, 0) <= ROW(0, 0))";

/// The column by whose hash a table is partitioned, or by which the partitions of a distributed table are.
#[derive(Clone, Copy)]
pub struct HashKey<'a> {
    column: pg_sys::AttrNumber,
    family: pg_sys::Oid,
    value_type: pg_sys::Oid,
    function: *mut pg_sys::FmgrInfo,
    collation: pg_sys::Oid,
    table: std::marker::PhantomData<&'a Key>,
}

impl HashKey<'_> {
    /// That of a table, which has to stay open as long as the value is used.
    pub fn of(table: Rel) -> Option<Self> {
        /// PARTITION_STRATEGY_HASH
        const HASH: u8 = b'h';
        if unsharded::is(table.oid()) {
            return Self::for_type(0, pg_sys::BOOLOID, pg_sys::InvalidOid);
        }
        if !table.is_partitioned() {
            return None;
        }
        // SAFETY: the key stays valid while the table is open, and each of its arrays has at least one member.
        unsafe {
            let key = key(table).as_ref()?;
            if key.strategy as u8 != HASH {
                return Self::from_labels(table);
            }
            let is_constant = || !pg_sys::contain_var_clause(key.partexprs.cast());
            (key.partnatts <= 1 && (*key.partattrs > 0 || is_constant())).then(|| Self {
                column: *key.partattrs,
                family: *key.partopfamily,
                value_type: *key.partopcintype,
                function: key.partsupfunc,
                collation: *key.partcollation,
                table: std::marker::PhantomData,
            })
        }
    }

    /// A range- or list-partitioned table may have no partition to take the key from, so its distribution column has a label.
    fn from_labels(table: Rel) -> Option<Self> {
        let is_labeled = |column: i16| label::get(table.oid(), column.into(), label::DISTRIBUTED).is_some();
        // SAFETY: the table is open. A type cache entry lives as long as the process, and its function is checked before use.
        unsafe {
            let last = is_labeled(0).then(|| (*table.desc()).natts as i16)?;
            let (column, kind, collation) = match (1..=last).find(|column| is_labeled(*column)) {
                Some(column) => (column, table.column_type(column), table.column_collation(column)),
                None => (0, pg_sys::BOOLOID, pg_sys::InvalidOid),
            };
            Self::for_type(column, kind, collation)
        }
    }

    /// The key that a table would have if it were partitioned by this column.
    pub fn for_column(table: Rel, column: pg_sys::AttrNumber) -> Option<Self> {
        Self::for_type(column, table.column_type(column), table.column_collation(column))
    }

    fn for_type(column: pg_sys::AttrNumber, kind: pg_sys::Oid, collation: pg_sys::Oid) -> Option<Self> {
        // SAFETY: type cache entries are never freed.
        unsafe {
            let flags = pg_sys::TYPECACHE_HASH_EXTENDED_PROC_FINFO as std::ffi::c_int;
            let entry = pg_sys::lookup_type_cache(pg_sys::getBaseType(kind), flags);
            ((*entry).hash_extended_proc != pg_sys::InvalidOid).then(|| Self {
                column,
                family: (*entry).hash_opf,
                value_type: (*entry).hash_opintype,
                function: &raw mut (*entry).hash_extended_proc_finfo,
                collation,
                table: std::marker::PhantomData,
            })
        }
    }

    /// The column; 0 for [`CONSTANT_KEY`].
    pub fn column(&self) -> pg_sys::AttrNumber {
        self.column
    }

    /// The operator family by which its values are equal.
    pub fn family(&self) -> pg_sys::Oid {
        self.family
    }

    /// The type that is hashed, which may be the base of the column's.
    pub fn value_type(&self) -> pg_sys::Oid {
        self.value_type
    }

    pub fn collation(&self) -> pg_sys::Oid {
        self.collation
    }

    /// The remainder by which the partition of a value is known; `None` is NULL.
    pub fn remainder(&self, value: Option<pg_sys::Datum>, modulus: u32) -> u32 {
        let (mut is_null, mut value) = (value.is_none(), value.unwrap_or(pg_sys::Datum::null()));
        let Self { function, mut collation, .. } = *self;
        // SAFETY: the function and collation are those of the key column, and the value comes from that column.
        let hash = unsafe {
            pg_sys::compute_partition_hash_value(1, function, &raw mut collation, &raw mut value, &raw mut is_null)
        };
        (hash % u64::from(modulus.max(1))) as u32
    }
}

/// The partition or gap that contains a value. The upper bound is exclusive, and `None` is unbounded.
pub struct EnclosingRange {
    /// Whether rows with these values have a partition.
    pub has_partition: bool,
    pub first: Option<pg_sys::Datum>,
    pub next: Option<pg_sys::Datum>,
}

/// A partition with its bounds. The upper one is exclusive, and `None` is unbounded.
pub struct Range {
    pub partition: pg_sys::Oid,
    pub first: Option<pg_sys::Datum>,
    pub next: Option<pg_sys::Datum>,
}

/// The partition descriptor, valid while the table is open. PostgreSQL rebuilds it after each change, and leaks over a kilobyte per
/// partition into the current memory context.
///
/// # Safety
/// The table must be partitioned.
unsafe fn descriptor(table: Rel) -> pg_sys::PartitionDesc {
    let _scratch = ScratchContext::enter();
    key(table);
    // SAFETY: the table is open; the description has memory of its own.
    unsafe { pg_sys::RelationGetPartitionDesc(table.raw(), true) }
}

/// The partition of a table that has the rows with this remainder, if it is partitioned by hash with this modulus.
pub fn by_remainder(table: Rel, remainder: u32, modulus: u32) -> Option<pg_sys::Oid> {
    is_by_hash(table.oid()).then(|| HashKey::of(table))??;
    // SAFETY: the table is open and partitioned by hash: there is an index for each remainder of the greatest modulus, negative without a partition.
    unsafe {
        let partitions = descriptor(table);
        let bounds = (*partitions).boundinfo.as_ref()?;
        let exists = u32::try_from(bounds.nindexes) == Ok(modulus) && remainder < modulus;
        let index = usize::try_from(exists.then(|| *bounds.indexes.add(remainder as usize))?).ok()?;
        Some(*(*partitions).oids.add(index))
    }
}

/// The remainder of a hash partition; `None` for other relations.
pub fn remainder(partition: pg_sys::Oid) -> Option<u32> {
    let (cache, column) = (pg_sys::SysCacheIdentifier::RELOID, pg_sys::Anum_pg_class_relpartbound as i16);
    // SAFETY: the row is pinned. The column is null or the text of a `PartitionBoundSpec`, which is parsed into new memory.
    let read = |row| unsafe {
        let mut is_null = false;
        let text = pg_sys::SysCacheGetAttr(cache as i32, row, column, &mut is_null);
        if is_null {
            return None;
        }
        let bound = pg_sys::stringToNode(pg_sys::text_to_cstring(text.cast_mut_ptr()));
        let bound = &*bound.cast::<pg_sys::PartitionBoundSpec>();
        (bound.strategy as u8 == b'h').then_some(bound.remainder.cast_unsigned())
    };
    cached_row(cache, partition, read).flatten()
}

/// The partitions of a table in the order of their values, but for a default one. The table has to stay open while they are used.
pub fn ranges(table: Rel) -> Vec<Range> {
    // SAFETY: the table is open and partitioned by ranges of one column; see `find_among` for how its partitions are described.
    unsafe {
        let partitions = descriptor(table);
        let Some(bounds) = (*partitions).boundinfo.as_ref() else { return Vec::new() };
        let limit = |number: usize| {
            let is_value = **bounds.kind.add(number) == PartitionRangeDatumKind::PARTITION_RANGE_DATUM_VALUE;
            is_value.then(|| **bounds.datums.add(number))
        };
        let limits = usize::try_from(bounds.ndatums).unwrap_or(0);
        let ends = (1..limits).filter_map(|end| Some((end, usize::try_from(*bounds.indexes.add(end)).ok()?)));
        let range =
            |(end, index)| Range { partition: *(*partitions).oids.add(index), first: limit(end - 1), next: limit(end) };
        ends.map(range).collect()
    }
}

/// Finds the range that contains a value. `is_after` tests whether a bound is greater than the value.
pub fn find(table: Rel, is_after: impl Fn(pg_sys::Datum) -> bool) -> EnclosingRange {
    // SAFETY: the table is open and partitioned by ranges of one column.
    unsafe { find_among(descriptor(table), is_after) }
}

/// # Safety
/// `partitions` must describe those of a table that is partitioned by ranges of one column.
unsafe fn find_among(partitions: pg_sys::PartitionDesc, is_after: impl Fn(pg_sys::Datum) -> bool) -> EnclosingRange {
    use PartitionRangeDatumKind::{PARTITION_RANGE_DATUM_MAXVALUE as MAX, PARTITION_RANGE_DATUM_MINVALUE as MIN};
    // SAFETY: the descriptor is for ranges of one column: it has `ndatums` sorted bounds, and `indexes` has one more entry.
    unsafe {
        let Some(bounds) = (*partitions).boundinfo.as_ref() else {
            return EnclosingRange { has_partition: false, first: None, next: None };
        };
        let kind = |number: usize| **bounds.kind.add(number);
        let limits = usize::try_from(bounds.ndatums).unwrap_or(0);
        let (mut low, mut high) = (0, limits);
        while low < high {
            let middle = (low + high) / 2;
            let after = match kind(middle) {
                MIN => false,
                MAX => true,
                _ => is_after(**bounds.datums.add(middle)),
            };
            if after { high = middle } else { low = middle + 1 }
        }
        let limit = |number: usize| (kind(number) != MIN && kind(number) != MAX).then(|| **bounds.datums.add(number));
        EnclosingRange {
            has_partition: bounds.default_index >= 0 || (low < limits && *bounds.indexes.add(low) >= 0),
            first: low.checked_sub(1).and_then(limit),
            next: (low < limits).then_some(low).and_then(limit),
        }
    }
}

/// Tuple routing for a running statement that writes to a partitioned table.
pub struct Routing {
    statement: *mut ModifyTableState,
    /// Replaced routings, to which queued triggers and subplans still refer.
    retired: Vec<*mut PartitionTupleRouting>,
    directories: Vec<pg_sys::PartitionDirectory>,
    /// There is no plan node that would close the current routing.
    is_standalone: bool,
}

// PRIVATE: [executor] Creates and replaces a running statement's tuple routing and partition directory, so that it sees
// new partitions.
// Check: `ExecSetupPartitionTupleRouting`, `ExecPrepareTupleRouting`, `ExecEndModifyTable`.
impl Routing {
    /// # Safety
    /// `statement` must write to a partitioned table, have begun, and outlive the value.
    pub unsafe fn new(statement: *mut ModifyTableState) -> Self {
        Self { statement, retired: Vec::new(), directories: Vec::new(), is_standalone: false }
    }

    /// Sets up tuple routing for a statement without a plan.
    ///
    /// # Safety
    /// As for [`Self::new`]; [`Self::end`] closes what the statement has used.
    pub unsafe fn begin(statement: *mut ModifyTableState) -> Self {
        let routing = Self { statement, retired: Vec::new(), directories: Vec::new(), is_standalone: true };
        let estate = routing.estate();
        // SAFETY: the statement has its executor state and an open partitioned table. The routing is allocated in the query's context.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            (*statement).mt_partition_tuple_routing = ExecSetupPartitionTupleRouting(estate, routing.table().raw());
            pg_sys::MemoryContextSwitchTo(old);
        }
        routing
    }

    /// The partition of a row, of a statement that [`Self::begin`] was called for.
    ///
    /// # Safety
    /// `root` must describe the partitioned table, and `slot` hold a row of it.
    pub unsafe fn partition(
        &self,
        root: *mut pg_sys::ResultRelInfo,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> *mut pg_sys::ResultRelInfo {
        // SAFETY: `begin` has set up the routing for the table of `root`, and `slot` holds a row of it.
        unsafe {
            let routing = (*self.statement).mt_partition_tuple_routing;
            ExecFindPartition(self.statement, root, routing, slot, self.estate())
        }
    }

    /// The statement.
    pub fn statement(&self) -> *mut ModifyTableState {
        self.statement
    }

    /// The partitioned table.
    pub fn table(&self) -> Rel<'_> {
        // SAFETY: a statement that has begun keeps its root result relation open.
        unsafe { Rel::new((*(*self.statement).rootResultRelInfo).ri_RelationDesc) }
    }

    fn estate(&self) -> *mut EState {
        // SAFETY: the constructors require a statement that has begun and outlives `self`.
        unsafe { (*self.statement).ps.state }
    }

    /// As [`find`], for this statement, which does not see partitions that came after its start. `table` is its own, or a partition of that.
    pub fn find(&self, table: Rel, is_after: impl Fn(pg_sys::Datum) -> bool) -> EnclosingRange {
        // SAFETY: the executor state outlives `self`, and the table is open. The directory is created on first use, in the query's context.
        unsafe {
            let estate = self.estate();
            if (*estate).es_partition_directory.is_null() {
                let uses_one_snapshot = pg_sys::XactIsoLevel >= pg_sys::XACT_REPEATABLE_READ as i32;
                (*estate).es_partition_directory =
                    pg_sys::CreatePartitionDirectory((*estate).es_query_cxt, !uses_one_snapshot);
            }
            let partitions = pg_sys::PartitionDirectoryLookup((*estate).es_partition_directory, table.raw());
            find_among(partitions, is_after)
        }
    }

    /// Makes new partitions visible to the statement.
    pub fn renew(&mut self) {
        let estate = self.estate();
        // SAFETY: the statement outlives `self`. The old routing and directory stay alive until `end`, and the new ones are in the query's context.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            if !(*estate).es_partition_directory.is_null() {
                self.directories.push((*estate).es_partition_directory);
                (*estate).es_partition_directory = std::ptr::null_mut();
            }
            // An UPDATE makes it when the first row leaves its partition.
            if !(*self.statement).mt_partition_tuple_routing.is_null() {
                self.retired.push((*self.statement).mt_partition_tuple_routing);
                (*self.statement).mt_partition_tuple_routing =
                    ExecSetupPartitionTupleRouting(estate, self.table().raw());
            }
            pg_sys::MemoryContextSwitchTo(old);
        }
    }

    /// Closes the replaced routings, and the one from [`Self::begin`]. Not done on drop: after an ERROR the resource owner does it.
    pub fn end(&mut self) {
        // SAFETY: the statement has ended, so no trigger or subplan uses these routings and directories. Draining frees each once.
        unsafe {
            if self.is_standalone {
                self.retired.push((*self.statement).mt_partition_tuple_routing);
            }
            for routing in self.retired.drain(..) {
                ExecCleanupTupleRouting(self.statement, routing);
            }
            for directory in self.directories.drain(..) {
                pg_sys::DestroyPartitionDirectory(directory);
            }
        }
    }
}

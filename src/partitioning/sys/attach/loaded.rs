//! Attaching and dropping large partitions in a time that does not depend on their rows.

use crate::pg::catalog::constraints;
use crate::pg::compat::pointers;
use crate::pg::ffi::externs::guarded;
use crate::pg::pg_sys::{self, List, NodeTag, Oid};
use crate::pg::{LockMode, OpenRel, partition};
use std::ffi::{CStr, CString, c_char};
use std::ptr::{null, null_mut};

guarded! {
    /// The statements that follow CREATE TABLE ... LIKE (parser/parse_utilcmd.h).
    fn expandTableLikeClause(table: *mut pg_sys::RangeVar, clause: *mut pg_sys::TableLikeClause) -> *mut List;
    /// Evaluates the values of a parsed bound (parser/parse_utilcmd.h).
    fn transformPartitionBound(state: *mut pg_sys::ParseState, parent: pg_sys::Relation, bound: *mut pg_sys::PartitionBoundSpec) -> *mut pg_sys::PartitionBoundSpec;
    /// A relation's partition constraint, with those of its ancestors (utils/partcache.h).
    fn RelationGetPartitionQual(relation: pg_sys::Relation) -> *mut List;
    /// Renumbers the columns in expressions for another relation (catalog/partition.h).
    fn map_partition_varattnos(expressions: *mut List, varno: i32, to: pg_sys::Relation, from: pg_sys::Relation) -> *mut List;
}

const BOUND_CONSTRAINT: &CStr = c"orochi_partition_bound";

/// Builds the indexes of `parent` on a future partition, so that ATTACH PARTITION only has to link them.
pub fn build_indexes(parent: Oid, table: Oid) {
    let _parent = OpenRel::table(parent, LockMode::AccessShare);
    let schema = OpenRel::table(table, LockMode::AccessExclusive).rel().schema();
    let mut clause = pg_sys::TableLikeClause {
        type_: NodeTag::T_TableLikeClause,
        relation: null_mut(),
        options: pg_sys::TableLikeOption::CREATE_TABLE_LIKE_INDEXES,
        relationOid: parent,
    };
    // SAFETY: both tables are locked. The statements are executed as CREATE TABLE does it.
    unsafe {
        let name = pg_sys::makeRangeVar(pg_sys::get_namespace_name(schema), pg_sys::get_rel_name(table), -1);
        for statement in pointers::<pg_sys::Node>(expandTableLikeClause(name, &mut clause)) {
            let mut planned = pg_sys::PlannedStmt {
                type_: NodeTag::T_PlannedStmt,
                commandType: pg_sys::CmdType::CMD_UTILITY,
                utilityStmt: statement,
                ..Default::default()
            };
            let context = pg_sys::ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND;
            pg_sys::standard_ProcessUtility(
                &mut planned,
                c"".as_ptr(),
                false,
                context,
                null_mut(),
                null_mut(),
                pg_sys::None_Receiver,
                null_mut(),
            );
            pg_sys::CommandCounterIncrement();
        }
    }
}

/// Calls `attach`, for a table whose rows are known to satisfy FOR VALUES `bound` and the parent's foreign keys. A check constraint that is
/// entered as valid keeps PostgreSQL from scanning it.
pub fn without_validation(parent: Oid, table: Oid, bound: &str, attach: impl FnOnce()) {
    add_bound_constraint(parent, table, bound);
    attach();
    if let Some(constraint) = constraints::by_name(table, BOUND_CONSTRAINT) {
        drop_object(constraints::CATALOG.into(), constraint);
    }
    for key in super::foreign_keys(table) {
        partition::below(table).into_iter().for_each(|below| super::copy_to(&key, table, below));
    }
}

// PRIVATE: [catalog] Adds a partition's bound as a valid check constraint without a scan, so that attaching skips its
// own.
// Check: `AddRelationNewConstraints`, `QueuePartitionConstraintValidation`.
fn add_bound_constraint(parent: Oid, table: Oid, bound: &str) {
    let open =
        [OpenRel::table(parent, LockMode::ShareUpdateExclusive), OpenRel::table(table, LockMode::AccessExclusive)];
    let [parent, table] = open.each_ref().map(|open| open.rel().raw());
    // The parser fills in the fields that differ between major versions.
    let text = CString::new(format!(
        "CREATE TABLE t PARTITION OF p (CONSTRAINT {} CHECK (true)) FOR VALUES {bound}",
        BOUND_CONSTRAINT.to_string_lossy()
    ))
    .unwrap_or_default();
    // SAFETY: both tables are open, and the text is one CREATE TABLE whose only element is a constraint.
    unsafe {
        let statement =
            (*pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr()))[0]).stmt.cast::<pg_sys::CreateStmt>();
        let bound = transformPartitionBound(pg_sys::make_parsestate(null_mut()), parent, (*statement).partbound);
        let conditions =
            pg_sys::list_concat(pg_sys::get_qual_from_partbound(parent, bound), RelationGetPartitionQual(parent));
        let condition = pg_sys::make_ands_explicit(map_partition_varattnos(conditions, 1, table, parent));
        let elements = (*statement).tableElts;
        let constraint = pointers::<pg_sys::Constraint>(elements)[0];
        ((*constraint).raw_expr, (*constraint).cooked_expr) = (null_mut(), pg_sys::nodeToString(condition.cast()));
        pg_sys::AddRelationNewConstraints(table, null_mut(), elements, false, true, true, null());
        pg_sys::CommandCounterIncrement();
    }
}

/// Drops a constraint that PostgreSQL derived for a referenced partition, and keeps the foreign key itself. Checks no rows.
pub fn drop_derived_key(constraint: Oid) {
    drop_derived(constraints::CATALOG.into(), constraint);
}

// PRIVATE: [catalog] Deletes the dependencies that tie a partition's copy of an object to its parent.
// Check: `DetachPartitionFinalize`, `DropClonedTriggersFromPartition`.
/// The same for any partition's copy of an object.
pub fn drop_derived(catalog: Oid, object: Oid) {
    use pg_sys::DependencyType::{DEPENDENCY_INTERNAL, DEPENDENCY_PARTITION_PRI, DEPENDENCY_PARTITION_SEC};
    for (on, kind) in [
        (catalog, DEPENDENCY_INTERNAL),
        (catalog, DEPENDENCY_PARTITION_PRI),
        (pg_sys::RelationRelationId, DEPENDENCY_PARTITION_SEC),
    ] {
        // SAFETY: changes the catalog by OIDs, as DETACH PARTITION does.
        unsafe {
            pg_sys::deleteDependencyRecordsForClass(catalog, object, on, kind as c_char);
            pg_sys::CommandCounterIncrement();
        }
    }
    drop_object(catalog, object);
}

/// DROP ... RESTRICT without event triggers or privilege checks.
pub fn drop_object(catalog: Oid, object: Oid) {
    let address = pg_sys::ObjectAddress { classId: catalog, objectId: object, objectSubId: 0 };
    // SAFETY: PostgreSQL locks the object, and raises an error if it is missing.
    unsafe {
        pg_sys::performDeletion(
            &address,
            pg_sys::DropBehavior::DROP_RESTRICT,
            pg_sys::PERFORM_DELETION_INTERNAL as i32,
        );
        pg_sys::CommandCounterIncrement();
    }
}

//! ATTACH PARTITION without blocking writes to the tables that foreign keys reference.
//!
//! PostgreSQL locks referenced tables against writes, so that no referenced row is deleted before the partition has its
//! triggers. That would serialize transactions that write both tables. An empty partition references nothing, so the
//! foreign keys are hidden from the statement. The partition's constraints and triggers are then created as children of
//! the parent's, with the functions that the statement would use.

pub mod loaded;

use crate::pg::catalog::foreign_key::ForeignKey;
use crate::pg::catalog::invalidation::Listener;
use crate::pg::ffi::headers;
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, compat, spi};
use std::cell::Cell;
use std::ffi::{CString, c_char};

thread_local! {
    /// The table whose foreign keys are hidden.
    static HIDDEN_TABLE: Cell<Oid> = const { Cell::new(pg_sys::InvalidOid) };
}

/// Attaches an empty table with the ALTER TABLE in `statement`, without locking referenced tables. Both tables belong to `owner`.
/// Statements of this session may be using the parent.
pub fn attach_empty(parent: Oid, partition: Oid, owner: Oid, statement: &str) {
    let keys = foreign_keys(parent);
    if keys.is_empty() {
        ddl::attach(parent, partition, owner, statement);
        return;
    }
    let hidden = HiddenForeignKeys::new(parent);
    ddl::attach(parent, partition, owner, statement);
    drop(hidden);
    for key in &keys {
        copy_to(key, parent, partition);
    }
}

/// Makes this process see a table without foreign keys, until it is dropped.
struct HiddenForeignKeys(OpenRel);

impl HiddenForeignKeys {
    fn new(table: Oid) -> Self {
        // Open, so that its entry in the relation cache stays where it is.
        let open = OpenRel::table(table, LockMode::NoLock);
        hide_foreign_keys(table);
        Self(open)
    }
}

impl Drop for HiddenForeignKeys {
    fn drop(&mut self) {
        HIDDEN_TABLE.set(pg_sys::InvalidOid);
        // SAFETY: the table is open; PostgreSQL makes the list when it next needs it.
        unsafe { (*self.0.rel().raw()).rd_fkeyvalid = false };
    }
}

/// The foreign keys of a table, without those that belong to another one because the table that it names is partitioned.
fn foreign_keys(table: Oid) -> Vec<ForeignKey> {
    // SAFETY: the table is open; the list is the relation cache's own. Planning the query takes as long as making a small table.
    if unsafe { pg_sys::RelationGetFKeyList(OpenRel::table(table, LockMode::NoLock).rel().raw()) }.is_null() {
        return Vec::new();
    }
    let query = "SELECT c.oid, c.conname::text, c.condeferrable, c.condeferred, c.convalidated, c.confrelid, c.conindid,
            ascii(c.confupdtype::text), ascii(c.confdeltype::text), ascii(c.confmatchtype::text),
            c.conkey, c.confkey, c.conpfeqop, c.conppeqop, c.conffeqop, c.confdelsetcols,
            (SELECT t.oid FROM pg_catalog.pg_trigger t
                WHERE t.tgconstraint = c.oid AND t.tgrelid = c.conrelid AND t.tgfoid = 'pg_catalog.\"RI_FKey_check_ins\"'::regproc),
            (SELECT t.oid FROM pg_catalog.pg_trigger t
                WHERE t.tgconstraint = c.oid AND t.tgrelid = c.conrelid AND t.tgfoid = 'pg_catalog.\"RI_FKey_check_upd\"'::regproc),
            coalesce((to_jsonb(c) ->> 'conenforced')::bool, true), coalesce((to_jsonb(c) ->> 'conperiod')::bool, false)
        FROM pg_catalog.pg_constraint c
        WHERE c.conrelid = $1 AND c.contype = 'f'
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_constraint p WHERE p.oid = c.conparentid AND p.conrelid = c.conrelid)
        ORDER BY c.conname";
    spi::rows(query, &[table.into()], |row| {
        Some(ForeignKey {
            oid: row.value(1),
            name: CString::new(row.value::<String>(2)).unwrap_or_default(),
            deferrable: row.value(3),
            deferred: row.value(4),
            validated: row.value(5),
            target: row.value(6),
            index: row.value(7),
            letters: [8, 9, 10].map(|column| row.value::<i32>(column) as c_char),
            columns: row.value(11),
            target_columns: row.value(12),
            operators: [row.value(13), row.value(14), row.value(15)],
            set_columns: row.value(16),
            triggers: [row.get(17), row.get(18)],
            enforced: row.value(19),
            period: row.value(20),
        })
    })
}

/// Makes this process see a table without foreign keys, until [`HIDDEN_TABLE`] says otherwise.
fn hide_foreign_keys(table: Oid) {
    #[pgrx::pg_guard]
    extern "C-unwind" fn on_invalidation(relation: Oid) {
        let hidden = HIDDEN_TABLE.get();
        // At the end of a transaction that an ERROR has ended nothing can be looked up, nor needs to be.
        if hidden != pg_sys::InvalidOid
            && crate::pg::server::in_transaction()
            && (relation == hidden || relation == pg_sys::InvalidOid)
        {
            empty_list(hidden);
        }
    }
    static LISTENER: Listener = Listener::new(|relation| on_invalidation(relation));
    LISTENER.start();
    HIDDEN_TABLE.set(table);
    empty_list(table);
}

// PRIVATE: [relcache] Hides foreign keys in `rd_fkeylist` and `rd_fkeyvalid` while an empty partition is attached, so
// that referenced tables stay writable.
// Check: `CloneFkReferencing` uses `RelationGetFKeyList`.
/// Sets the list of a table's foreign keys, which PostgreSQL makes when it first needs it, to an empty one. Nothing is freed: the list belongs
/// to the entry of the relation cache.
fn empty_list(table: Oid) {
    // Opening a table may process invalidations, which lead here again.
    let hidden = HIDDEN_TABLE.replace(pg_sys::InvalidOid);
    // SAFETY: this process holds a lock on the table; the reference is given back.
    unsafe {
        let relation = pg_sys::RelationIdGetRelation(table);
        if !relation.is_null() {
            (*relation).rd_fkeylist = std::ptr::null_mut();
            (*relation).rd_fkeyvalid = true;
            pg_sys::RelationClose(relation);
        }
    }
    HIDDEN_TABLE.set(hidden);
}

// PRIVATE: [catalog] Creates a partition's foreign key, with its dependencies and triggers.
// Check: The constraints and triggers that `CloneFkReferencing` creates.
/// Gives a partition the constraint and the triggers of a foreign key.
fn copy_to(key: &ForeignKey, parent: Oid, partition: Oid) {
    use pg_sys::DependencyType::{DEPENDENCY_PARTITION_PRI, DEPENDENCY_PARTITION_SEC};
    let address =
        |class: u32, object| pg_sys::ObjectAddress { classId: Oid::from(class), objectId: object, objectSubId: 0 };
    // SAFETY: within a transaction that holds locks on both tables; columns of a partition have the names of the parent's.
    unsafe {
        let own_number = |number: &i16| pg_sys::get_attnum(partition, pg_sys::get_attname(parent, *number, false));
        let columns: Vec<i16> = key.columns.iter().map(own_number).collect();
        let constraint = compat::create_foreign_key(key, partition, &columns);
        let own = address(headers::ConstraintRelationId, constraint);
        pg_sys::recordDependencyOn(&own, &address(headers::ConstraintRelationId, key.oid), DEPENDENCY_PARTITION_PRI);
        let table = address(pg_sys::RelationRelationId.to_u32(), partition);
        pg_sys::recordDependencyOn(&own, &table, DEPENDENCY_PARTITION_SEC);
        pg_sys::CommandCounterIncrement();
        let events =
            [(c"RI_FKey_check_ins", pg_sys::TRIGGER_TYPE_INSERT), (c"RI_FKey_check_upd", pg_sys::TRIGGER_TYPE_UPDATE)];
        for (trigger, (function, event)) in key.triggers.iter().zip(events) {
            let Some(parent_trigger) = *trigger else { continue };
            let statement = pg_sys::palloc0(size_of::<pg_sys::CreateTrigStmt>()).cast::<pg_sys::CreateTrigStmt>();
            (*statement).type_ = pg_sys::NodeTag::T_CreateTrigStmt;
            (*statement).isconstraint = true;
            (*statement).trigname = pg_sys::pstrdup(c"RI_ConstraintTrigger_c".as_ptr());
            (*statement).funcname = pg_sys::SystemFuncName(function.as_ptr().cast_mut());
            (*statement).row = true;
            (*statement).timing = pg_sys::TRIGGER_TYPE_AFTER as i16;
            (*statement).events = event as i16;
            (*statement).deferrable = key.deferrable;
            (*statement).initdeferred = key.deferred;
            let (nothing, none) = (std::ptr::null_mut(), pg_sys::InvalidOid);
            pg_sys::CreateTrigger(
                statement,
                std::ptr::null(),
                partition,
                key.target,
                constraint,
                key.index,
                none,
                parent_trigger,
                nothing,
                true,
                false,
            );
            pg_sys::CommandCounterIncrement();
        }
    }
}

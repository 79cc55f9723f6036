//! Partition DDL that runs as a subcommand of another statement: no event trigger fires, and the user needs no
//! privileges.
//!
//! It runs as superuser, because the owner may lack privileges on the schema, the tablespace or a type. User code must
//! not run that way, but ATTACH PARTITION evaluates functions in check constraints and indexes. [`OwnerGuard`] switches
//! to the owner first.

use super::owner_guard::{self, OwnerGuard};
use crate::catalog::object_access::Listener;
use crate::error::OrochiError;
use crate::ffi::headers;
use crate::node::NodeRef;
use crate::pg_sys::{self, Oid};
use crate::{LockMode, OpenRel};
use std::cell::Cell;
use std::ffi::{CStr, CString, c_int, c_void};
use std::sync::Once;

/// Suspends command collection for running event triggers, which may themselves write the row that needs a partition.
struct HiddenCommands;

impl HiddenCommands {
    fn begin() -> Self {
        // SAFETY: sets a flag if an event trigger is running.
        unsafe { pg_sys::EventTriggerInhibitCommandCollection() };
        Self
    }
}

impl Drop for HiddenCommands {
    fn drop(&mut self) {
        // SAFETY: clears a flag if an event trigger is running, and raises nothing.
        unsafe { pg_sys::EventTriggerUndoInhibitCommandCollection() };
    }
}

/// A utility statement as PostgreSQL executes it.
fn planned(text: &CStr) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the text is terminated, and has at most one statement; the node is zeroed, then its fields are set.
    unsafe {
        let raw = crate::compat::pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr()));
        let planned = pg_sys::palloc0(size_of::<pg_sys::PlannedStmt>()).cast::<pg_sys::PlannedStmt>();
        (*planned).type_ = pg_sys::NodeTag::T_PlannedStmt;
        (*planned).commandType = pg_sys::CmdType::CMD_UTILITY;
        (*planned).utilityStmt = raw.first().map_or(std::ptr::null_mut(), |raw| (**raw).stmt);
        planned
    }
}

/// Executes a statement about a new partition that evaluates nothing.
pub fn execute(statement: &str) {
    let text = CString::new(statement).unwrap_or_default();
    process(planned(&text), &text);
}

/// Executes a private copy of a user's statement for a partition, with the current privileges.
pub fn execute_parsed(statement: NodeRef, text: &CStr) {
    let planned = planned(c"");
    // SAFETY: the node has just been allocated.
    unsafe { (*planned).utilityStmt = statement.raw() };
    process(planned, text);
}

fn process(statement: *mut pg_sys::PlannedStmt, text: &CStr) {
    let nothing = std::ptr::null_mut::<c_void>();
    let _hidden = HiddenCommands::begin();
    // SAFETY: `planned` has built the statement, whose text outlives the call. The null arguments are optional.
    unsafe {
        pg_sys::ProcessUtility(
            statement,
            text.as_ptr(),
            false,
            pg_sys::ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND,
            nothing.cast(),
            nothing.cast(),
            pg_sys::None_Receiver,
            nothing.cast(),
        );
        pg_sys::CommandCounterIncrement();
    }
}

thread_local! {
    /// The partition that is being attached.
    static ATTACHING: Cell<*mut Attaching> = const { Cell::new(std::ptr::null_mut()) };
}

/// A table that becomes a partition.
struct Attaching {
    parent: pg_sys::Relation,
    partition: Oid,
    owner: Oid,
    guard: Option<OwnerGuard>,
    /// The parent's other references; `None` once they are restored.
    uses: Option<c_int>,
}

impl Attaching {
    // PRIVATE: [relcache] Hides a table's references in `rd_refcnt` and sets `rd_isnailed`, to attach a chunk during an
    // INSERT.
    // Check: `CheckTableNotInUse`, `RelationClearRelation`; `StoreCatalogInheritance1` calls the hook before any user
    // code runs.
    /// ALTER TABLE refuses a table that this session is using. Attaching a partition is safe then, as it is during other sessions'
    /// statements. So the other references are hidden, and the relation cache entry is nailed so that it is not freed.
    ///
    /// # Safety
    /// The parent must be open, and the value stay where it is until it is dropped.
    unsafe fn begin(&mut self) {
        thread_local! {
            static REGISTERED: Once = const { Once::new() };
        }
        // SAFETY: `parent` is open and `self` does not move. `end` restores the entry on drop or at process exit.
        unsafe {
            REGISTERED
                .with(|once| once.call_once(|| pg_sys::before_shmem_exit(Some(end_at_exit), pg_sys::Datum::from(0))));
            self.uses = Some(std::mem::replace(&mut (*self.parent).rd_refcnt, 1) - 1);
            (*self.parent).rd_isnailed = true;
        }
        ATTACHING.set(self);
    }

    /// Undoes [`Self::begin`].
    fn end(&mut self) {
        let Some(uses) = self.uses.take() else { return };
        // SAFETY: `attach` keeps the parent open.
        unsafe {
            (*self.parent).rd_refcnt += uses;
            (*self.parent).rd_isnailed = false;
        }
        ATTACHING.set(std::ptr::null_mut());
    }
}

impl Drop for Attaching {
    fn drop(&mut self) {
        self.end();
    }
}

/// A terminated process exits without unwinding, and then releases its references. Not guarded: it owns and raises nothing.
unsafe extern "C-unwind" fn end_at_exit(_code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: `ATTACHING` is null or points into a frame that is still on the stack, because exit does not unwind.
    if let Some(attaching) = unsafe { ATTACHING.get().as_mut() } {
        attaching.end();
    }
}

/// Detects that the table has become a partition, before its indexes, triggers and constraints are created.
fn on_attached(table: Oid) {
    // SAFETY: `ATTACHING` points to a local of `attach`, and is cleared before that is dropped.
    if let Some(attaching) = unsafe { ATTACHING.get().as_mut() }.filter(|attaching| attaching.partition == table) {
        attaching.end();
        attaching.guard = Some(OwnerGuard::install(attaching.owner));
    }
}

/// Executes the ALTER TABLE that makes a table a partition, also if statements of this session are using the parent. Both belong to `owner`.
pub fn attach(parent: Oid, partition: Oid, owner: Oid, statement: &str) {
    let lock = LockMode::ShareUpdateExclusive;
    let open = OpenRel::table(parent, lock);
    let indexes = owner_guard::fold_index_expressions(open.rel(), owner);
    let text = CString::new(statement).unwrap_or_default();
    let _hidden = HiddenCommands::begin();
    let (mut user, mut context) = (pg_sys::InvalidOid, 0);
    let mut attaching = Attaching { parent: open.rel().raw(), partition, owner, guard: None, uses: None };
    let _listener =
        Listener::new((pg_sys::ObjectAccessType::OAT_POST_ALTER, headers::InheritsRelationId.into()), on_attached);
    // SAFETY: within a transaction; the parent is open and locked, and what the statement refers to outlives it.
    unsafe {
        pg_sys::GetUserIdAndSecContext(&mut user, &mut context);
        let planned = planned(&text);
        let mut utility = pg_sys::AlterTableUtilityContext {
            pstmt: planned,
            queryString: text.as_ptr(),
            relid: parent,
            ..Default::default()
        };
        attaching.begin();
        pg_sys::AlterTable((*planned).utilityStmt.cast(), lock.raw(), &mut utility);
        if attaching.uses.is_some() {
            OrochiError::Internal("ATTACH PARTITION did not invoke the expected hook".into()).raise();
        }
        drop(attaching);
        pg_sys::SetUserIdAndSecContext(user, context);
        pg_sys::CommandCounterIncrement();
    }
    indexes.into_iter().for_each(|index| index.unlock(LockMode::AccessShare));
}

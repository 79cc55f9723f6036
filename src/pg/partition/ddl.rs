//! Partition DDL that runs as a subcommand of another statement: no event trigger fires, and the user needs no
//! privileges.
//!
//! It runs as superuser, because the owner may lack privileges on the schema, the tablespace or a type. User code must
//! not run that way, but ATTACH PARTITION evaluates functions in check constraints and indexes. [`OwnerGuard`] switches
//! to the owner first.

use super::owner_guard::{self, OwnerGuard};
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel};
use std::cell::Cell;
use std::ffi::{CStr, CString, c_int, c_void};
use std::sync::Once;

/// OID of pg_inherits.
const INHERITS: u32 = 2611;

/// While it lives, event triggers that are at work are told of no commands: the row that needs a partition may be one that an event trigger writes.
struct HiddenCommands;

impl HiddenCommands {
    fn begin() -> Self {
        // SAFETY: does nothing where no event trigger is at work.
        unsafe { pg_sys::EventTriggerInhibitCommandCollection() };
        Self
    }
}

impl Drop for HiddenCommands {
    fn drop(&mut self) {
        // SAFETY: as above; raises nothing.
        unsafe { pg_sys::EventTriggerUndoInhibitCommandCollection() };
    }
}

/// A utility statement as PostgreSQL executes it.
fn planned(text: &CStr) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the text is terminated, and has at most one statement; the node is zeroed, then its fields are set.
    unsafe {
        let raw = crate::pg::compat::pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr()));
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
    let _untold = HiddenCommands::begin();
    // SAFETY: within a transaction; the text outlives the statement.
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
    /// How often the parent is open for others; `None` once PostgreSQL knows of them again.
    uses: Option<c_int>,
    previous: pg_sys::object_access_hook_type,
}

impl Attaching {
    /// ALTER TABLE refuses a table that a statement of the session uses, for most of its forms would pull the rug from under it. A partition that is added does not: others add
    /// them beside running statements as well. So PostgreSQL sees the parent as one of those that it keeps open all the time, which stay when nobody uses them.
    ///
    /// # Safety
    /// The parent must be open, and the value stay where it is until it is dropped.
    unsafe fn begin(&mut self) {
        thread_local! {
            static REGISTERED: Once = const { Once::new() };
        }
        // SAFETY: the caller's promise; the hook is taken back when the value is dropped, if not before.
        unsafe {
            REGISTERED
                .with(|told| told.call_once(|| pg_sys::before_shmem_exit(Some(end_at_exit), pg_sys::Datum::from(0))));
            self.uses = Some(std::mem::replace(&mut (*self.parent).rd_refcnt, 1) - 1);
            (*self.parent).rd_isnailed = true;
            self.previous = pg_sys::object_access_hook;
            pg_sys::object_access_hook = Some(on_access);
        }
        ATTACHING.set(self);
    }

    /// Takes back what [`Self::begin`] has changed.
    fn end(&mut self) {
        let Some(uses) = self.uses.take() else { return };
        // SAFETY: the parent is open; a variable of this process.
        unsafe {
            (*self.parent).rd_refcnt += uses;
            (*self.parent).rd_isnailed = false;
            pg_sys::object_access_hook = self.previous;
        }
        ATTACHING.set(std::ptr::null_mut());
    }
}

impl Drop for Attaching {
    fn drop(&mut self) {
        self.end();
    }
}

/// A process that is told to end leaves without unwinding, and then counts who uses its tables. Not guarded: it owns nothing, and raises nothing.
unsafe extern "C-unwind" fn end_at_exit(_code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: the value is on the stack, on top of which the process is ending.
    if let Some(attaching) = unsafe { ATTACHING.get().as_mut() } {
        attaching.end();
    }
}

/// PostgreSQL tells that it has changed an object: also that a table has become a partition, before it makes indexes, triggers and constraints for it. Not guarded: it owns
/// nothing, and raises nothing of its own.
unsafe extern "C-unwind" fn on_access(
    access: pg_sys::ObjectAccessType::Type,
    class: Oid,
    object: Oid,
    part: c_int,
    argument: *mut c_void,
) {
    // SAFETY: the value stays as long as its hook.
    unsafe {
        let Some(attaching) = ATTACHING.get().as_mut() else { return };
        let previous = attaching.previous;
        let is_attached = access == pg_sys::ObjectAccessType::OAT_POST_ALTER
            && class.to_u32() == INHERITS
            && object == attaching.partition;
        if is_attached {
            attaching.end();
            attaching.guard = Some(OwnerGuard::install(attaching.owner));
        }
        if let Some(previous) = previous {
            previous(access, class, object, part, argument);
        }
    }
}

/// Executes the ALTER TABLE that makes a table a partition, also if statements of this session are using the parent. Both belong to `owner`.
pub fn attach(parent: Oid, partition: Oid, owner: Oid, statement: &str) {
    let lock = LockMode::ShareUpdateExclusive;
    let open = OpenRel::table(parent, lock);
    let indexes = owner_guard::fold_index_expressions(open.rel(), owner);
    let text = CString::new(statement).unwrap_or_default();
    let _untold = HiddenCommands::begin();
    let (mut user, mut context) = (pg_sys::InvalidOid, 0);
    let mut attaching =
        Attaching { parent: open.rel().raw(), partition, owner, guard: None, uses: None, previous: None };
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

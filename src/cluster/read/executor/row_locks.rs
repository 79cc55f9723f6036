//! ClusterLock locks rows on other nodes one by one, at the point where PostgreSQL would lock them.
//!
//! Such a row carries its ctid, and as its tableoid a small number that stands for the remote shard. No partition has that OID, so
//! LockRows above ignores the row.

use crate::cluster::map::{self, NodeId};
use crate::cluster::read::remote_query::locking_clause;
use crate::cluster::{connection, part};
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::pointers;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::ffi::unguarded;
use crate::pg::node::Ref;
use crate::pg::pg_sys::*;
use crate::pg::statement::{CheckAs, Deparsed};
use crate::pg::{OpenRel, pg_sys};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString};
use std::result::Result;
use std::string::String;

/// OIDs below this belong to system catalogs.
const MAX_SHARD_NUMBER: u32 = FirstGenbkiObjectId;

#[derive(Clone, Copy, PartialEq, Eq)]
struct RemoteShard {
    node: NodeId,
    /// On that node.
    oid: u32,
    table: Oid,
    /// Invalid for the current user.
    reader: Oid,
}

thread_local! {
    /// The shards that this session has numbered.
    static SHARDS: RefCell<Vec<RemoteShard>> = const { RefCell::new(Vec::new()) };
    /// The last query for which a node has stopped at its row limit.
    static TRUNCATED: Cell<*const EState> = const { Cell::new(std::ptr::null()) };
}

pub fn note_truncated(query: *const EState) {
    TRUNCATED.set(query);
}

pub fn shard_number(node: NodeId, oid: u32, (table, reader): (Oid, Oid)) -> Result<u32, OrochiError> {
    let shard = RemoteShard { node, oid, table, reader };
    SHARDS.with_borrow_mut(|shards| {
        // Rows of a shard mostly come together.
        let index = shards.iter().rposition(|known| *known == shard).unwrap_or_else(|| {
            shards.push(shard);
            shards.len() - 1
        });
        let number = u32::try_from(index + 1).ok().filter(|number| *number < MAX_SHARD_NUMBER);
        number.ok_or_else(|| OrochiError::TooMuch { what: "this session has locked rows in too many shards".into() })
    })
}

custom_node::named_node!(c"ClusterLock", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ..custom_node::NO_METHODS
});

pub struct State {
    locks: Vec<Lock>,
    /// Rows were left out, for others have locked them.
    has_skipped: bool,
}

/// Where the rows of a table are among the columns, and how they are locked.
struct Lock {
    table: AttrNumber,
    tid: AttrNumber,
    clause: String,
    skips: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core makes nodes in the memory of the query.
    unsafe { custom_node::create::<State>(&raw const EXEC_METHODS.0, None).cast() }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments; our plans have marks.
    unsafe {
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        let child = (*plan).scan.plan.lefttree;
        (*node).ss.ps.lefttree = ExecInitNode(child, estate, flags);
        // Rows come in the slots of the child.
        (*node).ss.ps.resultopsset = true;
        (*node).ss.ps.resultopsfixed = false;
        let find = |name: String| {
            let name = CString::new(name).unwrap_or_default();
            match ExecFindJunkAttributeInTlist((*child).targetlist, name.as_ptr()) {
                0 => OrochiError::Internal(format!("a plan that locks rows lacks {}", name.to_string_lossy())).raise(),
                found => found,
            }
        };
        let marks = pointers::<PlanRowMark>((*plan).custom_private).into_iter().map(|mark| Lock {
            table: find(format!("tableoid{}", (*mark).rowmarkId)),
            tid: find(format!("ctid{}", (*mark).rowmarkId)),
            clause: locking_clause(Ref::of(mark)),
            skips: (*mark).waitPolicy == LockWaitPolicy::LockWaitSkip,
        });
        custom_node::set_state(node, State { locks: marks.collect(), has_skipped: false });
    }
}

/// The next row whose locks could be had. Not guarded, as that of the scan.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: core's arguments; the child is there as long as the node.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        loop {
            if !(*child).chgParam.is_null() {
                unguarded::ExecReScan(child);
            }
            let Some(next) = (*child).ExecProcNode else { return std::ptr::null_mut() };
            let slot = next(child);
            if !(*(*node).ss.ps.state).es_epq_active.is_null() {
                return slot;
            }
            if slot.is_null() || u32::from((*slot).tts_flags) & TTS_FLAG_EMPTY != 0 {
                check_end(node);
                return slot;
            }
            if lock(node, slot) {
                return slot;
            }
        }
    }
}

/// Refuses to say that there are no more rows if nodes have some that they did not send.
///
/// # Safety
/// `node` must have begun.
#[pg_guard]
unsafe extern "C-unwind" fn check_end(node: *mut CustomScanState) {
    // SAFETY: `execute` holds no reference to the state.
    unsafe {
        if state(node).has_skipped && std::ptr::eq(TRUNCATED.get(), (*node).ss.ps.state) {
            OrochiError::NotDone {
                what: "too many rows are locked by other transactions".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                detail: "The first 1000 candidate rows on a node are all locked.".into(),
                hint: Some("Retry, or add a WHERE condition that gives each session different rows."),
            }
            .raise();
        }
    }
}

/// Locks what other nodes have of a row; false if that is to be left out.
///
/// # Safety
/// `node` must have begun, and `slot` hold a row of its child.
#[pg_guard]
unsafe extern "C-unwind" fn lock(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> bool {
    // SAFETY: the junk columns are an oid and a tid, and `execute` holds no reference to the state.
    error_fields::keep(|| unsafe {
        let state = state(node);
        let is_locked = state.locks.iter().all(|lock| {
            let mut is_null = false;
            let table = ExecGetJunkAttribute(slot, lock.table, &mut is_null).value() as u32;
            if is_null || table == 0 || table >= MAX_SHARD_NUMBER {
                return true;
            }
            let tid = ExecGetJunkAttribute(slot, lock.tid, &mut is_null);
            let tid = CStr::from_ptr(OidOutputFunctionCall(Oid::from(F_TIDOUT), tid)).to_owned();
            lock_remote_row(table, tid, lock).or_raise()
        });
        state.has_skipped |= !is_locked;
        is_locked
    })
}

fn lock_remote_row(number: u32, tid: CString, lock: &Lock) -> Result<bool, OrochiError> {
    let found = SHARDS.with_borrow(|shards| shards.get(number as usize - 1).copied()).zip(map::current()?);
    let (shard, map) = found.ok_or_else(|| OrochiError::Internal("a remote row has no shard".into()))?;
    // Through the parent, whose policies apply.
    let (table, alias) = (OpenRel::table(shard.table, NoLock).rel().sql_name(), part::alias(map.version, 1));
    let text = format!("SELECT 1 FROM {table} AS {alias} WHERE tableoid = $1::oid AND ctid = $2::tid{}", lock.clause);
    let link = connection::to(shard.node)?;
    let statement = Deparsed { text: &text, check_as: CheckAs::all(shard.reader) };
    link.may_have_written.set(true);
    let reply = link.query_deparsed(
        statement,
        Some(Default::default()),
        &[CString::new(shard.oid.to_string()).ok(), Some(tid)],
    )?;
    let mut found = 0;
    while let Some(answer) = reply.next()? {
        found += answer.rows();
    }
    match found > 0 || lock.skips {
        true => Ok(found > 0),
        // It may not be what the statement asks for any more, or be there no more.
        false => Err(OrochiError::NotDone {
            what: "could not lock a row due to a concurrent update".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: format!(
                "The row is on node {}, and was selected by a join, filter or LIMIT on the coordinator.",
                shard.node
            ),
            hint: Some("Retry the transaction."),
        }),
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe { custom_node::rescan_child(node, (*node).ss.ps.lefttree) };
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        ExecEndNode((*node).ss.ps.lefttree);
        custom_node::drop_state::<State>(node);
    }
}

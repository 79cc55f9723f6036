//! Records the rows that a statement changes in the coordinator's copy, and sends them to the other nodes.
//!
//! It observes the result relation, so it sees the changes in their order and before any AFTER trigger fires.

use super::row_format::{RowEncoder, TextRow};
use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::executor::write::participant::control::Request;
use crate::cluster::executor::write::participant::replay::Changes;
use crate::cluster::executor::write::row_store::Row;
use crate::cluster::executor::write::scope::Scope;
use crate::cluster::executor::write::target::Target;
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::transaction::unseen;
use crate::pg::catalog::names;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{Executor, Slot};
use crate::pg::pg_sys::Oid;
use crate::pg::statement::result_relation::{ResultRelation, RowObserver};
use crate::pg::transaction::ids::SubXid;
use crate::pg::{LockMode, OpenRel};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

const BATCH_BYTES: usize = 1 << 20;

pub struct Capture {
    table: Oid,
    map: Rc<ClusterMap>,
    scope: Rc<Scope>,
    subtransaction: SubXid,
    is_unbatched: bool,
    is_cascade: bool,
    /// For the old and the new row.
    encoders: RefCell<[RowEncoder; 2]>,
    pending: RefCell<Vec<(Option<TextRow>, Option<TextRow>)>>,
    pending_bytes: Cell<usize>,
}

thread_local! {
    /// Those of the running statements, innermost last.
    static ACTIVE: RefCell<Vec<Weak<Capture>>> = const { RefCell::new(Vec::new()) };
}

fn innermost() -> Option<Rc<Capture>> {
    ACTIVE.with_borrow_mut(|active| {
        active.retain(|capture| capture.strong_count() > 0);
        active.last()?.upgrade()
    })
}

/// Sends the changes of an enclosing statement, which have to arrive before those of a nested one.
pub fn flush_enclosing() -> Result<(), OrochiError> {
    let Some(capture) = innermost().filter(|capture| capture.pending_bytes.get() > 0) else { return Ok(()) };
    if capture.subtransaction != SubXid::current() {
        let detail = "A function that the statement calls indirectly writes within an EXCEPTION block.";
        return Err(unsupported("modify reference", capture.table, detail, "Call the function from a trigger."));
    }
    capture.scope.open();
    capture.flush()
}

impl Capture {
    /// [`Self::flush`] has to be called after the last change.
    pub fn begin(
        target: &Target,
        scope: &Rc<Scope>,
        is_unbatched: bool,
        is_cascade: bool,
    ) -> Result<Rc<Self>, OrochiError> {
        let table = target.table;
        target.nodes().into_iter().try_for_each(|node| unseen::write(table.oid(), node))?;
        if !is_cascade {
            crate::cluster::executor::write::participant::cascade::check_remote_write(table.oid())?;
        }
        let capture = Rc::new(Self {
            table: table.oid(),
            map: target.map.clone(),
            scope: scope.clone(),
            subtransaction: SubXid::current(),
            is_unbatched,
            is_cascade,
            encoders: RefCell::new([RowEncoder::identity(table), RowEncoder::whole(table)]),
            pending: RefCell::default(),
            pending_bytes: Cell::new(0),
        });
        ACTIVE.with_borrow_mut(|active| active.push(Rc::downgrade(&capture)));
        Ok(capture)
    }

    fn push(&self, old: Option<TextRow>, new: Option<TextRow>) -> Result<(), OrochiError> {
        let values = old.iter().chain(&new).flatten();
        let bytes: usize = values.map(|value| size_of_val(value) + value.as_ref().map_or(0, String::len)).sum();
        self.pending_bytes.set(self.pending_bytes.get() + 2 * size_of::<TextRow>() + bytes);
        self.pending.borrow_mut().push((old, new));
        if !self.is_unbatched && self.pending_bytes.get() < BATCH_BYTES {
            return Ok(());
        }
        self.scope.open();
        self.flush()
    }

    pub fn flush(&self) -> Result<(), OrochiError> {
        if self.pending_bytes.take() == 0 {
            return Ok(());
        }
        let nodes: Vec<_> = self.map.others().map(|node| node.id).collect();
        self.scope.isolate_user_code(&nodes)?;
        let table = OpenRel::table(self.table, LockMode::NoLock);
        let changes = Changes {
            schema: names::schema(table.rel().schema()).unwrap_or_default(),
            table: table.rel().c_name(),
            map_version: self.map.version,
            is_cascade: self.is_cascade,
            is_in_scope: self.scope.begin_on(&nodes)?,
            rows: self.pending.take(),
        };
        self.scope.with_user_code(&nodes, || Request::Replay(changes).send(&nodes))
    }
}

/// Captures a fragment through which COPY fills the coordinator's copy.
pub fn attach_to_fragment(relation: ResultRelation, executor: Executor) {
    let table = relation.table();
    let has_user_triggers = || crate::cluster::executor::write::target::has_own_triggers(table);
    if let Some(capture) = innermost().filter(|capture| capture.table == table.oid() && has_user_triggers()) {
        // SAFETY: the relation is the capture's table, and its fragment ends before the COPY that owns the capture.
        unsafe { relation.observe_rows(executor, &*capture) };
    }
}

impl RowObserver for Capture {
    unsafe fn row_changed(&self, old: Option<Slot>, new: Option<Slot>) {
        // SAFETY: a capture only observes its own table, for which both encoders were created.
        let encode =
            |slot: Option<Slot>, side: usize| Some(unsafe { self.encoders.borrow_mut()[side].encode(Row(slot?)) });
        self.push(encode(old, 0), encode(new, 1)).or_raise();
    }
}

//! Records the rows that a statement changes in the coordinator's copy, and sends them to the other nodes.
//!
//! The result relation gets an additional AFTER ROW trigger whose WHEN condition is [`record`]. PostgreSQL evaluates the condition right
//! after each change, so changes are seen in their order and before any trigger fires. It is false, so nothing is queued.

use super::row_format::{RowEncoder, TextRow};
use crate::cluster::map::ClusterMap;
use crate::cluster::unseen;
use crate::cluster::write::errors::unsupported;
use crate::cluster::write::participant::control::Request;
use crate::cluster::write::participant::replay::Changes;
use crate::cluster::write::row_store::Row;
use crate::cluster::write::scope::Scope;
use crate::cluster::write::target::Target;
use crate::pg::Rel;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Datum, EState, ExprContext, ExprState, ResultRelInfo, SubTransactionId};
use std::cell::{Cell, RefCell};
use std::ffi::CStr;
use std::rc::{Rc, Weak};

const BATCH_BYTES: usize = 1 << 20;

pub struct Capture {
    table: Rel,
    map: Rc<ClusterMap>,
    scope: Rc<Scope>,
    subtransaction: SubTransactionId,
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

fn current_subtransaction() -> SubTransactionId {
    // SAFETY: reads the transaction state of this process.
    unsafe { pg_sys::GetCurrentSubTransactionId() }
}

/// Sends the changes of an enclosing statement, which have to arrive before those of a nested one.
pub fn flush_enclosing() -> Result<(), OrochiError> {
    let Some(capture) = innermost().filter(|capture| capture.pending_bytes.get() > 0) else { return Ok(()) };
    if capture.subtransaction != current_subtransaction() {
        let detail = "A function that the statement calls indirectly writes within an EXCEPTION block.";
        return Err(unsupported("modify reference", capture.table.oid(), detail, "Call the function from a trigger."));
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
            crate::cluster::write::participant::cascade::check_remote_write(table.oid())?;
        }
        let capture = Rc::new(Self {
            table,
            map: target.map.clone(),
            scope: scope.clone(),
            subtransaction: current_subtransaction(),
            is_unbatched,
            is_cascade,
            encoders: RefCell::new([RowEncoder::identity(table), RowEncoder::whole(table)]),
            pending: RefCell::default(),
            pending_bytes: Cell::new(0),
        });
        ACTIVE.with_borrow_mut(|active| active.push(Rc::downgrade(&capture)));
        Ok(capture)
    }

    /// # Safety
    /// `relation` must be a result relation of `estate` for this table, and change rows only while the capture exists.
    pub unsafe fn attach(&self, relation: *mut ResultRelInfo, estate: *mut EState) {
        use pg_sys::{TRIGGER_TYPE_DELETE, TRIGGER_TYPE_INSERT, TRIGGER_TYPE_ROW, TRIGGER_TYPE_UPDATE};
        let name = c"orochi_capture".as_ptr().cast_mut();
        let tgtype = (TRIGGER_TYPE_ROW | TRIGGER_TYPE_INSERT | TRIGGER_TYPE_UPDATE | TRIGGER_TYPE_DELETE) as i16;
        let trigger = pg_sys::Trigger {
            tgname: name,
            tgqual: name,
            tgtype,
            tgenabled: pg_sys::TRIGGER_FIRES_ALWAYS as _,
            ..Default::default()
        };
        let condition = ExprState {
            flags: pg_sys::EEO_FLAG_IS_QUAL as u8,
            evalfunc: Some(record),
            evalfunc_private: std::ptr::from_ref(self).cast_mut().cast(),
            ..Default::default()
        };
        // SAFETY: a result relation owns its descriptor and these arrays, which have one element per trigger. `tgqual` is not parsed,
        // because the condition is already initialised.
        unsafe {
            let (relation, previous) = (&mut *relation, pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt));
            let mut all = relation.ri_TrigDesc.as_ref().copied().unwrap_or_default();
            let count = all.numtriggers as usize;
            append(&mut all.triggers, count, trigger);
            append(&mut relation.ri_TrigFunctions, count, Default::default());
            append(&mut relation.ri_TrigWhenExprs, count, Ref::alloc(condition).raw());
            if !relation.ri_TrigInstrument.is_null() {
                append(&mut relation.ri_TrigInstrument, count, Default::default());
            }
            all.numtriggers += 1;
            (all.trig_insert_after_row, all.trig_update_after_row, all.trig_delete_after_row) = (true, true, true);
            relation.ri_TrigDesc = Ref::alloc(all).raw();
            pg_sys::MemoryContextSwitchTo(previous);
        }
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
        let changes = Changes {
            // SAFETY: the schema of an open table exists, and its name is terminated.
            schema: unsafe { CStr::from_ptr(pg_sys::get_namespace_name(self.table.schema())) }.to_owned(),
            table: self.table.c_name(),
            map_version: self.map.version,
            is_cascade: self.is_cascade,
            is_in_scope: self.scope.begin_on(&nodes)?,
            rows: self.pending.take(),
        };
        self.scope.with_user_code(&nodes, || Request::Replay(changes).send(&nodes))
    }
}

/// Captures a fragment through which COPY fills the coordinator's copy.
///
/// # Safety
/// `relation` must be the result relation of a fragment that has started with `estate`.
pub unsafe fn attach_to_fragment(relation: *mut ResultRelInfo, estate: *mut EState) {
    // SAFETY: the fragment ends before the COPY that owns the capture.
    unsafe {
        let table = Rel::new((*relation).ri_RelationDesc);
        let has_user_triggers = || crate::cluster::write::target::has_own_triggers(table);
        if let Some(capture) = innermost().filter(|capture| capture.table.oid() == table.oid() && has_user_triggers()) {
            capture.attach(relation, estate);
        }
    }
}

/// # Safety
/// `array` must have `count` elements.
unsafe fn append<T: Copy>(array: &mut *mut T, count: usize, value: T) {
    // SAFETY: the new array has one more element.
    unsafe {
        let longer = pg_sys::palloc(size_of::<T>() * (count + 1)).cast::<T>();
        (0..count).for_each(|position| longer.add(position).write(*array.add(position)));
        longer.add(count).write(value);
        *array = longer;
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn record(condition: *mut ExprState, context: *mut ExprContext, is_null: *mut bool) -> Datum {
    // SAFETY: `attach` stored the capture. A WHEN condition gets the table's old row as the inner tuple and the new row as the outer one.
    error_fields::keep(|| unsafe {
        let capture = &*(*condition).evalfunc_private.cast::<Capture>();
        let encode = |slot, side: usize| Row::new(slot).map(|row| capture.encoders.borrow_mut()[side].encode(row));
        capture.push(encode((*context).ecxt_innertuple, 0), encode((*context).ecxt_outertuple, 1)).or_raise();
        *is_null = false;
        Datum::from(false)
    })
}

//! What PostgreSQL passes to a trigger function.

use crate::Rel;
use crate::pg_sys::{self, FunctionCallInfo, TriggerData};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TriggerEvent {
    Insert,
    Update,
    Delete,
    Truncate,
}

/// Invariant: the trigger function has not returned, so its table is open and its rows are valid.
#[derive(Clone, Copy)]
pub struct TriggerCall<'a>(&'a TriggerData);

impl<'a> TriggerCall<'a> {
    /// `None` unless the function is called as a trigger.
    ///
    /// # Safety
    /// `call` must be the frame of a call that lasts for `'a`.
    #[inline]
    pub unsafe fn new(call: FunctionCallInfo) -> Option<Self> {
        // SAFETY: the frame is live, and the tag of its context is checked before the cast.
        unsafe { pgrx::called_as_trigger(call).then(|| Self(&*(*call).context.cast())) }
    }

    #[inline]
    pub fn data(self) -> &'a TriggerData {
        self.0
    }

    #[inline]
    pub fn table(&self) -> Rel<'_> {
        // SAFETY: the executor keeps the table open while its trigger runs.
        unsafe { Rel::new(self.0.tg_relation) }
    }

    #[inline]
    pub fn event(self) -> TriggerEvent {
        match self.0.tg_event & pg_sys::TRIGGER_EVENT_OPMASK {
            pg_sys::TRIGGER_EVENT_INSERT => TriggerEvent::Insert,
            pg_sys::TRIGGER_EVENT_UPDATE => TriggerEvent::Update,
            pg_sys::TRIGGER_EVENT_DELETE => TriggerEvent::Delete,
            _ => TriggerEvent::Truncate,
        }
    }

    /// False for every trigger that CREATE TRIGGER can define.
    #[inline]
    pub fn is_internal(self) -> bool {
        // SAFETY: `tg_trigger` points into the result relation's descriptor, which outlives the call.
        unsafe { (*self.0.tg_trigger).tgisinternal }
    }
}

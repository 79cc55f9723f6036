//! Records the net effect of a statement's SET and `set_config` calls, so that another backend can repeat it.
//!
//! The statement runs in a GUC nesting level of its own, in which PostgreSQL accounts for exception blocks and the SET clauses of functions.

use super::parameter::owned;
use crate::compat;
use crate::pg_sys::{self, GucAction, GucContext, GucSource, GucStackState, config_generic, config_type};
use pgrx::pg_guard;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::ffi::{CString, c_int};

pub type Receiver = fn(Vec<Change>);

#[derive(Clone, Serialize, Deserialize)]
pub struct Change {
    pub name: String,
    /// `None` for RESET.
    value: Option<String>,
    is_local: bool,
    /// It has passed the privilege check of a superuser's setting.
    is_privileged: bool,
}

thread_local! {
    /// Taken during a recording.
    static RECEIVER: Cell<Option<Receiver>> = const { Cell::new(None) };
    /// Saves most backends the search for changes.
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// For the recordings that follow. An error ends it.
pub fn send_to(receiver: Option<Receiver>) {
    RECEIVER.set(receiver);
}

/// From now on, code in this backend may change settings.
pub fn expect() {
    IS_EXPECTED.set(true);
}

/// Owns nothing, so `body` may be unguarded.
pub fn record(body: &dyn Fn()) {
    let Some(receiver) = RECEIVER.take() else { return body() };
    // SAFETY: within a transaction, whose abort closes the level after an error.
    let level = unsafe { pg_sys::NewGUCNestLevel() };
    body();
    RECEIVER.set(Some(receiver));
    finish(level);
}

#[pg_guard]
extern "C-unwind" fn finish(level: c_int) {
    let changes = changes_at(level);
    // SAFETY: `record` has opened the level.
    unsafe { pg_sys::AtEOXact_GUC(true, level) };
    if let Some(receiver) = RECEIVER.get().filter(|_| !changes.is_empty()) {
        receiver(changes);
    }
}

/// Reports the changes that outlast a transaction which is about to commit.
pub fn report_committed(receiver: Receiver) {
    let changes = Vec::from_iter(changes_at(1).into_iter().filter(|change| !change.is_local));
    if !changes.is_empty() {
        receiver(changes);
    }
}

fn changes_at(level: c_int) -> Vec<Change> {
    let records = if IS_EXPECTED.get() { compat::session::all_settings() } else { Vec::new() };
    // SAFETY: no library is loaded meanwhile.
    records.into_iter().flat_map(|record| unsafe { changes_of(record, level) }).collect()
}

// PRIVATE: [session] Reads a setting's stack of saved values, to find what a statement has set.
// Check: `push_old_value`, `AtEOXact_GUC`.
/// # Safety
/// `record` must be that of a setting.
unsafe fn changes_of(record: *mut config_generic, level: c_int) -> Vec<Change> {
    // SAFETY: a record has a terminated name. The masked value is valid in the state GUC_SET_LOCAL, and has the record's type.
    unsafe {
        let config_generic { name, context, source, scontext, vartype, stack, .. } = *record;
        let Some(entry) = stack.as_ref().filter(|entry| entry.nest_level == level && context >= GucContext::PGC_SUSET)
        else {
            return Vec::new();
        };
        let change = |value, is_local, setter| Change {
            name: owned(name),
            value,
            is_local,
            is_privileged: [context, setter].contains(&GucContext::PGC_SUSET),
        };
        let value = (source == GucSource::PGC_S_SESSION).then(|| owned(pg_sys::GetConfigOption(name, false, false)));
        match entry.state {
            GucStackState::GUC_SET => vec![change(value, false, scontext)],
            GucStackState::GUC_LOCAL => vec![change(value, true, scontext)],
            GucStackState::GUC_SET_LOCAL => {
                let masked = entry.masked.val;
                let masked = match vartype {
                    config_type::PGC_BOOL => masked.boolval.to_string(),
                    config_type::PGC_INT => masked.intval.to_string(),
                    config_type::PGC_REAL => masked.realval.to_string(),
                    config_type::PGC_STRING => owned(masked.stringval),
                    _ => owned(pg_sys::config_enum_lookup_by_value(record.cast(), masked.enumval)),
                };
                vec![change(Some(masked), false, entry.masked_scontext), change(value, true, scontext)]
            }
            _ => Vec::new(),
        }
    }
}

impl Change {
    /// SET LOCAL, or its RESET for `None`.
    pub fn local(name: String, value: Option<String>, is_privileged: bool) -> Self {
        Self { name, value, is_local: true, is_privileged }
    }

    pub fn apply(self) {
        super::placeholders::expect(&self.name);
        let to_c = |text| CString::new(text).unwrap_or_default();
        let (name, value) = (to_c(self.name), self.value.map(to_c));
        let value = value.as_ref().map_or(std::ptr::null(), |value| value.as_ptr());
        let context = if self.is_privileged { GucContext::PGC_SUSET } else { GucContext::PGC_USERSET };
        let action = if self.is_local { GucAction::GUC_ACTION_LOCAL } else { GucAction::GUC_ACTION_SET };
        // SAFETY: within a transaction; the strings are copied.
        unsafe {
            pg_sys::set_config_option(name.as_ptr(), value, context, GucSource::PGC_S_SESSION, action, true, 0, false)
        };
    }
}

//! Runs code with another session's `DateStyle`, `IntervalStyle` and `extra_float_digits`, while results stay in the portable format.

use crate::pg_sys::{self, DestReceiver, QueryDesc, TupleDesc, TupleTableSlot};
use crate::server::session_settings;
use crate::statement;
use crate::types::exact_text::ExactText;
use pgrx::pg_guard;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::mem::ManuallyDrop;

// PRIVATE: [layout] Copies the numbers of date and interval styles.
// Check: `USE_POSTGRES_DATES`, `DATEORDER_YMD`, `INTSTYLE_POSTGRES`.
/// By the values of the variables in miscadmin.h.
const DATE_STYLES: [&CStr; 4] = [c"Postgres", c"ISO", c"SQL", c"German"];
const DATE_ORDERS: [&CStr; 3] = [c"YMD", c"DMY", c"MDY"];
const INTERVAL_STYLES: [&CStr; 4] = [c"postgres", c"postgres_verbose", c"sql_standard", c"iso_8601"];

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(C)]
pub struct Styles {
    date: c_int,
    order: c_int,
    interval: c_int,
    float_digits: c_int,
}

thread_local! {
    /// Taken while they are in effect, so that functions can change the settings.
    static ADOPTED: Cell<Option<Styles>> = const { Cell::new(None) };
}

impl Styles {
    /// `None` if they are the portable ones.
    pub fn current() -> Option<Self> {
        // SAFETY: only the main thread changes settings.
        let styles = unsafe {
            Self {
                date: pg_sys::DateStyle,
                order: pg_sys::DateOrder,
                interval: pg_sys::IntervalStyle,
                float_digits: pg_sys::extra_float_digits,
            }
        };
        ((styles.date as u32, styles.interval as u32) != (pg_sys::USE_ISO_DATES, pg_sys::INTSTYLE_POSTGRES)
            || styles.float_digits < 1)
            .then_some(styles)
    }

    /// Until the end of the enclosing [`session_settings::scoped`].
    pub fn set_scoped(self) {
        // Each part of DateStyle can be set alone, but German also changes the order.
        session_settings::set_scoped(c"DateStyle", DATE_STYLES.get(self.date as usize).copied(), false);
        session_settings::set_scoped(c"DateStyle", DATE_ORDERS.get(self.order as usize).copied(), false);
        session_settings::set_scoped(c"IntervalStyle", INTERVAL_STYLES.get(self.interval as usize).copied(), false);
        let digits = std::ffi::CString::new(self.float_digits.to_string()).ok();
        session_settings::set_scoped(c"extra_float_digits", digits.as_deref(), false);
    }
}

/// For the deparsed statements that follow, and for [`with_adopted`]. An error ends it. The executor hooks must call [`around_query`].
pub fn adopt(styles: Option<Styles>) {
    ADOPTED.set(styles);
}

/// Owns nothing, so `body` may be unguarded.
pub fn with_adopted(body: &dyn Fn()) {
    #[pg_guard]
    extern "C-unwind" fn set(styles: Styles) {
        styles.set_scoped();
    }
    let Some(styles) = ADOPTED.take() else { return body() };
    session_settings::scoped(true, || {
        set(styles);
        body();
    });
    ADOPTED.set(Some(styles));
}

/// Passes rows on while the portable format is in effect.
#[repr(C)]
struct Proxy(DestReceiver, *mut DestReceiver);

// PRIVATE: [executor] Replaces the receiver of a started query with a proxy.
// Check: `standard_ExecutorRun` reads `dest` for each run.
/// # Safety
/// `query` must have started, and `body` must run or finish it.
pub unsafe fn around_query(query: *mut QueryDesc, body: &dyn Fn()) {
    // SAFETY: a started query has a plan. The proxy outlives `body`, and a failed query sends no more rows. Only a run reads the receiver behind it.
    unsafe {
        if ADOPTED.get().is_none() || !statement::is_deparsed((*(*query).plannedstmt).stmt_location) {
            return body();
        }
        let base = DestReceiver {
            receiveSlot: Some(receive),
            rStartup: Some(start),
            rShutdown: Some(shut_down),
            ..*pg_sys::None_Receiver
        };
        let mut proxy = Proxy(base, (*query).dest);
        (*query).dest = (&raw mut proxy).cast();
        with_adopted(body);
        (*query).dest = proxy.1;
    }
}

unsafe extern "C-unwind" fn receive(slot: *mut TupleTableSlot, proxy: *mut DestReceiver) -> bool {
    // After an error, the abort restores the settings.
    let exact = ManuallyDrop::new(ExactText::begin());
    // SAFETY: the executor passes the proxy, which holds the query's receiver.
    let goes_on = unsafe {
        let inner = (*proxy.cast::<Proxy>()).1;
        (*inner).receiveSlot.is_some_and(|receive| receive(slot, inner))
    };
    drop(ManuallyDrop::into_inner(exact));
    goes_on
}

unsafe extern "C-unwind" fn start(proxy: *mut DestReceiver, operation: c_int, columns: TupleDesc) {
    // SAFETY: the executor passes the proxy, which holds the query's receiver.
    unsafe {
        let inner = (*proxy.cast::<Proxy>()).1;
        (*inner).rStartup.inspect(|start| start(inner, operation, columns));
    }
}

unsafe extern "C-unwind" fn shut_down(proxy: *mut DestReceiver) {
    // SAFETY: the executor passes the proxy, which holds the query's receiver.
    unsafe {
        let inner = (*proxy.cast::<Proxy>()).1;
        (*inner).rShutdown.inspect(|shut_down| shut_down(inner));
    }
}

//! SQL statements that are executed here, in the session's transaction, with values given as text.

use super::error::OrochiError;
use super::externs::guarded;
use pgrx::pg_sys::{self, DestReceiver, Tuplestorestate};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char};

guarded! {
    /// Says where rows are stored that a query returns (executor/tstoreReceiver.h).
    fn SetTuplestoreDestReceiverParams(
        receiver: *mut DestReceiver,
        store: *mut Tuplestorestate,
        memory: pg_sys::MemoryContext,
        detoast: bool,
        columns: pg_sys::TupleDesc,
        failure: *const c_char,
    );
}

/// A session keeps so many plans.
const MOST_PLANS: usize = 400;

thread_local! {
    /// Plans of statements, by their texts and how many parameters they have.
    static PLANS: RefCell<HashMap<(String, usize), pg_sys::SPIPlanPtr>> = RefCell::default();
    /// How many of them are being executed.
    static RUNNING: Cell<usize> = const { Cell::new(0) };
}

/// Counts a plan while it is executed.
struct Running;

impl Running {
    fn begin() -> Self {
        RUNNING.set(RUNNING.get() + 1);
        Self
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING.set(RUNNING.get() - 1);
    }
}

/// Executes a statement, and returns how many rows it has written or read. Rows that it returns are added to `rows`, if there is any.
///
/// # Safety
/// `rows` must be null or a valid store, made in the current memory context or one above.
pub unsafe fn execute(
    statement: &str,
    parameters: &[Option<CString>],
    rows: *mut Tuplestorestate,
) -> Result<u64, OrochiError> {
    let text = to_c(statement)?;
    // SAFETY: the caller's promise.
    unsafe { run(parameters, rows, |options| pg_sys::SPI_execute_extended(text.as_ptr(), options)) }
}

/// The same for a statement that is executed again and again: it is planned once.
///
/// # Safety
/// As for [`execute`].
pub unsafe fn execute_planned(
    statement: &str,
    parameters: &[Option<CString>],
    rows: *mut Tuplestorestate,
) -> Result<u64, OrochiError> {
    let key = (statement.to_owned(), parameters.len());
    let known = PLANS.with_borrow(|plans| plans.get(&key).copied());
    let text = to_c(statement)?;
    // SAFETY: the caller's promise; a plan that is kept lives until it is freed, which is not while one is executed.
    unsafe {
        run(parameters, rows, |options| {
            let plan = known.unwrap_or_else(|| {
                let mut types = vec![pg_sys::TEXTOID; key.1];
                let plan = pg_sys::SPI_prepare(text.as_ptr(), key.1 as i32, types.as_mut_ptr());
                if !plan.is_null() && pg_sys::SPI_keepplan(plan) == 0 {
                    forget_plans();
                    PLANS.with_borrow_mut(|plans| plans.insert(key, plan));
                }
                plan
            });
            let _running = Running::begin();
            if plan.is_null() { pg_sys::SPI_result } else { pg_sys::SPI_execute_plan_extended(plan, options) }
        })
    }
}

/// Makes room if there are many plans.
///
/// # Safety
/// Within a transaction.
unsafe fn forget_plans() {
    if RUNNING.get() == 0 && PLANS.with_borrow(HashMap::len) >= MOST_PLANS {
        for plan in PLANS.take().into_values() {
            // SAFETY: kept until now, and nobody executes it.
            unsafe { pg_sys::SPI_freeplan(plan) };
        }
    }
}

fn to_c(statement: &str) -> Result<CString, OrochiError> {
    CString::new(statement).map_err(|_| OrochiError::Internal("a statement has a zero byte".into()))
}

/// Has a statement executed with these parameters.
///
/// # Safety
/// As for [`execute`].
unsafe fn run(
    parameters: &[Option<CString>],
    rows: *mut Tuplestorestate,
    execute: impl FnOnce(&pg_sys::SPIExecuteOptions) -> i32,
) -> Result<u64, OrochiError> {
    // SAFETY: within a transaction; the list has as many parameters as it is made for, and lives as long as the statement.
    unsafe {
        let mut options = pg_sys::SPIExecuteOptions { params: texts(parameters), ..Default::default() };
        if !rows.is_null() {
            options.dest = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestTuplestore);
            let memory = pg_sys::CurrentMemoryContext;
            SetTuplestoreDestReceiverParams(options.dest, rows, memory, false, std::ptr::null_mut(), std::ptr::null());
        }
        pg_sys::SPI_connect();
        let result = execute(&options);
        let count = pg_sys::SPI_processed;
        pg_sys::SPI_finish();
        if result < 0 {
            let what = CStr::from_ptr(pg_sys::SPI_result_code_string(result)).to_string_lossy();
            return Err(OrochiError::Internal(format!("could not execute a statement: {what}")));
        }
        Ok(count)
    }
}

/// Parameters of type text.
///
/// # Safety
/// Within a transaction.
unsafe fn texts(parameters: &[Option<CString>]) -> pg_sys::ParamListInfo {
    if parameters.is_empty() {
        return std::ptr::null_mut();
    }
    // SAFETY: the list has room for as many.
    unsafe {
        let list = pg_sys::makeParamList(parameters.len() as i32);
        let places = (*list).params.as_mut_ptr();
        for (number, value) in parameters.iter().enumerate() {
            let place = &mut *places.add(number);
            place.ptype = pg_sys::TEXTOID;
            place.pflags = pg_sys::PARAM_FLAG_CONST as u16;
            place.isnull = value.is_none();
            if let Some(value) = value {
                place.value = pg_sys::Datum::from(pg_sys::cstring_to_text(value.as_ptr()));
            }
        }
        list
    }
}

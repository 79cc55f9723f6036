//! Deparsed statements, and their local execution with parameters of type text.
//!
//! - [`analysis`]: name resolution. [`privileges`]: privileges and row security. [`prepared`]: the plan cache.

pub mod analysis;
pub mod prepared;
mod privileges;

pub use privileges::{CheckAs, is_deparsed, waive_checked_privileges};

use super::error::OrochiError;
use super::ffi::externs::guarded;
use super::server;
use analysis::Setup;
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

/// SQL that a coordinator has generated from a statement whose privileges it has checked.
#[derive(Clone, Copy)]
pub struct Deparsed<'a> {
    /// Qualifies every name outside `pg_catalog`.
    pub text: &'a str,
    pub check_as: CheckAs,
}

/// An SPI plan, with the memory that its parser setup callback reads.
struct Plan {
    raw: pg_sys::SPIPlanPtr,
    _setup: Box<Setup>,
    _types: Vec<pg_sys::Oid>,
}

impl Plan {
    /// # Safety
    /// SPI must be connected.
    unsafe fn new(text: &CStr, check_as: CheckAs, parameters: usize) -> Self {
        let types = vec![pg_sys::TEXTOID; parameters];
        let mut setup = Box::new(Setup { check_as, types: types.as_ptr(), count: parameters as i32 });
        // SAFETY: the setup and its types are on the heap, and are kept with the plan.
        let raw = server::with_standard_literals(|| unsafe {
            pg_sys::SPI_prepare_params(text.as_ptr(), Some(analysis::parser_setup), (&raw mut *setup).cast(), 0)
        });
        Self { raw, _setup: setup, _types: types }
    }
}

/// A session keeps so many plans.
const MOST_PLANS: usize = 400;

thread_local! {
    /// Plans of statements, by text, roles and number of parameters.
    static PLANS: RefCell<HashMap<(String, CheckAs, usize), Plan>> = RefCell::default();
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
pub unsafe fn execute_deparsed(
    statement: Deparsed,
    cache_plan: bool,
    parameters: &[Option<CString>],
    rows: *mut Tuplestorestate,
) -> Result<u64, OrochiError> {
    let key = cache_plan.then(|| (statement.text.to_owned(), statement.check_as, parameters.len()));
    let cached = key.as_ref().and_then(|key| PLANS.with_borrow(|plans| plans.get(key).map(|plan| plan.raw)));
    let text = to_c(statement.text)?;
    // Parameters are text, which the statement casts while it runs.
    let _exact = super::types::exact_text::ExactArrays::begin();
    // SAFETY: `run` connects SPI, and cached plans are not freed while any plan runs. SPI returns an error code for a null plan.
    unsafe {
        run(parameters, rows, |options| {
            let execute = |plan| {
                let _running = Running::begin();
                pg_sys::SPI_execute_plan_extended(plan, options)
            };
            if let Some(plan) = cached {
                return execute(plan);
            }
            let plan = Plan::new(&text, statement.check_as, parameters.len());
            let raw = plan.raw;
            if let Some(key) = key.filter(|_| pg_sys::SPI_keepplan(raw) == 0) {
                forget_plans();
                PLANS.with_borrow_mut(|plans| plans.insert(key, plan));
            }
            execute(raw)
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
            unsafe { pg_sys::SPI_freeplan(plan.raw) };
        }
    }
}

fn to_c(statement: &str) -> Result<CString, OrochiError> {
    CString::new(statement).map_err(|_| OrochiError::Internal("statement contains a null byte".into()))
}

/// Has a statement executed with these parameters.
///
/// # Safety
/// As for [`execute_deparsed`].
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

//! Parse analysis of deparsed statements.
//!
//! The coordinator has already resolved the names of the client's statement, so the deparsed text is analyzed with only `pg_catalog` in `search_path`
//! and with USAGE on all schemas. That environment lasts from the parser setup callback to the post-analysis hook. The plan cache therefore enters it again
//! for each re-analysis, while rewriting, planning and execution see the client's.
//!
//! Analysis runs user code in one case: a literal of an array, row or range of a domain evaluates the domain's constraints. The extra privilege is dropped before
//! the first function is called, and user functions get the client's `search_path`.

use super::privileges::{self, CheckAs};
use super::rules;
use crate::pg::catalog::object_access::Listener;
use crate::pg::ffi::externs::guarded;
use crate::pg::pg_sys::{self, FmgrHookEventType, GucAction, Oid, ParseState, Query};
use crate::pg::server::session_settings;
use crate::pg::server::{self, function_language, identity::CurrentUser};
use pgrx::pg_guard;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_char, c_int, c_void};

guarded! {
    /// Gives `$n` its type during analysis (parser/parse_param.h).
    fn setup_parse_fixed_parameters(state: *mut ParseState, types: *const Oid, count: c_int);
}

/// Spelled without a space, which distinguishes it from the SET clause of a function.
const SEARCH_PATH: &CStr = c"pg_catalog,pg_temp";

/// An analysis in progress.
struct Analysis {
    /// Identifies the statement by its address.
    text: *const c_char,
    check_as: CheckAs,
    transaction_level: c_int,
    settings_level: c_int,
    client_path: CString,
    /// Nesting depth of the user functions that are running.
    calls: usize,
}

thread_local! {
    static ACTIVE: RefCell<Vec<Analysis>> = const { RefCell::new(Vec::new()) };
    /// The user to restore, while names are resolved with USAGE on all schemas.
    static ELEVATED: Cell<Option<(CurrentUser, Listener)>> = const { Cell::new(None) };
}

/// The argument of [`parser_setup`].
pub(super) struct Setup {
    pub check_as: CheckAs,
    pub types: *const Oid,
    pub count: c_int,
}

/// # Safety
/// `setup` must point to a [`Setup`] with `count` types.
#[pg_guard]
pub unsafe extern "C-unwind" fn parser_setup(state: *mut ParseState, setup: *mut c_void) {
    // SAFETY: the parser passes its state, and the argument that was stored with this callback.
    unsafe {
        let setup = &*setup.cast::<Setup>();
        setup_parse_fixed_parameters(state, setup.types, setup.count);
        begin((*state).p_sourcetext, setup.check_as);
    }
}

/// Enters the environment. The analysis of `text` must follow immediately.
pub fn begin(text: *const c_char, check_as: CheckAs) {
    let client_path = CString::new(server::search_path()).unwrap_or_default();
    // SAFETY: `end` closes the level, and so does transaction abort.
    let settings_level = unsafe { pg_sys::NewGUCNestLevel() };
    for (name, value) in [(c"search_path", SEARCH_PATH), (c"array_nulls", c"on"), (c"transform_null_equals", c"off")] {
        server::set(name, Some(value), GucAction::GUC_ACTION_SAVE);
    }
    let transaction_level = server::transaction_level();
    let analysis = Analysis { text, check_as, transaction_level, settings_level, client_path, calls: 0 };
    ACTIVE.with_borrow_mut(|active| active.push(analysis));
    if !server::is_superuser() {
        let user = CurrentUser::get();
        ELEVATED.set(Some((user, Listener::dropping_privileges(|_| drop_privilege()))));
        let context = user.context | pg_sys::SECURITY_LOCAL_USERID_CHANGE as c_int;
        CurrentUser { role: pg_sys::ROLE_PG_READ_ALL_DATA.into(), context }.set();
    }
}

/// Whether a deparsed statement is being analyzed or rewritten. Raises nothing.
pub fn is_active() -> bool {
    ACTIVE.with_borrow(|active| !active.is_empty()) || rules::are_suspended()
}

/// Leaves the environment, unless `query` is a statement of user code that the analysis has called.
///
/// # Safety
/// `query` must be the result of analyzing `text`.
#[pg_guard]
pub unsafe extern "C-unwind" fn end(text: *const c_char, query: *mut Query) {
    let Some(analysis) = ACTIVE.with_borrow_mut(|active| active.pop_if(|last| last.text == text)) else { return };
    drop_privilege();
    // SAFETY: `begin` opened the level, and the rewriter has not seen the query yet.
    unsafe {
        pg_sys::AtEOXact_GUC(true, analysis.settings_level);
        privileges::mark(query, analysis.check_as);
        privileges::restrict_to_supplied(query, CStr::from_ptr(text));
        crate::pg::catalog::name_changes::watch(crate::pg::node::Ref::of(query).node());
        rules::suspend_for(crate::pg::node::Ref::of(query));
    }
}

/// Forgets the analyses of the (sub)transaction that aborts. PostgreSQL restores the user and the settings.
#[pg_guard]
pub extern "C-unwind" fn abort() {
    rules::resume();
    let level = server::transaction_level();
    ACTIVE.with_borrow_mut(|active| active.retain(|analysis| analysis.transaction_level < level));
    ELEVATED.take();
}

fn drop_privilege() {
    if let Some((user, _)) = ELEVATED.take() {
        user.set();
    }
}

/// Whether [`on_call`] must see the calls of a function.
#[pg_guard]
pub extern "C-unwind" fn watches(function: Oid) -> bool {
    !function_language::is_compiled(function)
}

/// Gives user functions the client's `search_path`, unless they have their own.
#[pg_guard]
pub extern "C-unwind" fn on_call(event: FmgrHookEventType::Type) {
    drop_privilege();
    let path = ACTIVE.with_borrow_mut(|active| {
        let analysis = active.last_mut()?;
        if event == FmgrHookEventType::FHET_START {
            analysis.calls += 1;
            return session_settings::equals(c"search_path", SEARCH_PATH).then(|| analysis.client_path.clone());
        }
        analysis.calls = analysis.calls.saturating_sub(1);
        (event == FmgrHookEventType::FHET_END && analysis.calls == 0).then(|| SEARCH_PATH.to_owned())
    });
    if let Some(path) = path {
        // SAFETY: the function reads the current transaction state, which always exists.
        let is_parallel = unsafe { pg_sys::IsInParallelMode() };
        let action = if is_parallel { GucAction::GUC_ACTION_SAVE } else { GucAction::GUC_ACTION_LOCAL };
        server::set(c"search_path", Some(&path), action);
    }
}

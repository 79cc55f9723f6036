//! Executes a nested statement with its sender's role and settings, here or on the node that it is for.

use super::deferred;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::backend::session::find_role;
use crate::cluster::participant::protocol::{Caller, Origin, Session};
use crate::cluster::sys::client::row_buffer::TextResult;
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::sys::text_query::{self, TextQuery};
use crate::cluster::transport::conversation::{Body, Request};
use crate::cluster::transport::plans::Shape;
use crate::cluster::transport::reply::Reply;
use crate::cluster::transport::{acquire, context, forwarded_settings};
use crate::pg::catalog::name_changes;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys;
use crate::pg::server::identity::{CurrentUser, role_oid};
use crate::pg::server::{owner_code, placeholders, session_settings};
use crate::pg::session_state::Scoped;
use crate::pg::transaction::state;
use lru::LruCache;
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString};
use std::mem::ManuallyDrop;
use std::num::NonZeroUsize;

/// All calls pass through the coordinator, so this limits the whole transaction.
const MAX_DEPTH: usize = 32;
const MAX_CACHED_PLANS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(99);
/// A participant gets these at login.
const PORTABLE_SETTINGS: [(&CStr, &CStr); 4] = [
    (c"IntervalStyle", c"postgres"),
    (c"extra_float_digits", c"3"),
    (c"standard_conforming_strings", c"on"),
    (c"array_nulls", c"on"),
];

/// The last part of the key is the [`name_changes::version`].
type Plans = LruCache<(String, CheckAs, Shape, u64), TextQuery>;

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
    static ORIGIN: Cell<Option<Origin>> = const { Cell::new(None) };
    /// Not dropped: PostgreSQL has shut down when the thread ends.
    static PLANS: RefCell<ManuallyDrop<Plans>> = RefCell::new(ManuallyDrop::new(LruCache::new(MAX_CACHED_PLANS)));
}

/// How many nested statements this backend is executing or forwarding.
pub fn depth() -> usize {
    DEPTH.get()
}

/// That of the innermost one.
pub fn origin() -> Option<Origin> {
    ORIGIN.get()
}

/// Restores the state of the enclosing statement when it is dropped.
struct Frame {
    _depth: Scoped<Cell<usize>>,
    _origin: Scoped<Cell<Option<Origin>>>,
    outer_caller: Caller,
}

impl Frame {
    fn enter(request: &Request) -> Result<Self, OrochiError> {
        if depth() == MAX_DEPTH {
            return Err(OrochiError::OperationFailed {
                what: "statements are nested too deeply across nodes".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_STATEMENT_TOO_COMPLEX,
                detail: format!("The limit is {MAX_DEPTH} levels."),
                hint: Some("Check for triggers that fire each other."),
            });
        }
        Ok(Self {
            _depth: Scoped::set(&DEPTH, depth() + 1),
            _origin: Scoped::set(&ORIGIN, Some(request.origin)),
            outer_caller: request.caller.adopt(),
        })
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.outer_caller.adopt();
    }
}

/// The caller must raise an error, so that the abort restores role and settings.
pub fn run(request: &Request) -> Result<TextResult, OrochiError> {
    let _frame = Frame::enter(request)?;
    let _scratch = ScratchContext::enter();
    let session: Session = serde_json::from_str(&request.session)
        .map_err(|error| OrochiError::Internal(format!("invalid session of a nested statement: {error}")))?;
    let is_here = map::current()?.is_some_and(|map| map.me == request.node);
    let execute = || if is_here { run_here(request) } else { forward(request) };
    let own = CurrentUser::get();
    let sender = CurrentUser { role: find_role(&session, &session.current_user), context: session.security_context };
    if sender != own {
        CurrentUser { context: sender.context | pg_sys::SECURITY_LOCAL_USERID_CHANGE as i32, ..sender }.set();
    }
    let is_internal = request.origin == Origin::Internal;
    let result = session_settings::scoped(!is_internal, || {
        adopt_settings(&session, is_internal);
        let before = forwarded_settings::Values::get();
        let mut result = match &session.code_owner {
            Some(owner) => owner_code::confine(role_oid(Some(owner)), execute)?,
            None => execute()?,
        };
        // The sender's code continues with what the statement's triggers and functions have set.
        if !is_internal {
            result.changed_settings = forwarded_settings::Values::get().changes_since(&before);
        }
        Ok(result)
    });
    if sender != own {
        own.set();
    }
    result
}

/// The same, without writing. Only in a subtransaction, whose end restores the mode.
pub fn read_only(request: &Request) -> Result<TextResult, OrochiError> {
    state::set_read_only();
    run(request)
}

pub fn concurrent_write(node: NodeId) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot write to node {node} while it is in an unrelated exception block"),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "The query runs a function on several nodes at once, and a rollback there would undo the write.".into(),
        hint: Some("Remove the EXCEPTION clause, or do not write in a function that a policy calls."),
    }
}

fn adopt_settings(session: &Session, is_internal: bool) {
    let text = |text: &str| CString::new(text).unwrap_or_default();
    let ensure = |name: &CStr, value: &CStr, is_privileged| {
        if !session_settings::equals(name, value) {
            session_settings::set_scoped(name, Some(value), is_privileged);
        }
    };
    placeholders::define(&session.placeholders);
    for own in context::current_session().settings {
        if session.settings.iter().all(|setting| !setting.name.eq_ignore_ascii_case(&own.name)) {
            session_settings::set_scoped(&text(&own.name), None, true);
        }
    }
    for setting in &session.settings {
        ensure(&text(&setting.name), &text(&setting.value), setting.is_privileged);
    }
    for (name, value) in session.client_settings.iter().map(|(name, value)| (text(name), text(value))) {
        if !is_internal && !session_settings::equals(&name, &value) {
            session_settings::set_if_valid(&name, &value, true);
        }
    }
    ensure(c"search_path", &text(if is_internal { "pg_catalog, pg_temp" } else { &session.search_path }), false);
    PORTABLE_SETTINGS.iter().for_each(|(name, value)| ensure(name, value, false));
    if let Some(styles) = session.styles.filter(|_| !is_internal) {
        styles.set_scoped();
    }
}

fn check_as(target: &Option<String>, sources: &Option<String>) -> CheckAs {
    CheckAs { target: role_oid(target.as_deref()), sources: role_oid(sources.as_deref()) }
}

fn run_here(request: &Request) -> Result<TextResult, OrochiError> {
    match &request.body {
        Body::Sql(text) => text_query::execute(text, &request.parameters),
        Body::Deparsed { text, target_role, source_role, shape } => {
            let statement = Deparsed { text, check_as: check_as(target_role, source_role) };
            let key = shape.map(|shape| (text.clone(), statement.check_as, shape, name_changes::version()));
            // A plan is not in the cache while it runs, so it is neither evicted nor kept after an error.
            let cached = key.as_ref().and_then(|key| PLANS.with_borrow_mut(|plans| plans.pop(key)));
            let query = cached.map_or_else(|| TextQuery::prepare(statement), Ok)?;
            let result = query.execute(&request.parameters)?;
            if let Some(key) = key {
                PLANS.with_borrow_mut(|plans| plans.put(key, query));
            }
            Ok(result)
        }
    }
}

fn forward(request: &Request) -> Result<TextResult, OrochiError> {
    let link = acquire::to(request.node)?;
    if request.may_write {
        deferred::expect_on(&link);
    }
    // The sender may select one of its own snapshots there.
    link.point.set(0);
    link.has_forwarded.set(true);
    let reply = match &request.body {
        Body::Sql(text) => Reply::new(link.clone(), link.launch(request.origin, text, &request.parameters)?),
        Body::Deparsed { text, target_role, source_role, shape } => {
            let statement = Deparsed { text, check_as: check_as(target_role, source_role) };
            link.forwarded_for.set(Some(request.caller));
            link.query_deparsed(statement, *shape, &request.parameters)?
        }
    };
    let mut result = TextResult::default();
    while let Some(answer) = reply.next()? {
        for row in 0..answer.rows() {
            result.push((0..answer.columns()).map(|column| answer.value(row, column)))?;
        }
        (result.columns, result.affected) = (answer.columns(), answer.affected());
    }
    Ok(result)
}

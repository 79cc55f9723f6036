//! The backend at the far end of a connection between nodes.
//!
//! It becomes a participant by answering a challenge, and then runs each statement in the session that the coordinator describes.
//! That state is in [`backend`].
//!
//! - [`protocol`]: the messages. [`handshake`]: cluster, node and epoch. [`guards`]: what only a coordinator may do.
//! - [`relay`]: nested statements, which pass through the coordinator. [`callback`]: other requests to it.
//! - [`reuse`]: serving another session. [`monitoring`]: what `pg_stat_statements` shows.

pub(super) mod backend;
pub(super) mod callback;
pub mod guards;
mod handshake;
pub mod monitoring;
pub(super) mod protocol;
pub(super) mod relay;
pub mod reuse;

pub use backend::{is_active, nodes, notify, owns_transactions, registry, wants_consistent_reads};

use super::metadata::map;
use super::sys::deparsed::Deparsed;
use super::sys::privileges::CheckAs;
use super::sys::{hidden, inherited, prepared};
use super::transaction::serializable;
use super::transport::{capacity, client, clock, credentials, remote_settings, side, standby};
use crate::pg::compat::pointers;
use crate::pg::compat::session::{F_SYSTEM_USER, system_user};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::output_styles;
use crate::pg::pg_sys::{self, Node, NodeTag, Oid};
use crate::pg::server::identity::role_oid;
use crate::pg::server::{self, authentication, locked_settings, setting_changes};
use backend::{CONSISTENT_READS, ENDPOINTS, STATEMENT_LEVEL, reserved, session};
use pgrx::{PgSqlErrorCode, pg_guard};
use protocol::{CHALLENGE, Message, Origin, PREFIX, SPARE_SLOTS};
use std::cell::Cell;
use std::ffi::{CStr, CString, c_char};

/// Executes the requests of a [`Message::Scope`].
pub static SCOPE_HANDLER: Handler<serde_json::Value> = Handler::new();
/// Executes a [`Message::ImportSnapshot`].
pub static IMPORT_HANDLER: Handler<String> = Handler::new();
type Handler<T> = std::sync::OnceLock<fn(T) -> Result<(), OrochiError>>;

/// Deadlock detection does not see a wait for a replayed lock, so the query soon moves to the primary.
const STANDBY_LOCK_TIMEOUT: &CStr = c"100ms";

thread_local! {
    /// The challenge that awaits its answer. It is valid for one attempt.
    static PENDING_CHALLENGE: Cell<Option<String>> = const { Cell::new(None) };
}

/// That of the innermost statement from another node.
fn origin() -> Option<Origin> {
    relay::nested_origin().or(backend::origin())
}

/// Whether the current top-level statement is one of the coordinator's own, such as propagated DDL.
pub fn is_internal() -> bool {
    origin() == Some(Origin::Internal)
}

/// Whether the coordinator has written the current top-level statement on behalf of its client. Raises nothing.
pub fn is_for_client() -> bool {
    is_active() && origin() == Some(Origin::Client)
}

/// Restricts an operation that changes only this node to coordinators and superusers.
pub fn require_coordinator(operation: &str) -> Result<(), OrochiError> {
    if is_internal() || server::is_superuser() { Ok(()) } else { Err(reserved(operation)) }
}

/// Runs a delegated CALL. Unguarded: it owns nothing.
pub fn run_call(call: &dyn Fn()) {
    if !relay::is_upstream() {
        backend::OWNS_TRANSACTIONS.set(true);
        // A recording cannot outlast its transaction.
        setting_changes::send_to(None);
    }
    setting_changes::record(call);
    clock::report();
}

/// Before and after a query runs. Its coordinator gets a timestamp for what it may have seen. Raises nothing.
pub fn note_progress(query: &pg_sys::QueryDesc) {
    let is_top_level = |portal: server::backend::ActivePortal| portal.is_unnamed && portal.text == query.sourceText;
    if is_active() && server::backend::active_portal().is_some_and(is_top_level) {
        // SAFETY: a query that runs has its plan and its executor state.
        let (plan, rows) = unsafe { (&*query.plannedstmt, (*query.estate).es_processed) };
        if rows > protocol::MAX_AUTOCOMMIT_ROWS
            && (plan.commandType == pg_sys::CmdType::CMD_SELECT || plan.hasReturning)
        {
            backend::NEEDS_COORDINATOR.set(true);
        }
        clock::report();
    }
}

/// An expression is being prepared to call a function. Unguarded: it owns nothing.
pub fn before_call(function: Oid) {
    #[pg_guard]
    extern "C-unwind" fn publish_system_user() {
        if system_user::publish() {
            reuse::forbid();
        }
    }
    match function.to_u32() {
        pg_sys::F_SET_CONFIG => setting_changes::expect(),
        pg_sys::F_PG_PREPARED_STATEMENT => hidden::enable(),
        F_SYSTEM_USER if is_active() => publish_system_user(),
        _ => {}
    }
}

/// Whether a utility statement is a control message. Raises nothing.
///
/// # Safety
/// `statement` must be null, or have been parsed from `text` at `location`.
pub unsafe fn is_control_message(statement: *const Node, text: *const c_char, location: i32) -> bool {
    // SAFETY: both pointers are checked for null. Only the text that the client has sent is at the address `debug_query_string`.
    unsafe {
        statement.as_ref().is_some_and(|statement| statement.type_ == NodeTag::T_VariableSetStmt)
            && location == 0
            && !text.is_null()
            && text == pg_sys::debug_query_string
            && CStr::from_ptr(text).to_bytes().starts_with(PREFIX.as_bytes())
    }
}

/// Whether this participant is processing a control message for which `test` holds. Raises nothing.
pub fn is_receiving(test: fn(&CStr) -> bool) -> bool {
    // SAFETY: the pointer is null or the terminated text of the current protocol message.
    let text = unsafe { pg_sys::debug_query_string.as_ref().map(|_| CStr::from_ptr(pg_sys::debug_query_string)) };
    text.filter(|_| is_active()).is_some_and(|text| text.to_bytes().starts_with(PREFIX.as_bytes()) && test(text))
}

/// Acts on a control message.
///
/// # Safety
/// [`is_control_message`] must hold for `statement`.
#[pg_guard]
pub unsafe extern "C-unwind" fn receive(statement: *const pg_sys::VariableSetStmt) {
    // SAFETY: the prefix ends within a string literal, so the first argument is a string constant.
    let json = unsafe { std::ffi::CStr::from_ptr((*pointers::<pg_sys::A_Const>((*statement).args)[0]).val.sval.sval) }
        .to_string_lossy()
        .into_owned();
    let invalid = |error| OrochiError::InvalidOption {
        what: format!("invalid control message: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    };
    serde_json::from_str(&json).map_err(invalid).and_then(handle).or_raise();
}

fn handle(message: Message) -> Result<(), OrochiError> {
    match message {
        Message::Identify(stated) => {
            handshake::check(&stated)?;
            ENDPOINTS.set(Some([stated.coordinator, stated.participant]));
            session::ADOPTS_DEFAULTS.set(stated.sends_defaults);
            backend::IS_ON_STANDBY.set(stated.expects_standby);
            Ok(())
        }
        Message::Hello => {
            let challenge = credentials::random_token();
            authentication::report_parameter(CHALLENGE, &CString::new(challenge.as_str()).unwrap_or_default());
            PENDING_CHALLENGE.set(Some(challenge));
            Ok(())
        }
        Message::Proof(proof) => authenticate(&proof),
        _ if !is_active() => Err(reserved("parameter \"orochi.coordinator\"")),
        Message::At(timestamp, message) => clock::observe(timestamp).and_then(|()| handle(*message)),
        Message::With(properties, context) => handle(*context).map(|()| client::KNOWN.set(properties)),
        Message::Context(origin, level, timestamps, changed, sequences) => {
            client::KNOWN.take();
            ENDPOINTS.get().map_or(Ok(()), handshake::recheck)?;
            if let Some(session) = &changed {
                CONSISTENT_READS.set(Some(session.consistent_reads));
            }
            let origin = relay::begin_statement(origin);
            backend::set_origin(origin);
            STATEMENT_LEVEL.set(level);
            hidden::restore();
            setting_changes::send_to(
                (origin == Origin::Client && relay::is_available()).then_some(remote_settings::report),
            );
            timestamps.adopt();
            crate::cluster::sequences::values::adopt(sequences.map(|changes| *changes));
            session::apply(changed.map(|session| *session), origin)?;
            if backend::IS_ON_STANDBY.get() {
                server::session_settings::set(c"lock_timeout", Some(STANDBY_LOCK_TIMEOUT), false);
            }
            Ok(())
        }
        Message::Prepare { name, text, target_role, source_role, drop_others, has_timestamp } => {
            if drop_others {
                prepared::drop_all();
            }
            let check_as =
                CheckAs { target: role_oid(target_role.as_deref()), sources: role_oid(source_role.as_deref()) };
            prepared::store(
                &CString::new(name).unwrap_or_default(),
                Deparsed { text: &text, check_as },
                has_timestamp.then_some(server::timestamps::PARAMETER_TYPE),
            )
        }
        Message::Deliver { process, token, steps } => relay::deliver_here(process, token, &steps),
        Message::ClosePortal => {
            server::backend::close_unnamed_portal();
            Ok(())
        }
        Message::FireDeferred | Message::Finish => {
            setting_changes::record(&|| output_styles::with_adopted(&relay::deferred::fire_here));
            if matches!(message, Message::Finish) {
                backend::IS_UPSTREAM.set(false);
                if backend::NEEDS_COORDINATOR.get() {
                    crate::pg::transaction::state::begin_block();
                }
            }
            Ok(())
        }
        Message::Scope(requests) => {
            SCOPE_HANDLER.get().map_or(Ok(()), |handle| server::with_snapshot(|| handle(requests)))
        }
        Message::Release { nonce, uses_tls } => {
            reuse::await_next_session(&nonce, uses_tls);
            Ok(())
        }
        Message::ImportSnapshot(snapshot) => IMPORT_HANDLER.get().map_or(Ok(()), |import| import(snapshot)),
        Message::Certify => serializable::certify_for_coordinator(),
        Message::StandbyBarrier => standby::barrier(),
        Message::Request(request) => side::handle(request),
        Message::Answer { process, answer } => {
            registry::set_answer(process, answer);
            Ok(())
        }
    }
}

/// The comparison need not take constant time, because each attempt has a new challenge.
fn authenticate(proof: &str) -> Result<(), OrochiError> {
    let detail = match (PENDING_CHALLENGE.take(), map::current()?) {
        (Some(challenge), Some(map)) if credentials::is_valid_proof(map.me, &challenge, proof)? => {
            if backend::set_origin(Origin::User).is_none() {
                if session::ADOPTS_DEFAULTS.get() {
                    server::login_defaults::discard(true);
                }
                locked_settings::lock();
                inherited::enable();
                if let Some([coordinator, _]) = ENDPOINTS.get() {
                    registry::enter(coordinator);
                }
            }
            let slots = CString::new(capacity::spare_slots().to_string()).unwrap_or_default();
            authentication::report_parameter(SPARE_SLOTS, &slots);
            return Ok(());
        }
        (_, None) => "This database is not part of a cluster.",
        _ => "The challenge response does not match this node and its cluster secret.",
    };
    Err(OrochiError::OperationFailed {
        what: "cluster authentication failed".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION,
        detail: detail.into(),
        hint: Some(
            "Check the addresses in orochi.nodes, and that orochi_cluster/secret is absent or equal on all nodes.",
        ),
    })
}

//! Lets a participant have its coordinator act in the client's session, in the middle of a statement.
//!
//! The request travels as an INFO message, which the coordinator reads when it next waits for that participant. The main link is busy with the statement,
//! so the answer goes over a side link, and from there through shared memory.

use super::backend::{self, registry};
use super::protocol::{CALLBACK_SQLSTATE, Callback, Message, Origin};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::{autocommit, client, side};
use crate::pg::error::report::Report;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::client_info::Property;
use crate::pg::server::{self, mailbox, process};
use base64::prelude::{BASE64_STANDARD, Engine};
use pgrx::PgLogLevel;
use serde::Serialize;
use serde_json::Value;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::time::Duration;

/// The answer sets the latch, so this only bounds the effect of a lost wake-up.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An answer is the request's token, with the result in these bits.
const RESULT_BITS: u64 = u32::MAX as u64;

/// Executes requests on the coordinator.
pub static HANDLER: OnceLock<fn(Value) -> Result<u8, OrochiError>> = OnceLock::new();

thread_local! {
    /// At most one for each participant.
    static RECEIVED: RefCell<Vec<Callback>> = const { RefCell::new(Vec::new()) };
}

/// Has the coordinator's [`HANDLER`] execute a request, and waits for the result. If the handler fails, the coordinator cancels this statement.
pub fn call(me: NodeId, request: &impl Serialize) -> Result<u8, OrochiError> {
    exchange(me, serde_json::to_value(request).unwrap_or_default(), None).map(|result| result as u8)
}

/// A property of the client's backend, which may be this one.
pub fn client_property(property: Property) -> Result<Option<String>, OrochiError> {
    let Some([_, me]) = backend::nodes().filter(|_| backend::origin() == Some(Origin::Client)) else {
        return Ok(property.get());
    };
    if let Some((_, value)) = client::KNOWN.with_borrow(|known| known.iter().find(|it| it.0 == property).cloned()) {
        return Ok(value);
    }
    let value: Option<String> = mailbox::read(exchange(me, Value::Null, Some(property.clone()))?)
        .and_then(|bytes| postcard::from_bytes(&bytes).ok())
        .ok_or_else(|| OrochiError::Internal("malformed answer from the coordinator".into()))?;
    client::KNOWN.with_borrow_mut(|known| known.push((property, value.clone())));
    Ok(value)
}

fn exchange(me: NodeId, request: Value, property: Option<Property>) -> Result<u32, OrochiError> {
    // The answer would go to the primary.
    if backend::IS_ON_STANDBY.get() {
        return Err(OrochiError::Unsupported { what: "a standby cannot use the client's session".into(), hint: None });
    }
    let unregistered = || OrochiError::LimitExceeded { what: "too many connections from other nodes".into() };
    let previous = registry::answer().ok_or_else(unregistered)?;
    backend::NEEDS_COORDINATOR.set(true);
    // It always differs from the previous token.
    let token = (previous ^ (RandomState::new().hash_one(server::my_pid()) | 1 << 32)) & !RESULT_BITS;
    let callback =
        Callback { level: backend::statement_level(), node: me, process: server::my_pid(), token, request, property };
    let message = serde_json::to_string(&callback).unwrap_or_default();
    Report { sqlstate: CALLBACK_SQLSTATE.into(), message, ..Report::default() }.emit(PgLogLevel::INFO);
    loop {
        match registry::answer() {
            Some(answer) if answer & !RESULT_BITS == token => return Ok(answer as u32),
            _ => process::wait(POLL_INTERVAL),
        }
    }
}

/// Queues a request. Raises nothing.
pub fn receive(message: &str) {
    RECEIVED.with_borrow_mut(|received| received.extend(serde_json::from_str::<Callback>(message)));
}

/// Whether [`serve`] has work.
pub fn is_due() -> bool {
    !side::are_callbacks_suspended() && RECEIVED.with_borrow(|received| !received.is_empty())
}

/// Executes the queued requests. One stays queued until it is answered, because its statement may outlive an error here.
pub fn serve() {
    while let (false, Some(callback), Some(handler)) =
        (side::are_callbacks_suspended(), RECEIVED.with_borrow(|received| received.first().cloned()), HANDLER.get())
    {
        autocommit::abandon();
        let _suspended = side::suspend_callbacks();
        let Callback { node, process, token, request, property, .. } = callback;
        let answer = match property.inspect(client::note_request) {
            Some(property) => {
                let value = postcard::to_vec(&client_property(property).or_raise()).unwrap_or_default();
                Message::Deliver { process, token: (token >> 32) as u32, steps: BASE64_STANDARD.encode(value) }
            }
            None => Message::Answer { process, answer: token | u64::from(handler(request).or_raise()) },
        };
        side::to(node).and_then(|side| side.send(&answer)).or_raise();
        RECEIVED.with_borrow_mut(|received| received.retain(|other| (other.node, other.token) != (node, token)));
    }
}

/// The (sub)transaction at `level` has been rolled back, and its statements canceled.
pub fn discard(level: i32) {
    RECEIVED.with_borrow_mut(|received| received.retain(|callback| callback.level < level));
}

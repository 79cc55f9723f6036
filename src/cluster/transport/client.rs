//! Properties of the client's backend that few statements need, such as the text of its query. Since cluster version 3.
//!
//! A participant asks for one with a callback. From then on, the coordinator sends it with each of the client's statements.

use crate::cluster::participant::backend;
use crate::cluster::participant::protocol::{Message, Origin, Properties};
use crate::pg::server::client_info::Property;
use std::cell::RefCell;

/// A longer value is always sent on request, because one statement of the client can make many remote ones.
const MAX_ATTACHED_BYTES: usize = 8 << 10;

thread_local! {
    static REQUESTED: RefCell<Vec<Property>> = const { RefCell::new(Vec::new()) };
    /// In a participant, for the current statement.
    pub static KNOWN: RefCell<Properties> = const { RefCell::new(Vec::new()) };
}

pub fn note_request(property: &Property) {
    if !backend::is_active() && !REQUESTED.with_borrow(|all| all.contains(property)) {
        REQUESTED.with_borrow_mut(|all| all.push(property.clone()));
    }
}

/// Adds the requested properties to a statement's context.
pub fn attach(origin: Origin, context: Message) -> Message {
    REQUESTED.with_borrow(|requested| {
        if requested.is_empty() || matches!(origin, Origin::Internal | Origin::User) {
            return context;
        }
        let values = requested.iter().map(|property| (property.clone(), property.get()));
        let short = values.filter(|(_, value)| value.as_ref().is_none_or(|text| text.len() <= MAX_ATTACHED_BYTES));
        Message::With(short.collect(), Box::new(context))
    })
}

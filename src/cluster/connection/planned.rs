//! Deparsed statements, which a participant prepares once and then executes with parameters.

use super::context;
use super::failover::Request;
use super::link::Link;
use super::protocol::{Message, Origin, STATEMENT_PREFIX};
use super::relay::Body;
use super::reply::Reply;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::FormData_pg_attribute;
use crate::pg::server::identity::role_name;
use crate::pg::server::{self, session_settings};
use crate::pg::statement::Deparsed;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

/// A session has so many statements planned on a node. Those that write count once for each shard.
const MAX_PLANS: usize = 400;
/// The number of statements that run once: each replaces the previous one.
const UNCACHED: u64 = 0;

thread_local! {

    /// See [`Link::always_forward`].
    static FORWARDED: RefCell<Vec<&'static CStr>> = const { RefCell::new(Vec::new()) };
}

/// The types of the columns that a statement gives. With others, after ALTER TABLE, it is another statement: a prepared one would fail.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, serde::Serialize, serde::Deserialize)]
pub struct Shape(u64);

impl Shape {
    pub fn of<'a>(columns: impl IntoIterator<Item = &'a FormData_pg_attribute>) -> Self {
        let mut hash = DefaultHasher::new();
        columns.into_iter().for_each(|column| (column.atttypid, column.atttypmod, column.attcollation).hash(&mut hash));
        Self(hash.finish())
    }
}

/// A statement's text, the OIDs of the roles that it is checked as, and its shape.
type Key = (String, [u32; 2], Shape);

/// The statements that the other end has planned.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct Plans {
    numbers: RefCell<HashMap<Key, u64>>,
    last_number: Cell<u64>,
    /// There are others that are not needed any more.
    are_stale: Cell<bool>,
}

impl Plans {
    /// The number of a statement, and whether it is still to be prepared.
    fn number(&self, statement: Deparsed, shape: Shape) -> (u64, bool) {
        let mut numbers = self.numbers.borrow_mut();
        let key =
            (statement.text.to_owned(), [statement.check_as.target, statement.check_as.sources].map(u32::from), shape);
        if let Some(number) = numbers.get(&key) {
            return (*number, false);
        }
        if numbers.len() >= MAX_PLANS {
            numbers.clear();
            self.are_stale.set(true);
        }
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        numbers.insert(key, number);
        (number, true)
    }

    /// Nobody knows which of them are there.
    pub(super) fn forget(&self) {
        self.are_stale.set(!self.numbers.take().is_empty() || self.are_stale.get());
    }

    /// Whether plans are to be dropped there, of which this end knows none then.
    fn drop_stale(&self) -> bool {
        let are_stale = self.are_stale.take();
        if are_stale {
            self.numbers.take();
        }
        are_stale
    }
}

/// Runs `body` as if the session had SET these settings to the values that they have in `state`.
fn as_session_settings<R>(names: &[&CStr], state: &[u8], body: &dyn Fn() -> R) -> R {
    let Some((name, others)) = names.split_first() else { return body() };
    let value = CString::new(session_settings::exact_value(state, name)).unwrap_or_default();
    server::with_setting(name, Some(&value), || as_session_settings(others, state, body))
}

impl Link {
    /// Sends an extension's setting with all deparsed statements, also if its value is the default or comes from this server's configuration.
    pub fn always_forward(setting: &'static CStr) {
        FORWARDED.with_borrow_mut(|all| {
            if !all.contains(&setting) {
                all.push(setting);
            }
        });
    }

    /// Sends a deparsed statement without waiting. With a shape, the participant caches its plan. The link can be used for other statements before the reply has been read.
    pub fn query_deparsed(
        self: &Rc<Self>,
        statement: Deparsed,
        shape: Option<Shape>,
        parameters: &[Option<CString>],
    ) -> Result<Reply, OrochiError> {
        self.make_free()?;
        let (target_role, source_role) = (role_name(statement.check_as.target), role_name(statement.check_as.sources));
        let forwarded = FORWARDED.with_borrow(Vec::clone);
        let state = if forwarded.is_empty() { Vec::new() } else { session_settings::state() };
        if let Some(route) = &self.route {
            let body = Body::Deparsed { text: statement.text.into(), target_role, source_role, shape };
            let session = as_session_settings(&forwarded, &state, &context::current_session);
            return Ok(Reply::new(self.clone(), route.execute(self, Origin::Client, &session, body, parameters)?));
        }
        let context = as_session_settings(&forwarded, &state, &|| self.context(self.client_origin()));
        self.keep_for_replay(&context, !self.may_have_written.get(), || {
            let (name, target_role, source_role) =
                (format!("{STATEMENT_PREFIX}{UNCACHED}"), target_role.clone(), source_role.clone());
            Request::Deparsed {
                name: CString::new(name.as_str()).unwrap_or_default(),
                prepare: Box::new(Message::Prepare {
                    name,
                    text: statement.text.into(),
                    target_role,
                    source_role,
                    drop_others: false,
                }),
                parameters: parameters.to_vec(),
            }
        });
        let context = self.describe(&context);
        let drop_others = self.plans.drop_stale();
        let (number, is_new) = shape.map_or((UNCACHED, true), |shape| self.plans.number(statement, shape));
        let name = format!("{STATEMENT_PREFIX}{number}");
        let prepare = is_new.then(|| {
            Message::Prepare { name: name.clone(), text: statement.text.into(), target_role, source_role, drop_others }
                .to_sql()
        });
        let send = || CString::new(name).is_ok_and(|name| self.connection.send_prepared(&name, parameters));
        Ok(Reply::new(self.clone(), self.launch_pipeline(context, prepare, send)?))
    }
}

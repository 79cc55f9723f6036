//! Deparsed statements, which a participant prepares once and then executes with parameters.

use super::context;
use super::conversation::Body;
use super::link::{Link, Request, SessionEvents};
use super::plans::Shape;
use super::reply::Reply;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::protocol::{Message, Origin, STATEMENT_PREFIX};
use crate::cluster::sys::deparsed::Deparsed;
use crate::pg::error::OrochiError;
use crate::pg::server::identity::role_name;
use crate::pg::server::{self, session_settings};
use std::cell::RefCell;
use std::ffi::{CStr, CString};
use std::rc::Rc;

/// The number of statements that run once: each replaces the previous one.
const UNCACHED: u64 = 0;

thread_local! {
    /// See [`Link::always_forward`].
    static FORWARDED: RefCell<Vec<&'static CStr>> = const { RefCell::new(Vec::new()) };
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
        self.drain()?;
        let (target_role, source_role) = (role_name(statement.check_as.target), role_name(statement.check_as.sources));
        let forwarded = FORWARDED.with_borrow(Vec::clone);
        let state = if forwarded.is_empty() { Vec::new() } else { session_settings::state() };
        if let Some(route) = &self.route {
            let body = Body::Deparsed { text: statement.text.into(), target_role, source_role, shape };
            let session = as_session_settings(&forwarded, &state, &context::current_session);
            return Ok(Reply::new(self.clone(), self.relay(route, Origin::Client, &session, body, parameters)?));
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
                    has_timestamp: false,
                }),
                parameters: parameters.to_vec(),
            }
        });
        // The executor reads the timestamp, so a CALL cannot have one.
        let has_timestamp =
            shape.is_some() && !statement.text.starts_with("CALL ") && map::cluster_version() >= Version::V3;
        let timestamp = has_timestamp.then(|| Some(context.timestamps.statement_parameter()));
        let context = if has_timestamp { self.describe_changes(&context) } else { Some(self.describe(&context)) };
        let shape = shape.map(|shape| shape.with_timestamp(has_timestamp));
        self.plans.forget_outdated();
        let drop_others = self.plans.drop_stale();
        let (number, is_new) = shape.map_or((UNCACHED, true), |shape| self.plans.number(statement, shape));
        let name = format!("{STATEMENT_PREFIX}{number}");
        let prepare = is_new.then(|| {
            Message::Prepare {
                name: name.clone(),
                text: statement.text.into(),
                target_role,
                source_role,
                drop_others,
                has_timestamp,
            }
            .to_sql()
        });
        let send = || {
            CString::new(name)
                .is_ok_and(|name| self.connection.send_prepared(&name, parameters.iter().chain(&timestamp)))
        };
        Ok(Reply::new(self.clone(), self.launch_pipeline(context, prepare, send)?))
    }
}

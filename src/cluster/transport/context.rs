//! The roles, settings and timestamps that accompany each statement to another node.

use super::forwarded_settings;
use crate::cluster::participant::backend;
use crate::cluster::participant::protocol::{Origin, Session, Setting};
use crate::pg::catalog::roles::BOOTSTRAP_SUPERUSER;
use crate::pg::executor::output_styles::Styles;
use crate::pg::pg_sys;
use crate::pg::server::client_info::ClientInfo;
use crate::pg::server::identity::{Identity, role_name};
use crate::pg::server::owner_code;
use crate::pg::server::timestamps::Timestamps;
use crate::pg::types::date_order::DateOrder;
use std::rc::Rc;

/// Whether this is a background worker that acts for no user.
pub(super) fn is_system_worker(identity: Identity) -> bool {
    identity.session_user == BOOTSTRAP_SUPERUSER && !crate::pg::server::backend::is_client_backend()
}

/// What a [`Session`] is built from, in a form that is cheap to read and compare.
#[derive(PartialEq)]
pub struct SessionState {
    identity: Identity,
    code_owner: Option<pg_sys::Oid>,
    date_order: DateOrder,
    styles: Option<Styles>,
    consistent_reads: bool,
    settings: Rc<forwarded_settings::Values>,
}

impl SessionState {
    pub fn get() -> Self {
        Self {
            identity: Identity::get(),
            code_owner: owner_code::pending_owner(),
            date_order: DateOrder::current(),
            styles: Styles::current(),
            consistent_reads: backend::wants_consistent_reads(),
            settings: forwarded_settings::Values::get(),
        }
    }

    pub fn to_session(&self) -> Session {
        // Participants write dates in ISO format, and read them in the client's field order.
        let date_style = match self.date_order {
            DateOrder::Ymd => "ISO, YMD",
            DateOrder::Dmy => "ISO, DMY",
            DateOrder::Mdy => "ISO, MDY",
        };
        let date_style = Setting { name: "DateStyle".into(), value: date_style.into(), is_privileged: false };
        let is_elevated = self.identity.current.role == BOOTSTRAP_SUPERUSER
            && self.identity.current.context & pg_sys::SECURITY_RESTRICTED_OPERATION as i32 != 0;
        Session {
            system_role: (is_elevated || is_system_worker(self.identity))
                .then_some(BOOTSTRAP_SUPERUSER)
                .and_then(role_name),
            consistent_reads: self.consistent_reads,
            code_owner: self.code_owner.and_then(role_name),
            session_user: role_name(self.identity.session_user),
            role: role_name(self.identity.role),
            current_user: role_name(self.identity.current.role),
            security_context: self.identity.current.context,
            search_path: self.settings.search_path.clone(),
            settings: std::iter::once(date_style).chain(self.settings.for_all_statements.iter().cloned()).collect(),
            client_settings: self.settings.for_client_statements.clone(),
            placeholders: self.settings.placeholders.to_vec(),
            defaults: forwarded_settings::defaults(),
            styles: self.styles,
            client: Some(Box::new(ClientInfo::get())),
        }
    }
}

pub fn current_session() -> Session {
    SessionState::get().to_session()
}

/// The session at the moment when a statement is sent.
#[derive(Clone)]
pub struct Context {
    pub origin: Origin,
    pub level: i32,
    pub timestamps: Timestamps,
    pub state: Rc<SessionState>,
}

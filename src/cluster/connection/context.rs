//! The roles, settings and timestamps that accompany each statement to another node.

use super::backend;
use super::protocol::{Origin, Session, Setting};
use crate::cluster::map::{self, Version};
use crate::pg::catalog::roles::BOOTSTRAP_SUPERUSER;
use crate::pg::executor::output_styles::Styles;
use crate::pg::server::client_info::ClientInfo;
use crate::pg::server::identity::{Identity, role_name};
use crate::pg::server::owner_code;
use crate::pg::server::session_settings;
use crate::pg::server::timestamps::Timestamps;
use crate::pg::types::date_order::DateOrder;
use crate::pg::{compat, pg_sys};
use std::ffi::CStr;
use std::rc::Rc;

/// Forwarded if they were set for the session or its role, as are all settings with a dot in their name.
const FORWARDED_IF_SET: &[&str] = &[
    "bytea_output",
    "default_text_search_config",
    "hash_mem_multiplier",
    "jit",
    "lc_numeric",
    "lc_time",
    "lock_timeout",
    "max_parallel_workers_per_gather",
    "row_security",
    "session_replication_role",
    "work_mem",
    "xmlbinary",
    "xmloption",
];

/// Forwarded wherever their value comes from. Both ends must agree on the text of `money`.
const ALWAYS_FORWARDED: [&CStr; 4] = [c"TimeZone", c"application_name", c"lc_monetary", c"synchronous_commit"];

fn is_forwarded(name: &str) -> bool {
    match name {
        // The coordinator takes the consistent snapshots for all nodes, and issues their notifications.
        "orochi.consistent_reads" | "orochi.notify_scope" => false,
        // Older nodes would reject it.
        "orochi.advisory_lock_scope" | "orochi.large_object_scope" | "orochi.job_scope" | "orochi.enable_exchange" => {
            map::cluster_version() >= Version::V2
        }
        _ => name.contains('.') || FORWARDED_IF_SET.contains(&name),
    }
}

/// Whether this is a background worker that acts for no user.
pub(super) fn is_system_worker(identity: Identity) -> bool {
    identity.session_user == BOOTSTRAP_SUPERUSER && !crate::pg::server::backend::is_client_backend()
}

/// What a [`Session`] is built from, in a form that is cheap to read and compare.
#[derive(PartialEq)]
pub struct SessionState {
    identity: Identity,
    code_owner: Option<pg_sys::Oid>,
    search_path: String,
    always_forwarded: [String; ALWAYS_FORWARDED.len()],
    date_order: DateOrder,
    styles: Option<Styles>,
    consistent_reads: bool,
    serialized_settings: Vec<u8>,
}

impl SessionState {
    pub fn get() -> Self {
        let has_settings = compat::may_have_own_setting(is_forwarded);
        Self {
            identity: Identity::get(),
            code_owner: owner_code::pending_owner(),
            search_path: session_settings::get(c"search_path"),
            always_forwarded: ALWAYS_FORWARDED.map(session_settings::get),
            date_order: DateOrder::current(),
            styles: Styles::current(),
            consistent_reads: backend::wants_consistent_reads(),
            serialized_settings: if has_settings { session_settings::state() } else { Vec::new() },
        }
    }

    pub fn to_session(&self) -> Session {
        let setting =
            |name: &str, value: &str, is_privileged| Setting { name: name.into(), value: value.into(), is_privileged };
        // Participants write dates in ISO format, and read them in the client's field order.
        let date_style = match self.date_order {
            DateOrder::Ymd => "ISO, YMD",
            DateOrder::Dmy => "ISO, DMY",
            DateOrder::Mdy => "ISO, MDY",
        };
        let mut settings = vec![setting("DateStyle", date_style, false)];
        for (name, value) in ALWAYS_FORWARDED.iter().zip(&self.always_forwarded) {
            settings.push(setting(&name.to_string_lossy(), value, false));
        }
        session_settings::visit(&self.serialized_settings, |name, value, is_privileged| {
            if is_forwarded(name) {
                settings.push(setting(name, value, is_privileged));
            }
        });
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
            search_path: self.search_path.clone(),
            settings,
            styles: self.styles,
            client: Some(Box::new(ClientInfo::get())),
        }
    }
}

pub(super) fn current_session() -> Session {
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

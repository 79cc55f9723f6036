//! Which of the client's settings other nodes get, and for which statements.
//!
//! Settings that tune a server, such as `work_mem`, keep each node's configured value unless the database, the role or the session sets them.

use super::protocol::Setting;
use crate::cluster::map::{self, Version};
use crate::pg::compat;
use crate::pg::pg_sys::GucSource;
use crate::pg::server::login_defaults::{self, Defaults};
use crate::pg::server::observed_setting::ObservedSetting;
use crate::pg::server::parameter::Parameter;
use crate::pg::server::session_settings;
use std::cell::RefCell;
use std::ffi::CStr;
use std::rc::Rc;

/// For all statements, wherever their value comes from. Both ends must agree on the text of `money`.
const ALWAYS: [&CStr; 4] = [c"TimeZone", c"application_name", c"lc_monetary", c"synchronous_commit"];

/// They affect results, so the client's statements get them wherever their value comes from.
const SEMANTIC: [&CStr; 12] = [
    c"bytea_output",
    c"default_text_search_config",
    c"gin_fuzzy_search_limit",
    c"lc_numeric",
    c"lc_time",
    c"lock_timeout",
    c"quote_all_identifiers",
    c"row_security",
    c"session_replication_role",
    c"timezone_abbreviations",
    c"xmlbinary",
    c"xmloption",
];

/// For all statements if they were set for the session or its role, as are all settings with a dot in their name.
const IF_SET: &[&str] = &[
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

/// They belong to the connection, are sent in another form, or are enforced by the coordinator.
const EXCLUDED: &[&str] = &[
    "array_nulls",
    "client_connection_check_interval",
    "client_encoding",
    "client_min_messages",
    "datestyle",
    "default_transaction_deferrable",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "exit_on_error",
    "extra_float_digits",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "intervalstyle",
    "orochi.consistent_reads",
    "orochi.notify_scope",
    "search_path",
    "standard_conforming_strings",
    "statement_timeout",
    "tcp_keepalives_count",
    "tcp_keepalives_idle",
    "tcp_keepalives_interval",
    "tcp_user_timeout",
    "transaction_timeout",
];

#[derive(PartialEq)]
enum Statements {
    All,
    Client,
}

fn is_excluded(name: &str) -> bool {
    EXCLUDED.iter().any(|excluded| excluded.eq_ignore_ascii_case(name))
}

/// The statements that get a setting because of its source.
fn statements(name: &str, source: GucSource::Type) -> Option<Statements> {
    let is_custom = name.contains('.');
    match name {
        _ if source < GucSource::PGC_S_GLOBAL => {
            (is_custom && !name.starts_with("orochi.")).then_some(Statements::Client)
        }
        _ if source < GucSource::PGC_S_USER || is_excluded(name) => None,
        // Older nodes would reject it.
        "orochi.advisory_lock_scope" | "orochi.large_object_scope" | "orochi.job_scope" | "orochi.enable_exchange" => {
            (map::cluster_version() >= Version::V2).then_some(Statements::All)
        }
        _ if is_custom || IF_SET.contains(&name) => Some(Statements::All),
        _ if ALWAYS.iter().chain(&SEMANTIC).any(|listed| listed.to_bytes() == name.as_bytes()) => None,
        _ => (source >= GucSource::PGC_S_CLIENT).then_some(Statements::Client),
    }
}

pub fn defaults() -> Defaults {
    login_defaults::get().into_iter().filter(|(name, _)| !is_excluded(name)).collect()
}

/// The current values, in a form that is cheap to read and compare.
#[derive(PartialEq)]
pub struct Values {
    listed: Rc<Listed>,
    serialized: Vec<u8>,
}

#[derive(PartialEq, Eq)]
struct Listed {
    always: [String; ALWAYS.len()],
    semantic: [String; SEMANTIC.len()],
}

impl Listed {
    fn get() -> Rc<Self> {
        thread_local! {
            static CACHED: RefCell<Option<Cached>> = const { RefCell::new(None) };
        }
        type Cached = (Rc<Listed>, Vec<ObservedSetting>);
        let read = || {
            let values =
                Self { always: ALWAYS.map(session_settings::get), semantic: SEMANTIC.map(session_settings::get) };
            (Rc::new(values), ALWAYS.into_iter().chain(SEMANTIC).map(ObservedSetting::new).collect())
        };
        CACHED.with_borrow_mut(|cached| {
            cached.take_if(|(_, observed)| !observed.iter().all(ObservedSetting::is_current));
            cached.get_or_insert_with(read).0.clone()
        })
    }
}

impl Values {
    pub fn get() -> Self {
        let has_others = compat::may_have_own_setting(|name, source| statements(name, source).is_some());
        Self { listed: Listed::get(), serialized: if has_others { session_settings::state() } else { Vec::new() } }
    }

    fn entries(&self, wanted: Statements) -> impl Iterator<Item = session_settings::Entry<'_>> {
        session_settings::entries(&self.serialized)
            .filter(move |it| statements(&it.name, it.source).as_ref() == Some(&wanted))
    }

    pub fn for_all_statements(&self) -> impl Iterator<Item = Setting> {
        let always =
            pairs(&ALWAYS, &self.listed.always).map(|(name, value)| Setting { name, value, is_privileged: false });
        always.chain(self.entries(Statements::All).map(|entry| Setting {
            name: entry.name.into(),
            value: entry.value.into(),
            is_privileged: entry.is_privileged,
        }))
    }

    /// These need no privilege check: they are built in and have passed it here, or come from the server's configuration.
    pub fn for_client_statements(&self) -> Vec<(String, String)> {
        let others = self.entries(Statements::Client).filter(|entry| {
            let is_set = entry.source >= GucSource::PGC_S_CLIENT;
            Parameter::find(&entry.name)
                .is_some_and(|found| found.is_session_setting() && (is_set || found.is_public()))
        });
        let others = others.map(|entry| (entry.name.to_ascii_lowercase(), entry.value.into()));
        pairs(&SEMANTIC, &self.listed.semantic).chain(others).collect()
    }
}

fn pairs(names: &[&CStr], values: &[String]) -> impl Iterator<Item = (String, String)> {
    names.iter().map(|name| name.to_string_lossy().into_owned()).zip(values.iter().cloned())
}

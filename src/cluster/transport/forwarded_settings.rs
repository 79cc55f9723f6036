//! Which of the client's settings other nodes get, and for which statements.
//!
//! The client's statements get all of them, with two exceptions. Settings that tune a server, such as `work_mem`, keep each node's configured value unless
//! the database, the role or the session sets them. Those of the connection stay with the coordinator.

use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::protocol::Setting;
use crate::pg::pg_sys::GucSource;
use crate::pg::server::login_defaults::{self, Defaults};
use crate::pg::server::parameter::Parameter;
use crate::pg::server::setting_changes::Change;
use crate::pg::server::{placeholders, session_settings};
use std::cell::RefCell;
use std::ffi::CStr;
use std::rc::Rc;

/// For all statements, wherever their value comes from. Both ends must agree on the text of `money`.
const ALWAYS: [&CStr; 4] = [c"TimeZone", c"application_name", c"lc_monetary", c"synchronous_commit"];

/// The beginnings of the categories that tune a server.
const TUNING_CATEGORIES: [&str; 10] = [
    "Connections",
    "Developer",
    "Lock",
    "Query Tuning",
    "Replication",
    "Reporting",
    "Resource",
    "Statistics",
    "Vacuuming",
    "Write-Ahead",
];

/// The beginnings of the names of further such settings.
const TUNING_NAMES: [&str; 8] = [
    "default_tablespace",
    "gin_pending_list_limit",
    "lc_messages",
    "local_preload_libraries",
    "orochi.",
    "synchronize_seqscans",
    "temp_tablespaces",
    "vacuum_",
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

/// They are sent in another form, or determine how a participant parses the coordinator's statements.
const TRANSPORT: [&str; 6] =
    ["array_nulls", "datestyle", "extra_float_digits", "intervalstyle", "search_path", "standard_conforming_strings"];

/// They belong to the connection, or are enforced by the coordinator.
const COORDINATOR_ONLY: &[&str] = &[
    "client_connection_check_interval",
    "client_encoding",
    "client_min_messages",
    "default_transaction_deferrable",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "exit_on_error",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "orochi.consistent_reads",
    "orochi.notify_scope",
    "orochi.standby_reads",
    "statement_timeout",
    "tcp_keepalives_count",
    "tcp_keepalives_idle",
    "tcp_keepalives_interval",
    "tcp_user_timeout",
    "transaction_timeout",
];

/// Whether a participant has to ask for the client's value. The name is in lower case.
pub fn is_coordinator_only(name: &str) -> bool {
    COORDINATOR_ONLY.contains(&name)
}

fn is_excluded(name: &str) -> bool {
    is_coordinator_only(name) || TRANSPORT.contains(&name)
}

fn is_always_sent(name: &str) -> bool {
    ALWAYS.iter().any(|listed| listed.to_bytes().eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether the coordinator's configuration overrides that of other nodes.
fn follows_coordinator(parameter: Parameter, name: &str) -> bool {
    let category = parameter.category();
    (parameter.is_public() || !name.contains('.') && !parameter.is_secret())
        && !TUNING_CATEGORIES.iter().any(|prefix| category.starts_with(prefix))
        && !TUNING_NAMES.iter().any(|prefix| name.starts_with(prefix))
}

pub fn defaults() -> Defaults {
    login_defaults::get().into_iter().filter(|(name, _)| !is_excluded(name)).collect()
}

fn candidates() -> impl Iterator<Item = (Parameter, String)> {
    let named = Parameter::changed().filter(|it| it.is_session_setting()).map(|it| (it, it.name()));
    named.filter(|(_, name)| !is_excluded(name) && !is_always_sent(name))
}

/// The built-in defaults that this node's configuration overrides. A client has them unless its coordinator sends another value.
pub fn overridden_defaults() -> Defaults {
    let found =
        candidates().filter(|(it, name)| it.is_configured() && !name.contains('.') && follows_coordinator(*it, name));
    found.map(|(parameter, name)| (name, parameter.boot_value())).collect()
}

#[derive(PartialEq, Eq)]
pub struct Values {
    pub search_path: String,
    pub for_all_statements: Vec<Setting>,
    /// These need no privilege check: they are built in and have passed it here, or come from the server's configuration.
    pub for_client_statements: Vec<(String, String)>,
    pub placeholders: Rc<[String]>,
}

#[derive(Default)]
struct Cache {
    values: Option<Rc<Values>>,
    fingerprint: Vec<u8>,
    previous_fingerprint: Vec<u8>,
}

impl Values {
    /// While no setting changes, this allocates nothing and returns the same pointer.
    pub fn get() -> Rc<Self> {
        thread_local! {
            static CACHE: RefCell<Cache> = RefCell::default();
        }
        CACHE.with_borrow_mut(|Cache { values, fingerprint, previous_fingerprint }| {
            let knows_scopes = map::cluster_version() >= Version::V2;
            let previous = values.take();
            std::mem::swap(fingerprint, previous_fingerprint);
            fingerprint.clear();
            fingerprint.extend([knows_scopes, map::cluster_version() >= Version::V3].map(u8::from));
            Parameter::changed().filter(|it| it.is_session_setting()).for_each(|it| it.fingerprint(fingerprint));
            let placeholders = placeholders::names();
            let unchanged = previous
                .filter(|it| fingerprint == previous_fingerprint && Rc::ptr_eq(&it.placeholders, &placeholders));
            values.insert(unchanged.unwrap_or_else(|| Rc::new(Self::read(knows_scopes, placeholders)))).clone()
        })
    }

    /// What takes a backend with the `earlier` values to these, for the rest of its transaction.
    pub fn changes_since(&self, earlier: &Self) -> Vec<Change> {
        let (old, new) = (&earlier.for_all_statements, &self.for_all_statements);
        let assigned = new.iter().filter(|setting| !old.contains(setting));
        let assigned = assigned.map(|it| Change::local(it.name.clone(), Some(it.value.clone()), it.is_privileged));
        let reset = old.iter().filter(|setting| new.iter().all(|other| other.name != setting.name));
        assigned.chain(reset.map(|it| Change::local(it.name.clone(), None, it.is_privileged))).collect()
    }

    fn read(knows_scopes: bool, placeholders: Rc<[String]>) -> Self {
        let always = |name: &CStr| Setting {
            name: name.to_string_lossy().into(),
            value: session_settings::get(name),
            is_privileged: false,
        };
        let (mut for_all_statements, mut for_client_statements) = (Vec::from(ALWAYS.map(always)), Vec::new());
        for (parameter, name) in candidates() {
            let (source, is_custom) = (parameter.source(), name.contains('.'));
            match name.as_str() {
                // Older nodes would reject these.
                "orochi.advisory_lock_scope"
                | "orochi.large_object_scope"
                | "orochi.job_scope"
                | "orochi.enable_exchange"
                    if !knows_scopes => {}
                other if other.starts_with("orochi.recognize_") && map::cluster_version() < Version::V3 => {}
                "orochi.identifier_scope" => for_client_statements.push((name, parameter.exact_value())),
                other if source >= GucSource::PGC_S_USER && (is_custom || IF_SET.contains(&other)) => {
                    for_all_statements.push(Setting {
                        name,
                        value: parameter.exact_value(),
                        is_privileged: parameter.is_privileged(),
                    });
                }
                // It is among the login's defaults.
                _ if is_custom && source >= GucSource::PGC_S_GLOBAL => {}
                other if source >= GucSource::PGC_S_CLIENT || follows_coordinator(parameter, other) => {
                    for_client_statements.push((name, parameter.exact_value()));
                }
                _ => {}
            }
        }
        Self {
            search_path: session_settings::get(c"search_path"),
            for_all_statements,
            for_client_statements,
            placeholders,
        }
    }
}

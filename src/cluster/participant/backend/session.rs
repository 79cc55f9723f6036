//! Keeps a participant's roles and settings equal to the client's.
//!
//! The description of the session is not transactional. It is compared with the actual state before every statement, which undoes the effects of rollbacks and
//! of SET in user code alike.

use crate::cluster::participant::protocol::{Origin, Session};
use crate::cluster::sys::inherited;
use crate::cluster::transport::forwarded_settings;
use crate::pg::catalog::lookup;
use crate::pg::catalog::roles::BOOTSTRAP_SUPERUSER;
use crate::pg::error::OrochiError;
use crate::pg::executor::output_styles::{self, Styles};
use crate::pg::pg_sys::Oid;
use crate::pg::server::clients;
use crate::pg::server::identity::{CurrentUser, Identity, role_oid};
use crate::pg::server::session_settings;
use crate::pg::server::{config_files, login_defaults, owner_code, placeholders};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

#[derive(Default)]
struct Desired {
    identity: Option<Identity>,
    /// User code has run SET ROLE. Unlike an adopted role, that one may end before COMMIT PREPARED.
    has_own_role: bool,
    code_owner: Option<CString>,
    search_path: CString,
    styles: Option<Styles>,
    /// Every setting that the coordinator has ever sent.
    settings: BTreeMap<CString, Value>,
    client_settings: BTreeMap<CString, CString>,
    /// When this node loaded its configuration, and the built-in defaults that it overrides.
    overridden_defaults: Option<(i64, login_defaults::Defaults)>,
    has_defaults: bool,
    has_disabled_plan_types: bool,
}

struct Value {
    /// `None` for the default.
    wanted: Option<CString>,
    is_privileged: bool,
    /// How PostgreSQL spelled the value after it was last set.
    canonical: Option<CString>,
    /// Some value has been accepted here, so the setting can be reset.
    was_applied: bool,
}

impl Value {
    const RESET: Self = Self { wanted: None, is_privileged: true, canonical: None, was_applied: true };
}

thread_local! {
    /// The defaults of this backend's own login give way to those of each client.
    pub static ADOPTS_DEFAULTS: Cell<bool> = const { Cell::new(false) };
    static DESIRED: RefCell<Desired> = RefCell::default();
}

pub fn apply(changed: Option<Session>, origin: Origin) -> Result<(), OrochiError> {
    DESIRED.with_borrow_mut(|desired| {
        let is_changed = changed.is_some();
        if let Some(session) = changed {
            desired.update(session);
        }
        if ADOPTS_DEFAULTS.get() {
            desired.add_overridden_defaults(is_changed);
        }
        if std::mem::take(&mut desired.has_own_role) {
            CurrentUser::clear_context();
            session_settings::set(c"role", None, true);
        }
        desired
            .identity
            .ok_or_else(|| OrochiError::Internal("the coordinator has not sent its session state".into()))?
            .adopt();
        owner_code::adopt(desired.code_owner.as_ref().map(|name| lookup::role(name).unwrap_or(Oid::INVALID)));
        let styles = desired.styles.filter(|_| origin == Origin::Client);
        if styles.is_some() {
            inherited::enable();
        }
        output_styles::adopt(styles);
        let path = if origin == Origin::Internal { c"pg_catalog, pg_temp" } else { &desired.search_path };
        if !session_settings::equals(c"search_path", path) {
            session_settings::set(c"search_path", Some(path), false);
        }
        let is_for_client = origin == Origin::Client;
        for (name, value) in &mut desired.settings {
            if is_for_client
                && value.wanted.is_none()
                && desired.client_settings.get(name).is_some_and(|wanted| has_value(name, wanted))
            {
                continue;
            }
            if !value.canonical.as_ref().is_some_and(|canonical| session_settings::equals(name, canonical)) {
                session_settings::set(name, value.wanted.as_deref(), value.is_privileged);
                (value.canonical, value.was_applied) = (Some(to_c(session_settings::get(name))), true);
            }
        }
        for (name, value) in desired.client_settings.iter().filter(|_| is_for_client) {
            if !has_value(name, value) && session_settings::set_if_valid(name, value, false) {
                desired.settings.entry(name.clone()).or_insert(Value::RESET);
            }
        }
        Ok(())
    })
}

/// An undefined setting also equals the empty string.
fn has_value(name: &CStr, value: &CStr) -> bool {
    !value.is_empty() && session_settings::equals(name, value)
}

/// Whether the session has turned off a setting such as `enable_indexscan`, so that its plans are unfit for others.
pub fn has_disabled_plan_types() -> bool {
    DESIRED.with_borrow(|desired| desired.has_disabled_plan_types)
}

/// No statement can run until the next session has been described.
pub fn forget() {
    DESIRED.take();
}

/// User code has changed a setting. From the next statement on, it has the coordinator's value or its default.
pub fn track(name: &str) {
    if name == "role" {
        DESIRED.with_borrow_mut(|desired| desired.has_own_role = true);
    } else if !["search_path", "seed"].contains(&name) && !name.starts_with("transaction_") {
        DESIRED.with_borrow_mut(|desired| {
            _ = desired.settings.entry(to_c(name.to_ascii_lowercase())).or_insert(Value::RESET)
        });
    }
}

impl Desired {
    fn add_overridden_defaults(&mut self, is_changed: bool) {
        let loaded_at = config_files::loaded_at();
        if self.overridden_defaults.take_if(|(time, _)| *time != loaded_at).is_none() && !is_changed {
            return;
        }
        let (_, defaults) =
            self.overridden_defaults.get_or_insert_with(|| (loaded_at, forwarded_settings::overridden_defaults()));
        for (name, value) in defaults {
            let name = to_c(name.clone());
            if self.settings.get(&name).is_none_or(|sent| sent.wanted.is_none()) {
                self.client_settings.entry(name).or_insert_with(|| to_c(value.clone()));
            }
        }
    }

    fn update(&mut self, session: Session) {
        // If a role does not exist here, the previous identity must not stay valid.
        self.identity = None;
        let find = |name| find_role(&session, name);
        self.identity = Some(Identity {
            session_user: find(&session.session_user),
            role: find(&session.role),
            current: CurrentUser { role: find(&session.current_user), context: session.security_context },
        });
        self.code_owner = session.code_owner.map(to_c);
        self.styles = session.styles;
        if let Some(client) = session.client {
            client.adopt();
        }
        self.search_path = to_c(session.search_path);
        if !self.has_defaults {
            login_defaults::adopt(&session.defaults);
            self.has_defaults = true;
        }
        placeholders::define(&session.placeholders);
        let disables = |(name, value): &(String, String)| {
            name.starts_with("enable_") && ["off", "false"].contains(&value.as_str())
        };
        self.has_disabled_plan_types |= session.defaults.iter().chain(&session.client_settings).any(disables);
        self.client_settings =
            session.client_settings.into_iter().map(|(name, value)| (to_c(name), to_c(value))).collect();
        let mut previous = std::mem::take(&mut self.settings);
        for setting in session.settings {
            let (name, wanted) = (to_c(setting.name.to_ascii_lowercase()), Some(to_c(setting.value)));
            let old = previous.remove(&name);
            let was_applied = old.as_ref().is_some_and(|old| old.was_applied);
            let canonical = old.filter(|old| old.wanted == wanted).and_then(|old| old.canonical);
            self.settings.insert(name, Value { wanted, is_privileged: setting.is_privileged, canonical, was_applied });
        }
        for (name, old) in previous {
            if old.was_applied {
                let canonical = old.canonical.filter(|_| old.wanted.is_none());
                self.settings.insert(name, Value { canonical, ..Value::RESET });
            }
        }
    }
}

/// One of the session's roles on this node.
pub fn find_role(session: &Session, name: &Option<String>) -> Oid {
    match name {
        Some(text) if *name == session.system_role && !clients::is_superuser(&to_c(text.clone())) => {
            BOOTSTRAP_SUPERUSER
        }
        _ => role_oid(name.as_deref()),
    }
}

fn to_c(text: String) -> CString {
    CString::new(text).unwrap_or_default()
}

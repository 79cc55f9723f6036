//! The defaults that a backend gets at login from `ALTER DATABASE ... SET` and `ALTER ROLE ... SET`, and replacing them with those of another session.
//!
//! Only within a transaction.

use super::parameter::Parameter;
use super::{config_files, session_settings};
use crate::pg_sys::{GucSource, TimestampTz};
use std::cell::{OnceCell, RefCell};

/// Names and values.
pub type Defaults = Vec<(String, String)>;

thread_local! {
    /// When the configuration files were loaded, and the settings before the login changed them. PostgreSQL does not keep overridden values.
    static SERVER: OnceCell<(TimestampTz, Vec<u8>)> = const { OnceCell::new() };
    static CACHE: RefCell<Option<Defaults>> = const { RefCell::new(None) };
}

/// Call it during authentication in a backend that may [`discard`] its defaults.
pub fn save_server_values() {
    SERVER.with(|server| _ = server.set((config_files::loaded_at(), session_settings::state())));
}

fn parameters() -> impl Iterator<Item = Parameter> {
    Parameter::all().filter(|parameter| parameter.has_login_default() && parameter.is_session_setting())
}

pub fn get() -> Defaults {
    let read = || parameters().map(|parameter| (parameter.name(), parameter.reset_value())).collect();
    CACHE.with_borrow_mut(|cache| cache.get_or_insert_with(read).clone())
}

/// A rollback does not undo it. Like a login, it skips invalid values.
pub fn adopt(defaults: &Defaults) {
    CACHE.take();
    for (name, value) in defaults {
        session_settings::set_default(name, Some(value), GucSource::PGC_S_DATABASE);
    }
}

/// False if a reload may have changed the values that [`discard`] would restore.
pub fn can_discard() -> bool {
    SERVER.with(|server| server.get().is_some_and(|(loaded, _)| *loaded == config_files::loaded_at()))
        || parameters().next().is_none()
}

/// Returns to the server's configuration. With `undefines`, custom settings that it lacks cease to exist. The transaction must commit.
pub fn discard(undefines: bool) {
    CACHE.take();
    let server = SERVER.with(|server| server.get().map(|(_, state)| state.clone())).unwrap_or_default();
    for parameter in parameters() {
        let name = parameter.name();
        parameter.clear_default();
        if name.starts_with("default_transaction_") || name == "transaction_timeout" {
            // The database may have lifted a restriction of the server. The other session enforces its own.
            session_settings::set_default(&name, Some(&parameter.boot_value()), GucSource::PGC_S_CLIENT);
        } else if let Some(entry) = session_settings::entries(&server).find(|it| it.name.eq_ignore_ascii_case(&name)) {
            session_settings::set_default(&name, Some(&entry.value), entry.source);
        } else if undefines {
            parameter.undefine_placeholder();
        }
    }
}

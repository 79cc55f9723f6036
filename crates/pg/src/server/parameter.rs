//! Any configuration parameter by name: its values, validation and ALTER SYSTEM. Needs no database connection.

use crate::compat::{self, pointers, workers::find_setting};
use crate::pg_sys::{self, GucContext, GucSource, NodeTag, config_type};
use std::ffi::{CStr, CString, c_char, c_int};
use std::ptr::null_mut;

/// A parameter's record. Only loading a library frees records (placeholders), so do not keep one across that.
#[derive(Clone, Copy)]
pub struct Parameter(*mut pg_sys::config_generic);

fn terminated(text: &str) -> CString {
    CString::new(text).unwrap_or_default()
}

/// # Safety
/// `text` must be null or terminated.
pub(super) unsafe fn owned(text: *const c_char) -> String {
    // SAFETY: the pointer is checked for null, and the string is copied at once.
    if text.is_null() { String::new() } else { unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned() }
}

/// Whether a configuration file could assign the value in this context. A refusal is reported at `level`.
fn accepts(name: &str, value: &str, context: GucContext::Type, level: u32) -> bool {
    let (name, value) = (terminated(name), terminated(value));
    let (source, action) = (GucSource::PGC_S_FILE, pg_sys::GucAction::GUC_ACTION_SET);
    // SAFETY: both strings are terminated. Without `changeVal`, nothing is assigned.
    unsafe {
        pg_sys::set_config_option(name.as_ptr(), value.as_ptr(), context, source, action, false, level as c_int, false)
            != 0
    }
}

pub fn is_valid(name: &str, value: &str) -> bool {
    accepts(name, value, GucContext::PGC_POSTMASTER, pg_sys::DEBUG5)
}

/// Raises PostgreSQL's error for an invalid name or value. An unknown custom parameter gets a placeholder.
pub fn validate(name: &str, value: &str) {
    accepts(name, value, GucContext::PGC_POSTMASTER, pg_sys::PGERROR);
}

// PRIVATE: [session] Passes a value to ALTER SYSTEM as a Float node, whose text is not quoted.
// Check: `flatten_set_variable_args`.
/// ALTER SYSTEM SET or RESET, within a transaction. The value has the syntax of `postgresql.conf`, also for lists.
pub fn alter_system(name: &str, value: Option<&str>) {
    use pg_sys::VariableSetKind::{VAR_RESET, VAR_SET_VALUE};
    let (name, text) = (terminated(name), terminated(value.unwrap_or_default()));
    let mut constant = pg_sys::A_Const { type_: NodeTag::T_A_Const, ..Default::default() };
    // The text of a Float is copied verbatim. A String would be quoted as one list element, and cannot be an empty list.
    constant.val.fval = pg_sys::Float { type_: NodeTag::T_Float, fval: text.as_ptr().cast_mut() };
    // SAFETY: the nodes and strings outlive the call, which only reads them.
    unsafe {
        let mut set = pg_sys::VariableSetStmt {
            type_: NodeTag::T_VariableSetStmt,
            kind: if value.is_some() { VAR_SET_VALUE } else { VAR_RESET },
            name: name.as_ptr().cast_mut(),
            args: pg_sys::lappend(null_mut(), (&raw mut constant).cast()),
            ..Default::default()
        };
        pg_sys::AlterSystemSetConfigFile(&mut pg_sys::AlterSystemStmt {
            type_: NodeTag::T_AlterSystemStmt,
            setstmt: &mut set,
        });
    }
}

/// The elements of a list such as `shared_preload_libraries`; `None` for a syntax error.
pub fn split_paths(list: &str) -> Option<Vec<String>> {
    let (mut text, mut paths) = (terminated(list).into_bytes_with_nul(), null_mut());
    // SAFETY: the function may modify the terminated buffer, and returns a list of terminated strings.
    unsafe {
        pg_sys::SplitDirectoriesString(text.as_mut_ptr().cast(), b',' as c_char, &mut paths)
            .then(|| pointers::<c_char>(paths).into_iter().map(|path| owned(path)).collect())
    }
}

/// What `$libdir` stands for.
pub fn library_directory() -> String {
    // SAFETY: a terminated string, which is set when the server starts.
    unsafe { owned((&raw const pg_sys::pkglib_path).cast()) }
}

impl Parameter {
    pub fn find(name: &str) -> Option<Self> {
        Some(find_setting(&terminated(name))).filter(|record| !record.is_null()).map(Self)
    }

    pub fn all() -> impl Iterator<Item = Self> {
        compat::session::all_settings().into_iter().map(Self)
    }

    /// Those that do not have their built-in default. No setting may change during the iteration.
    pub fn changed() -> impl Iterator<Item = Self> {
        compat::session::changed_settings().map(Self)
    }

    /// Appends bytes that differ whenever the parameter, its value or its source does.
    pub fn fingerprint(self, bytes: &mut Vec<u8>) {
        macro_rules! value {
            ($type:ident) => {
                *(*self.0.cast::<pg_sys::$type>()).variable
            };
        }
        bytes.extend(self.0.addr().to_ne_bytes());
        bytes.extend([self.source() as u8, self.record().scontext as u8]);
        // SAFETY: each cast follows the record's type, and a string variable is null or terminated.
        unsafe {
            match self.record().vartype {
                config_type::PGC_BOOL => bytes.push(value!(config_bool).into()),
                config_type::PGC_INT => bytes.extend(value!(config_int).to_ne_bytes()),
                config_type::PGC_REAL => bytes.extend(value!(config_real).to_ne_bytes()),
                config_type::PGC_ENUM => bytes.extend(value!(config_enum).to_ne_bytes()),
                _ if value!(config_string).is_null() => bytes.push(0),
                _ => bytes.extend(CStr::from_ptr(value!(config_string)).to_bytes_with_nul()),
            }
        }
    }

    /// Like [`Self::current`], but does not round a real number.
    pub fn exact_value(self) -> String {
        // SAFETY: the cast follows the record's type, and every record has a terminated name.
        unsafe {
            match self.record().vartype {
                config_type::PGC_REAL => (*(*self.0.cast::<pg_sys::config_real>()).variable).to_string(),
                _ => super::session_settings::get(CStr::from_ptr(self.record().name)),
            }
        }
    }

    pub fn source(self) -> GucSource::Type {
        self.record().source
    }

    /// Whether its value comes from SET or an equivalent.
    pub fn is_set(self) -> bool {
        self.source() == GucSource::PGC_S_SESSION
    }

    /// Whether a superuser or the server's configuration has set it.
    pub fn is_privileged(self) -> bool {
        ![GucContext::PGC_USERSET, GucContext::PGC_BACKEND].contains(&self.record().scontext)
    }

    /// Whether RESET returns to a value of the server's configuration.
    pub fn is_configured(self) -> bool {
        (GucSource::PGC_S_ENV_VAR..=GucSource::PGC_S_ARGV).contains(&self.record().reset_source)
    }

    pub fn is_placeholder(self) -> bool {
        self.record().flags & pg_sys::GUC_CUSTOM_PLACEHOLDER as c_int != 0
    }

    /// Whether reading it takes a privilege.
    pub fn is_secret(self) -> bool {
        self.record().flags & pg_sys::GUC_SUPERUSER_ONLY as c_int != 0
    }

    pub fn has_name(self, name: &str) -> bool {
        // SAFETY: every record has a terminated name.
        unsafe { CStr::from_ptr(self.record().name) }.to_bytes() == name.as_bytes()
    }

    /// As in `pg_settings`, but never translated.
    pub fn category(self) -> &'static str {
        let names = (&raw const pg_sys::config_group_names).cast::<*const c_char>();
        // SAFETY: the array has a static string for each group.
        unsafe { CStr::from_ptr(*names.add(self.record().group as usize)) }.to_str().unwrap_or_default()
    }

    fn record(self) -> pg_sys::config_generic {
        // SAFETY: the record is alive, and only this thread changes it.
        unsafe { *self.0 }
    }

    /// The canonical name, in lower case.
    pub fn name(self) -> String {
        // SAFETY: every record has a terminated name.
        unsafe { owned(self.record().name) }.to_ascii_lowercase()
    }

    pub fn needs_restart(self) -> bool {
        self.record().context == GucContext::PGC_POSTMASTER
    }

    /// Whether SET can change it, and it is not the role, the seed or a mode of the transaction.
    pub fn is_session_setting(self) -> bool {
        self.record().context >= GucContext::PGC_SUSET && self.record().flags & pg_sys::GUC_NO_RESET_ALL as c_int == 0
    }

    /// Whether every role can read and set it.
    pub fn is_public(self) -> bool {
        self.record().context == GucContext::PGC_USERSET && !self.is_secret()
    }

    /// Whether RESET returns to a value of ALTER DATABASE or ALTER ROLE.
    pub(crate) fn has_login_default(self) -> bool {
        (GucSource::PGC_S_GLOBAL..=GucSource::PGC_S_DATABASE_USER).contains(&self.record().reset_source)
    }

    // PRIVATE: [session] Clears a login default through the setting's `reset_source`.
    // Check: `set_config_option`, `set_guc_source`.
    /// Returns to the built-in default, as a reload does for a line that was removed. The transaction must commit.
    pub(super) fn clear_default(self) {
        // SAFETY: the field only ranks later assignments. RESET copies it to `source`, and maintains the list that depends on that.
        unsafe { (*self.0).reset_source = GucSource::PGC_S_DEFAULT };
        super::session_settings::set(&terminated(&self.name()), None, true);
        super::session_settings::set_default(&self.name(), None, GucSource::PGC_S_DEFAULT);
    }

    // PRIVATE: [session] Clears the placeholder flag of a custom setting.
    // Check: The readers of `GUC_CUSTOM_PLACEHOLDER`, such as `define_custom_variable`.
    /// After [`Self::clear_default`], makes a custom setting unknown, so that `current_setting` finds NULL instead of an empty string.
    pub(super) fn undefine_placeholder(self) {
        let flag = pg_sys::GUC_CUSTOM_PLACEHOLDER as c_int;
        if self.record().flags & flag != 0 {
            // SAFETY: the record is a placeholder without a value, and stays a valid string setting without the flag.
            unsafe {
                (*self.0).flags &= !flag;
                compat::session::hide_placeholder(self.0);
            }
        }
    }

    pub fn is_string(self) -> bool {
        self.record().vartype == config_type::PGC_STRING
    }

    /// Whether ALTER SYSTEM refuses it.
    pub fn is_read_only(self) -> bool {
        let forbidden = (pg_sys::GUC_DISALLOW_IN_FILE | pg_sys::GUC_DISALLOW_IN_AUTO_FILE) as c_int;
        self.record().context == GucContext::PGC_INTERNAL || self.record().flags & forbidden != 0
    }

    pub fn is_from_command_line(self) -> bool {
        self.record().reset_source == GucSource::PGC_S_ARGV
    }

    /// Whether the value was not configured, but computed at the server's start.
    pub fn has_dynamic_default(self) -> bool {
        self.record().reset_source == GucSource::PGC_S_DYNAMIC_DEFAULT
    }

    /// Whether this session's value may differ from the server's.
    pub fn is_overridden(self) -> bool {
        let record = self.record();
        matches!(record.context, GucContext::PGC_SU_BACKEND | GucContext::PGC_BACKEND)
            || record.context > GucContext::PGC_SIGHUP && record.source > GucSource::PGC_S_ARGV
    }

    /// Whether only a restart would apply the files' value. PostgreSQL's own flag needs a reload, and survives a RESET.
    pub fn is_pending(self, configured: Option<&str>) -> bool {
        let differs = |value| !accepts(&self.name(), value, GucContext::PGC_SIGHUP, pg_sys::DEBUG5);
        self.needs_restart()
            && !self.is_from_command_line()
            && configured.map_or(self.record().reset_source == GucSource::PGC_S_FILE, differs)
    }

    /// The value in this process, without a unit.
    pub fn current(self) -> String {
        super::replication::setting(&terminated(&self.name()))
    }

    /// The same as SHOW prints it.
    pub fn show(self) -> String {
        // SAFETY: the parameter exists, and the result is a terminated string.
        unsafe { owned(pg_sys::GetConfigOptionByName(self.record().name, null_mut(), false)) }
    }

    /// The built-in default.
    pub fn boot_value(self) -> String {
        self.default_value(true)
    }

    /// The value after RESET.
    pub(crate) fn reset_value(self) -> String {
        self.default_value(false)
    }

    fn default_value(self, is_built_in: bool) -> String {
        macro_rules! value {
            ($type:ident) => {{
                let record = &*self.0.cast::<pg_sys::$type>();
                if is_built_in { record.boot_val } else { record.reset_val }
            }};
        }
        // SAFETY: each cast follows the record's type, and an enum's default is one of its values.
        unsafe {
            match self.record().vartype {
                config_type::PGC_BOOL if value!(config_bool) => "on".into(),
                config_type::PGC_BOOL => "off".into(),
                config_type::PGC_INT => value!(config_int).to_string(),
                config_type::PGC_REAL => value!(config_real).to_string(),
                config_type::PGC_STRING => owned(value!(config_string)),
                _ => owned(pg_sys::config_enum_lookup_by_value(self.0.cast(), value!(config_enum))),
            }
        }
    }

    /// Parses a value of a boolean, integer or enum parameter.
    pub fn number(self, value: &str) -> Option<i32> {
        let (value, mut number, mut is_on) = (terminated(value), 0, false);
        // SAFETY: the string is terminated, the hint is optional, and the cast follows the record's type.
        unsafe {
            match self.record().vartype {
                config_type::PGC_BOOL => pg_sys::parse_bool(value.as_ptr(), &mut is_on).then_some(is_on.into()),
                config_type::PGC_INT => {
                    pg_sys::parse_int(value.as_ptr(), &mut number, self.record().flags, null_mut()).then_some(number)
                }
                config_type::PGC_ENUM => {
                    pg_sys::config_enum_lookup_by_name(self.0.cast(), value.as_ptr(), &mut number).then_some(number)
                }
                _ => None,
            }
        }
    }
}

//! This server's settings: which are managed cluster-wide, and what a restart would change.

use super::secrets;
use crate::cluster::membership::prepared_limit;
use crate::cluster::transport::credentials;
use crate::pg::error::OrochiError;
use crate::pg::server::config_files::ConfigFiles;
use crate::pg::server::parameter::Parameter;
use crate::pg::{server, spi};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;

/// The list is a setting itself, so every copy of the configuration includes it.
pub const MANAGED: &str = "orochi.managed_settings";

pub fn define_setting() {
    static NAMES: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
    GucRegistry::define_string_guc(
        c"orochi.managed_settings",
        c"Names of the settings that must be equal on all servers.",
        c"Maintained by orochi.set_cluster_setting().",
        &NAMES,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

pub fn managed(files: &ConfigFiles) -> BTreeSet<String> {
    let names = files.get(MANAGED).unwrap_or_default().split(',').map(str::trim);
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// A keyed digest of each managed setting's configured value.
pub fn managed_digests() -> Result<Vec<(String, u32)>, OrochiError> {
    let (files, key) = (ConfigFiles::read(), credentials::secret()?);
    let digest = |name: String| secrets::digest(&key, &name, files.get(&name).unwrap_or_default()).map(|it| (name, it));
    managed(&files).into_iter().map(digest).collect()
}

/// The value with which the server would start.
pub fn at_next_start(files: &ConfigFiles, name: &str) -> String {
    match (Parameter::find(name), files.get(name)) {
        (Some(parameter), _) if parameter.is_from_command_line() => parameter.current(),
        (_, Some(value)) => value.into(),
        _ if name == prepared_limit::SETTING => {
            prepared_limit::default_limit(number_at_next_start(files, "max_connections")).to_string()
        }
        (parameter, None) => parameter.map(Parameter::boot_value).unwrap_or_default(),
    }
}

/// The same for a boolean, integer or enum; 0 if this version of PostgreSQL lacks it.
pub fn number_at_next_start(files: &ConfigFiles, name: &str) -> i32 {
    Parameter::find(name).and_then(|parameter| parameter.number(&at_next_start(files, name))).unwrap_or(0)
}

pub fn is_pending(files: &ConfigFiles, name: &str) -> bool {
    Parameter::find(name).is_some_and(|parameter| parameter.is_pending(files.get(name)))
}

/// A setting as users see it, with secrets masked.
#[derive(Serialize, Deserialize)]
pub struct Setting {
    pub running: Option<String>,
    pub configured: Option<String>,
    pub is_pending: bool,
    pub is_managed: bool,
}

/// The given settings, and those that are managed or wait for a restart.
pub fn describe(files: &ConfigFiles, names: BTreeSet<String>) -> BTreeMap<String, Setting> {
    let query = "SELECT array_agg(name) FROM pg_settings WHERE context = 'postmaster'";
    let fixed = server::with_system_names(|| spi::one::<Vec<String>>(query, &[])).unwrap_or_default();
    let (pending, managed) = (fixed.into_iter().filter(|name| is_pending(files, name)), managed(files));
    let describe = |name: String| {
        let running =
            Parameter::find(&name).map(|it| if it.is_overridden() { at_next_start(files, &name) } else { it.show() });
        let setting = Setting {
            running: running.map(|value| secrets::masked(&name, &value)),
            configured: files.get(&name).map(|value| secrets::masked(&name, value)),
            is_pending: is_pending(files, &name),
            is_managed: managed.contains(&name),
        };
        (name, setting)
    };
    names.into_iter().chain(pending).chain(managed.iter().cloned()).map(describe).collect()
}
